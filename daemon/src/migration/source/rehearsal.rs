// SPDX-License-Identifier: MIT OR Apache-2.0

//! Goes through a move up to the point where its processes would be stopped.

use unum_api::failure::Failure;

use super::{Order, OutgoingMigrations, PREPARE_IN, busy};
use crate::migration::plan::MovePlan;
use crate::migration::shared_mounts;
use crate::module::failure;
use crate::process::proc::Mark;
use crate::process::ties;
use crate::transport::messages::{Answer, Directories, Host, Prepare, Prepared, Request};
use crate::transport::peer::Peer;

/// Wraps the request of a move into a question. A node of protocol 13 checks only the outer fields.
fn question(request: Prepare) -> Request {
    Request::Host(Host {
        home: request.home,
        uids: request.uids.clone(),
        series: request.series,
        owner: request.owner.clone(),
        directories: Some(Box::new(Directories {
            paths: request.dirs.clone(),
            fsuid: request.fsuid,
            fsgid: request.fsgid,
            groups: request.groups.clone(),
            session: request.session.clone(),
        })),
        rehearsal: Some(Box::new(request)),
    })
}

impl OutgoingMigrations {
    /// Finds out what [`Self::migrate`] would do. Losses are listed only for a move for good.
    ///
    /// # Errors
    /// The reason why the process would not move.
    pub async fn rehearse(
        &self,
        order: Order,
        seen: Mark,
        target: &Peer,
    ) -> Result<MovePlan, Failure> {
        // It reads as many files as a move, so it has the same limits.
        let departure = self.under_way.begin(order.limited)?;
        let _turn = self.under_way.turn(order.limited).await;
        let (_, files, around) = self.survey(order).await?;
        let request = Self::request(order, departure.token, files, &around, &seen).await?;
        let answer = match target.ask_once(question(request), PREPARE_IN).await? {
            Answer::Prepared(answer) => answer,
            // Only the move shows which mounts such a node has.
            _ => Prepared {
                mounted: vec![true; around.mounts.len()],
                ..Prepared::default()
            },
        };
        let fit = around.judge(target, &answer)?;
        let devices = shared_mounts::common(&around.mounts, &answer.mounted);
        let (pids, manner) = (order.processes().await, order.manner());
        let staying = self
            .module
            .staying(&pids, order.to, &devices, &manner)
            .await;
        let staying = staying.map_err(|e| failure(order.pid, e))?;
        let mut losses = around.survey.losses(&fit);
        let may_be_improved = !losses.is_empty() || answer.mounted.contains(&false);
        if order.for_good {
            let named = self
                .file_hashes
                .job(move |_| ties::likely_to_stay(&pids, &devices, staying.as_ref()));
            losses.extend(named.await.ok_or_else(busy)?);
        }
        Ok(MovePlan {
            to: order.to,
            fit,
            losses,
            may_be_improved,
        })
    }
}

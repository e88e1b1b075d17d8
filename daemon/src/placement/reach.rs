// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds a process on whichever node it runs, and signals it.

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{STATE_AWAY, STATE_GUEST};
use unum_api::failure::Failure;

use super::{About, Placement};
use crate::base::user::User;
use crate::migration::route::Route;
use crate::process::{birth, proc};
use crate::sys::Watched;
use crate::this_node::{ASK_IN, blocking};
use crate::transport::messages::access::{Reach, Reached};
use crate::transport::messages::{Answer, Request};

impl Placement {
    /// Only a signal needs a permission.
    pub(crate) async fn reach(
        &self,
        about: About,
        signal: Option<u32>,
    ) -> Result<Reached, Failure> {
        let (pid, gone) = (about.pid, || Failure::NoProcess(about.pid));
        match self.route(pid).await? {
            Route::Node(node) => {
                let peer = self.next(about, node)?;
                let request = Reach {
                    about: about.pass_on(None, false),
                    signal,
                };
                return match peer
                    .ask_once(Request::Reach(Box::new(request)), ASK_IN)
                    .await?
                {
                    Answer::Reached(reached) => Ok(reached),
                    _ => Err(Failure::unreachable(node)),
                };
            }
            Route::Here => {}
            // Each node has another process with such a PID.
            Route::TooOld | Route::Nowhere => return Err(gone()),
        }
        let record = self.node.module.process(pid).await.ok().flatten();
        // Opened before the checks, so that the signal cannot hit a later process.
        let process = Watched::open(pid).map_err(|_| gone())?;
        let birth = birth::of(pid)
            .filter(|_| proc::is_alive(pid) && about.is_meant())
            .ok_or_else(gone)?;
        if let Some(signal) = signal {
            about.must_be_permitted()?;
            process.signal(signal);
        }
        let is_moving = record.is_some_and(|r| ![STATE_AWAY, STATE_GUEST].contains(&r.state.get()));
        Ok(Reached {
            node: self.node.own().get().into(),
            is_moving,
            birth,
        })
    }

    pub(crate) async fn reach_for(&self, from: NodeId, ask: Reach) -> Result<Answer, Failure> {
        let (uid, is_admin) = (ask.about.uid, ask.about.is_admin);
        let user = match self.node.membership()?.mirror.clone() {
            // An edge node compares no accounts.
            Some(mirror) => User {
                uid: blocking(move || mirror.user(uid).map_or(u32::MAX, |_| uid)).await?,
                is_admin,
            },
            None => self.accounts.user_from(from, &ask.about)?,
        };
        let about = About::passed_on(&ask.about, user);
        self.reach(about, ask.signal).await.map(Answer::Reached)
    }
}

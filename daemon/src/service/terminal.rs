// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for kept terminals. Administrators other than root have no more rights to them than anybody.

use ssi::proto::attach::{Exchange, MAX_TEXT_BYTES, Position};
use unum_api::failure::Failure;
use unum_api::terminal::{AttachParameters, AttachReply, KeptTerminal, TerminalsReply};
use zerocopy::{FromBytes, IntoBytes};

use super::Caller;
use crate::placement::terminals::terminals_here;
use crate::transport::messages;
use crate::transport::messages::terminals::AskTerminals;

impl Caller {
    pub(crate) async fn terminals(&self) -> Result<TerminalsReply, Failure> {
        let uid = self.user.uid;
        let all = if let Ok(cluster) = self.lifecycle.cluster() {
            cluster.placement.terminals(uid).await
        } else {
            let images = self.lifecycle.images().await?;
            let told = terminals_here(
                &images.here.module,
                AskTerminals {
                    uid,
                    ..AskTerminals::default()
                },
            )
            .await?;
            [(images.here.own, Some(told.all))].into()
        };
        let (mut terminals, mut missing) = (Vec::new(), Vec::new());
        for (node, told) in all {
            let node = node.get().into();
            missing.extend(told.is_none().then_some(node));
            let kept = told.into_iter().flatten().filter(|t| t.is_kept);
            terminals.extend(kept.map(|t| KeptTerminal {
                pid: t.pid,
                node,
                uid: t.uid,
                programs: t.programs,
            }));
        }
        // One that moves is on two nodes.
        terminals.sort_by_key(|t| t.pid);
        terminals.dedup_by_key(|t| t.pid);
        Ok(TerminalsReply { terminals, missing })
    }

    pub(crate) async fn attach(&self, p: AttachParameters) -> Result<AttachReply, Failure> {
        let reply = self.exchange(&p).await;
        match p.viewer {
            0 => self.done("Attach", &p.pid.to_string(), reply),
            _ => reply,
        }
    }

    async fn exchange(&self, p: &AttachParameters) -> Result<AttachReply, Failure> {
        let AttachParameters {
            pid,
            viewer,
            shown,
            typed,
            rows,
            columns,
            ..
        } = *p;
        let node = messages::node(p.node).ok_or_else(|| Failure::NoNode(p.node.to_string()))?;
        let (at, uid) = (
            Position {
                viewer,
                shown,
                typed,
            },
            self.user.uid,
        );
        let head = Exchange {
            at,
            uid,
            rows,
            columns,
        };
        let input = p.input.get(..MAX_TEXT_BYTES).unwrap_or(&p.input);
        let exchange = [head.as_bytes(), input].concat();
        let ask = AskTerminals { uid, pid, exchange };
        let told = match self.lifecycle.cluster() {
            Ok(cluster) => cluster.placement.terminals_on(node, ask).await?,
            Err(_) => terminals_here(&self.lifecycle.images().await?.here.module, ask).await?,
        };
        let (at, output) =
            Position::read_from_prefix(&told.exchange).map_err(|_| Failure::NoProcess(pid))?;
        Ok(AttachReply {
            viewer: at.viewer,
            shown: at.shown,
            typed: at.typed,
            output: output.to_vec(),
        })
    }
}

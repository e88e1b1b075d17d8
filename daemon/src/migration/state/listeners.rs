// SPDX-License-Identifier: MIT OR Apache-2.0

//! Unix sockets with names, which the target binds again unless the source forwards them.

use std::cell::LazyCell;

use ssi::proto::uapi::FileId;
use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::plan::{Plan, paths};
use crate::migration::tree_user;
use crate::process::object::{Object, Protocol};
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::Needs;
use crate::worker::Worker;

/// Each socket with its name, as in `/proc/net/unix`.
#[derive(Default)]
pub(crate) struct Listeners(Vec<(FileId, Vec<u8>)>);

impl State for Listeners {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        if tree.intent().forwards {
            return Ok(Self::default());
        }
        let mut bound = crate::process::unix_peers::listeners();
        let sockets = tree
            .open()
            .iter()
            .flatten()
            .filter(|file| file.name.starts_with(b"socket:"));
        let (mut found, pid) = (Vec::new(), tree.selection.pid);
        let worker = LazyCell::new(|| tree_user::of(pid).map(Worker::new));
        for file in sockets {
            let Some(name) = bound.remove(&file.ino) else {
                continue;
            };
            let worker = worker.as_ref().ok_or(Failure::NoProcess(pid))?;
            let name = paths::renamed(worker, file.ino, &name)?.unwrap_or(name);
            if let Ok(socket) = file.link.metadata()
                && tree.reserve(&name)
            {
                found.push((paths::id_of(&socket), name));
            }
        }
        Ok(Self(found))
    }

    fn request(&self, _: &mut Prepare, needs: &mut Needs) {
        needs.listeners = self.0.iter().map(|socket| socket.1.clone()).collect();
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        let Some(Target { fit, .. }) = target else {
            return Ok(());
        };
        let any_is_taken = fit.taken.contains(&true);
        plan.cost.may_be_improved |= any_is_taken;
        for ((id, name), &is_taken) in self.0.iter().zip(&fit.taken) {
            // If no name is taken, nothing tells which socket the earlier attempt could not bind.
            let has_failed = plan.intent.leaves_listeners && (is_taken || !any_is_taken);
            if has_failed || is_taken && plan.intent.follows_listener {
                plan.directions.forwarded.push(*id);
            }
            if is_taken {
                plan.leave_open(Object::bound(
                    Protocol::Unix,
                    String::from_utf8_lossy(name).into_owned(),
                ));
            }
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row(
            "a unix listener that goes along, if its name is taken",
            |intent, target| {
                target.fit.taken = vec![true];
                Self(Vec::from_iter((!intent.forwards).then(|| {
                    (zerocopy::FromZeros::new_zeroed(), b"@a".to_vec())
                })))
            },
        );
    }
}

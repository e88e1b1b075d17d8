// SPDX-License-Identifier: MIT OR Apache-2.0

//! The open files that the module does not take along, such as the terminal of a login and connections to other programs.
//! A dry run has its forecast. An image adds them to its plan when the processes are frozen.

use std::collections::{BTreeMap, BTreeSet};

use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::harmless;
use crate::migration::plan::{Plan, objects};
use crate::process::object::Object;
use crate::process::{proc, ties};
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::{Needs, Objects};

#[derive(Default)]
pub(crate) struct Descriptors {
    /// By the first process of each program.
    staying: BTreeMap<u32, BTreeSet<Object>>,
    /// In a dry run: what the kernel of the target would have to create.
    created: Option<Objects>,
}

impl Descriptors {
    /// Leaves out the terminal of a login, which a drain replaces by one for `ssictl attach`.
    fn keep_terminal(&mut self, tree: &Tree, terminal: String) {
        // `/dev/tty` can follow only a terminal that is also open by its own name.
        let mut open = tree.open().iter().flatten();
        let follows = terminal.starts_with("/dev/pts/")
            && open.any(|file| {
                file.name == terminal.as_bytes() && file.flags & libc::O_ACCMODE == libc::O_RDWR
            });
        for objects in self.staying.values_mut() {
            objects.retain(|object| !matches!(object, Object::File(path) if *path == terminal || follows && path == "/dev/tty"));
        }
    }
}

impl State for Descriptors {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        Ok(Self {
            created: tree.selection.is_dry.then(|| objects::of(&tree.pids)),
            ..Self::default()
        })
    }

    fn request(&self, _: &mut Prepare, needs: &mut Needs) {
        needs.objects.clone_from(&self.created);
    }

    fn foresee(&mut self, tree: &Tree, target: &Target) {
        let Some(forecast) = &target.forecast else {
            return;
        };
        let staying =
            |pids: &[u32]| ties::likely_to_stay(pids, &forecast.devices, forecast.staying.as_ref());
        let of_all = staying(&tree.pids);
        for root in tree.roots() {
            let mut objects = match tree.selection.companions.is_empty() {
                true => of_all.clone(),
                false => staying(&proc::family(root)),
            };
            // The other end of a pipe may be in another program of the convoy.
            objects.retain(|object| !matches!(object, Object::Pipe(_)) || of_all.contains(object));
            self.staying.insert(root, objects);
        }
        if !tree.intent().forwards {
            for terminal in tree.roots().into_iter().filter_map(proc::terminal_led_by) {
                self.keep_terminal(tree, terminal);
            }
        }
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        for (root, objects) in &self.staying {
            for object in objects {
                if plan.intent.is_automatic() && matches!(object, Object::Socket { .. }) {
                    harmless::must_be_private(object)?;
                }
                plan.leave_open(object.clone()).program = Some(*root);
            }
        }
        if target
            .and_then(|target| target.forecast.as_ref())
            .is_some_and(|forecast| forecast.is_cut)
        {
            plan.leave_open("more open files than were examined".into());
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        for (what, object) in [
            ("a pipe from another program", Object::Pipe(7)),
            (
                "a connection to a local database",
                Object::client_of("/run/db"),
            ),
        ] {
            table.row(what, |_, _| Self {
                staying: [(5, [object.clone()].into())].into(),
                created: None,
            });
        }
    }
}

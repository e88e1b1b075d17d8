// SPDX-License-Identifier: MIT OR Apache-2.0

//! Has service managers read the drop-ins that a resume has removed. A manager answers nobody during a reload, not even logind. So
//! the programs that resume together share one, which comes after their sessions are made.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use super::{Unit, leave};
use crate::checkpoint::lock;
use crate::process::hold::{Manager, for_each_manager};

/// The units whose managers have yet to read them again.
#[derive(Debug, Default)]
pub(in crate::checkpoint) struct Reloads {
    due: Mutex<Vec<Unit>>,
    running: Mutex<()>,
}

impl Reloads {
    pub(in crate::checkpoint) fn add(&self, units: Vec<Unit>) {
        lock(&self.due).extend(units);
    }

    /// Returns when the managers of all units that were added have read them. `directory` has the units of systemd.
    pub(in crate::checkpoint) fn finish(&self, directory: &Path) {
        let _turn = lock(&self.running);
        let mut of_managers = BTreeMap::<_, Vec<_>>::new();
        for unit in std::mem::take(&mut *lock(&self.due)) {
            of_managers.entry(unit.user).or_default().push(unit);
        }
        let directory = directory.to_owned();
        for_each_manager(of_managers, move |user, units| {
            Manager::new(&directory, user).reload();
            units.iter().for_each(leave::forget);
        });
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! The page in Cockpit. The steps are in `cockpit/tests/browser.py`.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, top};
use crate::harness::host;
use crate::harness::suite::{Leg, Test};

/// The tests.
pub fn tests() -> Vec<Test> {
    let page = |leg| Test::new("page", |cluster| browse(cluster, &[])).on(leg);
    vec![page(Leg::Cockpit), page(Leg::CockpitAlone)]
}

/// Takes these steps, or all.
pub(crate) fn browse(cluster: &Cluster, steps: &[&str]) -> Result<()> {
    let mut browser = Command::new(top()?.join("cockpit/tests/run"));
    browser.args(steps);
    let vm = cluster.command(&[]);
    browser.envs(vm.get_envs().filter_map(|(key, value)| Some((key, value?))));
    let output = host::run(browser, b"", Duration::from_secs(1800))?;
    ensure!(output.status == 0, "{}{}", output.text(), output.errors());
    Ok(())
}

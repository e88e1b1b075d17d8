// SPDX-License-Identifier: MIT OR Apache-2.0

//! Names what programs lose when this node goes down after a drain: its terminals, connections and files.

use std::collections::BTreeSet;

use super::{About, Cluster, blocking};
use crate::migration::shared_mounts;
use crate::process::{proc, ties};
use crate::transport::messages::ties::TieKind;

/// Files that one warning names.
const MAX_NAMED: usize = 5;

impl Cluster {
    /// A warning about the files of this node that a program uses from another one, if there are some.
    pub(super) async fn losses(&self, about: About, comm: &str) -> Option<String> {
        let own = self.own();
        let ties = self.ties(about).await.ok()?.ties.into_iter();
        let here = ties.filter(|t| t.node == u32::from(own.get()) && t.kind() == TieKind::File);
        let names = listed(&here.map(|t| t.name).collect())?;
        let (pid, comm) = (about.pid, comm.escape_debug());
        Some(format!("when {own} goes down, {pid} {comm} loses {names}"))
    }

    /// The same for a program that has not moved yet. Only its move shows for sure which files stay.
    pub(super) async fn likely_losses(&self, pid: u32) -> Option<String> {
        let find = move || ties::likely_to_stay(&proc::family(pid), &shared_mounts::devices());
        let names = listed(&blocking(find).await.ok()?)?;
        let (own, comm) = (self.own(), proc::comm(pid));
        let comm = comm.escape_debug();
        Some(format!(
            "when {own} goes down, {pid} {comm} may lose {names}"
        ))
    }
}

/// The first of these names, if there are some.
fn listed(names: &BTreeSet<String>) -> Option<String> {
    let first = names.iter().take(MAX_NAMED);
    let mut named: Vec<String> = first.map(|name| name.escape_debug().to_string()).collect();
    if names.len() > MAX_NAMED {
        named.push("and more".to_owned());
    }
    (!named.is_empty()).then(|| named.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_short_and_printable() {
        let of = |names: &str| listed(&names.chars().map(String::from).collect());
        assert_eq!(of(""), None);
        assert_eq!(of("\nabcde").as_deref(), Some("\\n, a, b, c, d, and more"));
    }
}

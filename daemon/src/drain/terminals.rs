// SPDX-License-Identifier: MIT OR Apache-2.0

//! Sessions that have moved with their leader keep their terminal when they are detached.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use super::Drainer;
use crate::process::proc;
use crate::this_node::blocking;

impl Drainer {
    /// Those of these processes whose hosts will keep their terminal, each with the name of the one that it has here.
    pub(super) async fn terminals_to_keep(&self, pids: Vec<u32>) -> BTreeMap<u32, String> {
        let led = |pid| Some((pid, proc::terminal_led_by(pid)?));
        let here = blocking(move || BTreeMap::from_iter(pids.into_iter().filter_map(led)));
        let mut here = here.await.unwrap_or_default();
        if !here.is_empty() {
            let mut told = self.placement.terminals(0).await;
            told.remove(&self.node.own());
            let hosted = BTreeSet::from_iter(told.values().flatten().flatten().map(|t| t.pid));
            here.retain(|pid, _| hosted.contains(pid));
        }
        here
    }

    /// Tells the users of these processes how to go on. A terminal that takes no text is passed over.
    pub(super) async fn tell_terminals(&self, pids: Vec<u32>) {
        let (all, own) = (self.terminals_to_keep(pids).await, self.node.own());
        let tell = move |(pid, name): (u32, String)| {
            let text = format!(
                "\r\n{own} is about to go down. This login and its jobs go on running on another node.\r\n\
                 Log in to any node, and continue with: ssictl attach {pid}\r\n"
            );
            let flags = libc::O_NOCTTY | libc::O_NONBLOCK;
            let terminal = File::options().write(true).custom_flags(flags).open(&name);
            // The name may have gone to another login meanwhile.
            if proc::terminal(pid) == Some(name) {
                let _ = terminal.and_then(|mut terminal| terminal.write_all(text.as_bytes()));
            }
        };
        let _ = blocking(move || all.into_iter().for_each(tell)).await;
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Idle logins that are attached to a tmux or a screen. A reboot of the cluster ends them first, so that the server moves without a
//! loss.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep};
use unum_api::failure::Failure;

use super::Drainer;
use crate::placement::reports::describe;
use crate::process::idle_login::{CLIENTS, SCREEN, is_idle};
use crate::process::object::{Object, Protocol};
use crate::process::proc;
use crate::this_node::blocking;
use crate::transport::messages::Drained;

const TMUX_SERVER: &str = "tmux: server";
/// Longest wait for the clients. The drain names the terminal of one that remains as a loss.
const DETACHED_IN: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(500);

/// The terminals of the clients that a dry run has left attached.
#[derive(Debug, Default)]
pub(super) struct Attached(BTreeSet<Object>);

impl Attached {
    /// Removes from the losses of a program what it closes when these clients are detached.
    pub(super) fn discount(&self, comm: &str, losses: &mut BTreeSet<Object>) {
        if comm == SCREEN {
            losses.retain(|name| !self.0.contains(name));
        } else if comm == TMUX_SERVER && !self.0.is_disjoint(losses) {
            // The client that has started the server is connected by a pair without a name.
            let is_socket = |object: &Object| match object {
                Object::Socket {
                    protocol: Protocol::Unix,
                    own: Some(path),
                    ..
                } => path.starts_with('/') && path.contains("/tmux-"),
                other => *other == Object::PAIR,
            };
            losses.retain(|name| !self.0.contains(name) && !is_socket(name));
        }
    }
}

fn is_client(pid: u32) -> bool {
    CLIENTS.contains(&&*proc::comm(pid))
}

/// Hangs up a login. Its shells come first, so that none runs its next command when the client ends. Blocks.
fn hang_up(mut login: Vec<u32>) {
    login.sort_by_cached_key(|pid| is_client(*pid));
    for pid in login {
        let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGHUP);
    }
}

/// The first process of each pane of each tmux or screen. Blocks.
fn panes() -> Vec<Drained> {
    let is_pane = |pid: &u32| {
        proc::terminal(*pid).is_some()
            && proc::parent(*pid).is_some_and(|p| [TMUX_SERVER, SCREEN].contains(&&*proc::comm(p)))
    };
    proc::all().filter(is_pane).map(describe).collect()
}

impl Drainer {
    /// Ends the idle logins that are attached to a tmux. A dry run only notes them. Also returns the panes that have to outlive
    /// that: a tmux can be set to end them with its last client.
    pub(super) async fn detach_tmux_clients(
        &self,
        dry_run: bool,
    ) -> Result<(Attached, Vec<Drained>), Failure> {
        let roles = self.node.roles().await?;
        let find = move || {
            let programs = roles.here(Vec::new()).programs().into_iter();
            let (mut told, mut attached, mut watched) = (Vec::new(), Attached::default(), None);
            for login in programs
                .filter(|p| is_idle(p.pid))
                .map(|p| proc::family(p.pid))
            {
                match login.iter().find(|pid| is_client(**pid)) {
                    Some(&client) if dry_run => {
                        attached.0.extend(proc::terminal(client).map(Object::File))
                    }
                    Some(&client) => {
                        watched.get_or_insert_with(panes);
                        told.push(client);
                        hang_up(login);
                    }
                    None => {}
                }
            }
            (told, attached, watched.unwrap_or_default())
        };
        let (mut told, attached, watched) = blocking(find).await?;
        let until = Instant::now() + DETACHED_IN;
        while !told.is_empty() && Instant::now() < until {
            told.retain(|pid| proc::exists(*pid));
            // In the last pause, the servers close their connections.
            sleep(PAUSE).await;
        }
        Ok((attached, watched))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_clients_of_a_tmux_are_no_loss_in_a_reboot() {
        let left = |comm, terminal| {
            let names = [
                terminal,
                "unix socket",
                "unix socket /tmp/tmux-1000/default",
                "unix socket /tmp/db",
            ];
            let mut losses = BTreeSet::from(names.map(Object::decode));
            Attached([Object::decode("/dev/pts/1")].into()).discount(comm, &mut losses);
            Vec::from_iter(losses.iter().map(Object::to_string))
        };
        assert_eq!(left("tmux: server", "/dev/pts/1"), ["unix socket /tmp/db"]);
        assert_eq!(left("tmux: server", "/dev/pts/2").len(), 4);
        assert_eq!(left("python3", "/dev/pts/1").len(), 4);
    }
}

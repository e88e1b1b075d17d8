// SPDX-License-Identifier: MIT OR Apache-2.0

//! A connection must never cost a program. The client of a parked login may have given up during the reboot. Then sshd ends soon
//! after the resume, and its terminal would hang up on the programs. So this daemon holds sshd's ends of the terminals and pipes for
//! a while. A program that outlives its sshd is suspended and resumed, and fares as if it had been parked without its login.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::order::Order;
use super::units::sessions::Session;
use super::{Images, lock, on_thread};
use crate::base::user::User;
use crate::process::{proc, ties, wrappers};
use crate::sys;
use crate::transport::messages::checkpoint::{Deed, ImageRequest, Purpose};

/// Within this time, the kernel gives up on a client that does not answer.
const HELD_FOR: Duration = Duration::from_mins(16);
/// The time for a program that ends with its input.
const GRACE: Duration = Duration::from_secs(3);
/// The time for a busy systemd to wait for a program that was suspended.
const REAPED_IN: Duration = Duration::from_mins(2);
/// The most descriptors that are held for one login. sshd allows ten channels.
const MAX_FILES: usize = 32;

/// How often sshd is looked at meanwhile.
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// A duplicate of a descriptor of sshd.
#[derive(Debug)]
struct End {
    of_sshd: ties::Open,
    /// Whether sshd had closed it at the last look. It also does that just before it ends.
    was_closed: bool,
    _file: OwnedFd,
}

/// The ends that are held, by the leaders of their logins.
#[derive(Debug, Default)]
pub(super) struct Held(Mutex<BTreeMap<u32, Vec<End>>>);

impl Held {
    /// Lets go of all for a park or its dry run, because the module stores no terminal that an outsider holds.
    pub(super) fn release(&self) {
        lock(&self.0).values_mut().for_each(Vec::clear);
    }

    /// Takes them again afterwards. Blocks.
    pub(super) fn take_again(&self) {
        for (leader, ends) in lock(&self.0).iter_mut().filter(|one| one.1.is_empty()) {
            *ends = ends_of(*leader).unwrap_or_default();
        }
    }

    /// Lets go of the ends that an sshd has closed which runs on, so that their programs notice.
    fn follow(&self, leader: u32) {
        let is_needed = |end: &mut End| {
            let name = proc::name_of(&end.of_sshd.link);
            let is_closed = name.as_ref() != Some(&end.of_sshd.name);
            !(std::mem::replace(&mut end.was_closed, is_closed) && is_closed)
        };
        lock(&self.0)
            .entry(leader)
            .and_modify(|ends| ends.retain_mut(is_needed));
    }
}

/// Duplicates the descriptors through which the sshd of a login reads what its programs write.
fn ends_of(leader: u32) -> Option<Vec<End>> {
    let sshd = wrappers::child_of(leader)?;
    let pidfd = sys::pidfd(sshd).ok()?;
    let is_end = |open: &ties::Open| {
        open.name.ends_with(b"/ptmx")
            || open.name.starts_with(b"pipe:") && open.flags & libc::O_ACCMODE == libc::O_RDONLY
    };
    let duplicate = |of_sshd: ties::Open| {
        Some(End {
            _file: sys::file_of(&pidfd, of_sshd.fd).ok()?,
            was_closed: false,
            of_sshd,
        })
    };
    let ends = ties::open_here(sshd).into_iter().filter(is_end);
    Some(ends.take(MAX_FILES).filter_map(duplicate).collect())
}

impl Images {
    /// Begins to guard the programs of logins that are built, and have not run yet. Blocks.
    pub(super) fn guard_logins(self: &Arc<Self>, sessions: &[Session]) {
        for session in sessions.iter().filter(|one| !one.programs.is_empty()) {
            if let Some(ends) = ends_of(session.leader) {
                lock(&self.held.0).insert(session.leader, ends);
                tokio::spawn(
                    Arc::clone(self).guard_login(session.leader, session.programs.clone()),
                );
            }
        }
    }

    async fn guard_login(self: Arc<Self>, leader: u32, programs: Vec<u32>) {
        let programs = Vec::from_iter(
            programs
                .into_iter()
                .map(|pid| (pid, sys::Watched::open(pid).ok())),
        );
        let has_ended = match sys::pidfd(leader) {
            Ok(pidfd) => {
                let ended = async {
                    while timeout(LOOK_EVERY, pidfd.readable()).await.is_err() {
                        if wrappers::child_of(leader).is_some() {
                            self.held.follow(leader);
                        }
                    }
                };
                timeout(HELD_FOR, ended).await.is_ok()
            }
            Err(_) => true,
        };
        let _ends = lock(&self.held.0).remove(&leader);
        if !has_ended {
            return;
        }
        sleep(GRACE).await;
        for (pid, watched) in programs {
            let runs = watched.is_some_and(|one| !one.is_reaped());
            if runs
                && proc::is_alive(pid)
                && let Err(e) = self.part_from_login(pid).await
            {
                tracing::warn!(pid, "it has lost its login, and cannot be kept: {}", e.0);
            }
        }
    }

    async fn part_from_login(self: &Arc<Self>, pid: u32) -> super::error::Result<()> {
        let this = Arc::clone(self);
        let order = Order::new(vec![pid], User::ROOT, Purpose::Suspended);
        let head = on_thread(move || this.suspend(order)).await?;
        let mut ask = ImageRequest {
            deed: Deed::Restart.into(),
            id: head.id.clone(),
            ..ImageRequest::default()
        };
        ask.about.pid = pid;
        let until = Instant::now() + REAPED_IN;
        let resumed = loop {
            match Box::pin(self.ask(self.here.own, User::ROOT, ask.clone())).await {
                Err(e) if e.declined_as() == Some("pid-in-use") && Instant::now() < until => {}
                resumed => break resumed,
            }
        };
        let (mut heads, fate) = match resumed {
            Ok(answer) => (
                answer.heads,
                "runs on without: see `ssictl attach`".to_owned(),
            ),
            Err(e) => (vec![head], format!("waits for `ssictl resume {pid}`: {e}")),
        };
        for head in &mut heads {
            head.notes
                .insert(0, format!("its login has not come back, and it {fate}"));
        }
        let this = Arc::clone(self);
        Ok(crate::this_node::blocking(move || this.note_resumed(&heads)).await?)
    }
}

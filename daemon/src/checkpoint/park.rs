// SPDX-License-Identifier: MIT OR Apache-2.0

//! Puts programs on the disk for a reboot, and resumes them afterwards.

mod temporary;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{MAX_COMPANIONS, Reason};
use tokio::task::JoinSet;
use unum_api::failure::Failure;

use super::order::Order;
use super::{Images, lock, on_thread, wait};
use crate::base::user::User;
use crate::base::user_records;
use crate::migration::plan::memory;
use crate::migration::{logins, network};
use crate::placement::reports::{ToCaller, send_all, stays, stays_for, warns};
use crate::process::bonds::{Tables, groups_within};
use crate::process::proc;
use crate::process::programs::Program;
use crate::this_node::blocking;
use crate::transport::messages::checkpoint::{Deed, Head, ImageRequest, Purpose};
use crate::transport::messages::{Drained, Progress, Transfer};

/// How long a program that cannot be resumed after a boot is tried again: file servers and directory services may be late.
const RESUME_IN: Duration = Duration::from_mins(3);
const AGAIN: Duration = Duration::from_secs(5);
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// The programs of one user that belong together. Blocks.
fn convoys(programs: Vec<Program>) -> Vec<Vec<Program>> {
    let (tables, mut alike) = (Tables::read(), BTreeMap::<_, Vec<_>>::new());
    for program in programs {
        let uses = tables.uses(program.pid);
        alike
            .entry((
                NodeId::of_pid(program.pid),
                network::address_of(program.pid),
            ))
            .or_default()
            .push((program, uses));
    }
    let groups = alike
        .into_values()
        .flat_map(|all| groups_within(all, MAX_COMPANIONS + 1));
    groups
        .map(|group| group.into_iter().map(|one| one.0).collect())
        .collect()
}

impl Images {
    /// Parks programs, or says whether that would work. Reports each of them.
    pub(crate) async fn park(
        self: &Arc<Self>,
        programs: Vec<Program>,
        is_dry: bool,
        to: &ToCaller,
    ) {
        let (_kept, mut by_user, mut work) = (
            logins::keep_all().await,
            BTreeMap::<u32, Vec<_>>::new(),
            JoinSet::new(),
        );
        let pids: Vec<_> = programs.iter().map(|program| program.pid).collect();
        let store = Arc::clone(&self.store);
        let look = move || {
            (
                pids.into_iter()
                    .map(|pid| memory::of_tree(pid, true))
                    .sum::<u64>(),
                store.room().1,
            )
        };
        let (bytes, room) = blocking(look).await.unwrap_or_default();
        let warning = format!(
            "the programs have {} MiB, and the disk has room for {} MiB",
            bytes >> 20,
            room >> 20
        );
        send_all(to, (is_dry && bytes > room).then(|| warns(warning))).await;
        for program in programs {
            by_user.entry(program.uid).or_default().push(program);
        }
        // The file system of one user may hang.
        for programs in by_user.into_values() {
            let (this, to) = (Arc::clone(self), to.clone());
            work.spawn_blocking(move || {
                this.park_for_user(programs, is_dry, bytes, &|report| {
                    drop(to.blocking_send(Ok(report)))
                })
            });
        }
        let (before, mut told) = (self.store.moved_bytes.load(Relaxed), 0);
        while !matches!(
            tokio::time::timeout(REPORT_EVERY, work.join_next()).await,
            Ok(None)
        ) {
            // All is written, and read back.
            let done_bytes = (self.store.moved_bytes.load(Relaxed) - before) / 2;
            if std::mem::replace(&mut told, done_bytes) != done_bytes && !is_dry {
                let _ = to.try_send(Ok(Transfer {
                    node: self.own(),
                    done_bytes,
                    left_bytes: bytes.saturating_sub(done_bytes),
                }
                .into()));
            }
        }
    }

    fn park_for_user(
        &self,
        programs: Vec<Program>,
        is_dry: bool,
        spare_bytes: u64,
        report: &dyn Fn(Progress),
    ) {
        let is_started_anew = |p: &Program| {
            p.service.is_some() || proc::cgroup(p.pid) == "/system.slice/cron.service"
        };
        let (services, programs): (Vec<_>, Vec<_>) =
            programs.into_iter().partition(is_started_anew);
        for service in services {
            report(stays(service, "systemd or cron starts it anew").into());
        }
        let Some(&Program { uid, pid, .. }) = programs.first() else {
            return;
        };
        // The files are saved before the first program ends, and again after the last.
        let files = (!is_dry).then(|| {
            wait(logins::keep(uid));
            let files = self.files_of(uid, pid)?;
            self.park_files(&files, spare_bytes).map(|_| files)
        });
        let id = files
            .iter()
            .flatten()
            .map(|files| files.claim.id.as_str())
            .collect::<String>();
        let mut due = convoys(programs);
        while let Some(convoy) = due.pop() {
            let roots = convoy.iter().map(|program| program.pid).collect();
            let mut order = Order::new(roots, User::ROOT, Purpose::Parked);
            (order.is_dry, order.head.files) = (is_dry, id.clone());
            let parked = self.take(order);
            let (pid, comm) = (convoy[0].pid, convoy[0].comm.escape_debug().to_string());
            match parked {
                Ok(head) => {
                    head.notes
                        .iter()
                        .for_each(|note| report(warns(format!("{pid} {comm}: {note}"))));
                    for program in convoy {
                        let memory_bytes = if program.pid == pid { head.bytes } else { 0 };
                        report(
                            Drained {
                                to: self.own(),
                                is_parked: true,
                                stopped_us: head.stopped_us,
                                memory_bytes,
                                ..stays(program, "")
                            }
                            .into(),
                        );
                    }
                }
                Err(_) if convoy.len() > 1 => {
                    due.extend(convoy.into_iter().map(|program| vec![program]))
                }
                Err(_) if !proc::is_alive(pid) => {}
                Err(e) => convoy
                    .into_iter()
                    .for_each(|program| report(stays_for(program, &e.0).into())),
            }
        }
        let notes = files.map(|files| self.park_files(&files?, 0));
        for note in notes.into_iter().flat_map(|notes| {
            notes
                .unwrap_or_else(|e| vec![format!("a boot may lose their temporary files: {}", e.0)])
        }) {
            report(warns(format!("user {uid}: {note}")));
        }
        self.drop_files(&id);
    }

    /// Nothing is restarted any more. Waits for what is, so that it is parked again.
    pub(crate) async fn shut_down(&self) {
        self.is_shutting_down.store(true, SeqCst);
        let until = Instant::now() + RESUME_IN;
        while !lock(&self.ids.starting).is_empty() && Instant::now() < until {
            tokio::time::sleep(REPORT_EVERY).await;
        }
    }

    pub(super) async fn resume_after_boot(self: &Arc<Self>) {
        let mut due = self.store.heads();
        due.retain(|head| {
            head.purpose() == Purpose::Parked && head.boot != self.boot && head.trouble.is_empty()
        });
        if due.is_empty() {
            return;
        }
        // That unit waits for the file servers. Until it has started, a shutdown would park nothing.
        let _ = blocking(|| ["remote-fs.target", "ssid-detach"].map(user_records::wait_for_start))
            .await;
        let mut work = JoinSet::new();
        for uid in due.iter().map(|head| head.uid).collect::<BTreeSet<_>>() {
            work.spawn(
                Arc::clone(self)
                    .resume(due.iter().filter(|head| head.uid == uid).cloned().collect()),
            );
        }
        work.join_all().await;
    }

    async fn resume(self: Arc<Self>, mut due: Vec<Arc<Head>>) {
        let until = Instant::now() + RESUME_IN;
        while !due.is_empty() && !self.is_shutting_down.load(SeqCst) {
            for head in std::mem::take(&mut due) {
                let mut ask = ImageRequest {
                    deed: Deed::Restart.into(),
                    id: head.id.clone(),
                    ..ImageRequest::default()
                };
                ask.about.pid = head.pid;
                let Err(f) = self.serve(self.here.own, User::ROOT, ask, None).await else {
                    continue;
                };
                let lacks_quorum =
                    matches!(&f, Failure::Refused(r) if r.reason == Reason::NoMajority);
                let is_parked = self
                    .store
                    .head(&head.id)
                    .is_some_and(|head| head.purpose() == Purpose::Parked);
                if is_parked
                    && (lacks_quorum
                        || self.is_shutting_down.load(SeqCst)
                        || Instant::now() < until && f.declined_as() != Some("image-damaged"))
                {
                    due.push(head);
                } else if is_parked {
                    tracing::error!(
                        "{} {} is not resumed: {f}; then run `ssictl resume {}`",
                        head.pid,
                        head.comm.escape_debug(),
                        head.id
                    );
                    let store = Arc::clone(&self.store);
                    drop(
                        on_thread(move || {
                            store
                                .claim(&head.id, head.uid, false)?
                                .amend(|head| head.trouble = f.to_string())
                        })
                        .await,
                    );
                }
            }
            tokio::time::sleep(AGAIN).await;
        }
    }
}

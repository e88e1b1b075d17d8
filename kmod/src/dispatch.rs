// SPDX-License-Identifier: GPL-2.0-only

//! Passes each frame to the subject that handles its kind, and reports the end of a task or a node to all subjects.

use crate::base::params;
use crate::link::{self, Receivers};
use crate::memory::{pager, source};
use crate::procfs::text::Text;
use crate::proto::id::NodeId;
use crate::proto::wire::{Class, Kind};
use crate::sys::fs::nfs::Opener;
use crate::sys::prelude::*;
use crate::sys::probe::exits::Exits;
use crate::sys::sync::alarm::Alarm;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task::{self, When};
use crate::syscalls::{remote, serve};
use crate::{files, migration, process, puppet, segments, view};

/// How soon to look again for ends of tasks that were missed, ms.
const AGAIN_MS: u32 = 500;

/// The functions to which links pass received frames and the end of a session.
pub const RECEIVERS: Receivers = Receivers {
    control: control_frame,
    memory: memory_frame,
    peer_dead,
    peer_settled: process::lost::settled,
    fenced: process::protected::freeze_all,
};

/// Handles a frame of the memory or the bulk class. The receiving thread calls this, so anything that takes long is
/// done in another thread.
fn memory_frame(peer: NodeId, class: Class, kind: Kind, payload: &[u8]) {
    let r = match kind {
        Kind::PageRequest | Kind::PagesAll | Kind::PagesFirst => source::frame(peer, kind, payload),
        Kind::Pages | Kind::PageRuns | Kind::PagesEnd => pager::frame(peer, class, kind, payload),
        Kind::SegmentPages | Kind::SegmentWake => segments::frame(peer, kind, payload),
        Kind::Hello
        | Kind::Ack
        | Kind::Compressed
        | Kind::Batch
        | Kind::Connections
        | Kind::SegmentCall
        | Kind::SegmentAnswer
        | Kind::Image
        | Kind::ImageMore
        | Kind::Ready
        | Kind::Commit
        | Kind::Committed
        | Kind::FilesClosed
        | Kind::Working
        | Kind::Abort
        | Kind::ContentsAsk
        | Kind::Contents
        | Kind::PagesTaken
        | Kind::PagesPause
        | Kind::PagesBelow
        | Kind::Ended
        | Kind::Signal
        | Kind::Stopped
        | Kind::Moved
        | Kind::Kill
        | Kind::Detach
        | Kind::Detached
        | Kind::DetachUntied
        | Kind::DetachedUntied
        | Kind::ViewAsk
        | Kind::View
        | Kind::Machine
        | Kind::Call
        | Kind::Answer
        | Kind::Gone
        | Kind::FileOp
        | Kind::FileReply
        | Kind::FileCancel => Err(EINVAL),
    };
    warn(peer, kind, r);
}

/// Handles a frame of the control class. The handler may take the payload out of the vector.
fn control_frame(peer: NodeId, kind: Kind, payload: &mut KVVec<u8>) {
    let r = match kind {
        Kind::Image
        | Kind::ImageMore
        | Kind::Ready
        | Kind::Commit
        | Kind::Committed
        | Kind::FilesClosed
        | Kind::Working
        | Kind::Abort
        | Kind::ContentsAsk
        | Kind::Contents
        | Kind::PagesTaken => migration::frame(peer, kind, payload),
        Kind::PagesPause | Kind::PagesBelow => source::frame(peer, kind, payload),
        Kind::FileOp | Kind::FileReply | Kind::FileCancel => {
            files::frame(peer, kind, core::mem::take(payload));
            Ok(())
        }
        Kind::Call | Kind::Answer | Kind::Gone => remote::frame(peer, kind, payload),
        Kind::ViewAsk | Kind::View | Kind::Machine => view::frame(peer, kind, payload),
        Kind::SegmentCall | Kind::SegmentAnswer => segments::frame(peer, kind, payload),
        // Its host has a terminal of its own for it.
        Kind::Signal if files::relay::is_new_size(payload) => Ok(()),
        Kind::Signal if files::relay::is_hang_up(peer, payload) => Ok(()),
        Kind::Detach => {
            let r = process::frame(peer, kind, payload);
            files::relay::kept::after_detach(payload);
            r
        }
        Kind::Ended => {
            let r = process::frame(peer, kind, payload);
            view::outdate();
            r
        }
        Kind::Signal | Kind::Stopped | Kind::Moved | Kind::Kill | Kind::Detached => {
            process::frame(peer, kind, payload)
        }
        Kind::DetachUntied | Kind::DetachedUntied => process::frame(peer, kind, payload),
        Kind::Hello
        | Kind::Ack
        | Kind::Compressed
        | Kind::Batch
        | Kind::Connections
        | Kind::SegmentPages
        | Kind::SegmentWake
        | Kind::PageRequest
        | Kind::Pages
        | Kind::PageRuns
        | Kind::PagesEnd
        | Kind::PagesFirst
        | Kind::PagesAll => Err(EINVAL),
    };
    warn(peer, kind, r);
}

fn warn(peer: NodeId, kind: Kind, r: Result) {
    if let Err(e) = r {
        pr_warn!("cannot handle {:?} from n{}: {:?}\n", kind, peer.get(), e);
    }
}

/// Handles the end of tasks and of their programs. That may sleep, so the task does it a little later.
pub struct Ends;

impl Exits for Ends {
    fn exits(is_last: bool) {
        /// How soon to look for ends that could not be handled when they came, ms.
        const MISSED_MS: u32 = 100;
        let (tid, tgid) = (task::tid(), task::tgid());
        let is_awaited = serve::is_watched(tgid) || is_last && files::nfs::is_parent_away();
        if !is_awaited && !process::is_ours(tid, tgid, is_last) {
            return;
        }
        let me = Opener::caller();
        // This runs after the task has closed its files.
        let handle = move || task_ended(tid, tgid, me, is_last, task::exit_code());
        if params::finds_no_memory() || task::defer(When::Whenever, handle).is_err() {
            // The kernel may be ending the task for the very reason that there is no memory.
            Alarm::Ends.set_within(MISSED_MS);
        }
    }

    fn executed() {
        migration::starts::executed();
        let tgid = task::tgid();
        // This runs before the new program starts.
        let handle = move || crate::memory::pager::program_ended(tgid);
        if process::executed(tgid) && task::defer(When::OnReturn, handle).is_err() {
            pr_err!("process {tgid}: cannot handle its exec\n");
        }
    }
}

/// Handles the end of a thread, in that thread, on its last way out of the kernel. May sleep.
fn task_ended(tid: u32, tgid: u32, me: Opener, last: bool, status: i32) {
    let end = || process::task_ended(tid, tgid, last, status);
    if !last {
        return end();
    }
    // Before its home learns that it has ended, and closes the terminal.
    files::relay::flush(tgid);
    files::nfs::around_end(me, status, end);
    serve::ended(tgid);
}

/// Describes the links, processes, migrations, puppets and forwarded operations of this node, for a developer who reads
/// `/dev/ssi`. Returns the length of the text.
pub fn describe(buffer: &mut [u8]) -> usize {
    let mut text = Text::new(buffer);
    link::describe(&mut text);
    process::describe(&mut text);
    migration::describe(&mut text);
    files::describe(&mut text);
    puppet::describe(&mut text);
    segments::describe(&mut text);
    text.finish().len()
}

/// Handles an alarm.
pub fn alarm(which: Alarm) {
    // Not in the work of the alarm, because these wait for other nodes.
    let spawn = |handle: fn()| {
        if work::spawn_in(Queue::Reports, handle).is_err() {
            which.set_within(AGAIN_MS);
        }
    };
    match which {
        Alarm::Lease => link::lease::rings(),
        Alarm::Hosts => process::lost::rings(),
        Alarm::Probes => migration::probes::review(),
        Alarm::Gate => link::gate::open_all(),
        Alarm::Ends => spawn(find_missed_ends),
        Alarm::Pidfds => spawn(crate::syscalls::pidfds::poll),
    }
}

/// Handles the ends of tasks for which there was no memory when they came.
fn find_missed_ends() {
    let processes = process::find_missed_ends(files::relay::flush);
    let watched = serve::find_missed_ends();
    if processes || watched {
        Alarm::Ends.set_within(AGAIN_MS);
    }
}

/// Handles the end of the session with a node: one of the two nodes gave the other up, or `peer` has loaded its module
/// again. Called once for each session, before any frame of the next one arrives.
fn peer_dead(peer: NodeId) {
    pr_info!(
        "session with n{} ended: ending everything shared with it\n",
        peer.get()
    );
    segments::peer_dead(peer);
    migration::peer_dead(peer);
    files::peer_dead(peer);
    process::peer_dead(peer);
    view::peer_dead(peer);
    remote::peer_dead(peer);
}

// SPDX-License-Identifier: GPL-2.0-only

//! The commands that ssid sends to the module. Events for ssid are in [`crate::base::events`].
//!
//! A Hello with another [`uapi::VERSION`] changes nothing, and its answer has only the versions of the module. So ssid
//! can report both versions, and can ask for them before this machine is a node. Before the first valid Hello, every
//! other command fails with `ENXIO`.

mod stored;

use crate::adopt::Expected;
use crate::base::events::{Attributes, SMALL_BYTES};
use crate::base::params::spoken;
use crate::base::stat;
use crate::capture::{self, Children, Refusal};
use crate::dsm::nodes::Nodes;
use crate::files::relay::kept;
use crate::memory::{pager, shared, source};
use crate::migration;
use crate::process::detach;
use crate::process::numbers::Range;
use crate::process::{strangers, untied};
use crate::proto::file::MAX_FDS;
use crate::proto::id::NodeId;
use crate::proto::lease::Lease;
use crate::proto::uapi::{self, Attr, Attrs, Cmd, Device, FileId, Writer};
use crate::proto::wire::Class;
use crate::sys::fs::file;
use crate::sys::net::genl::{self, Registration, Request};
use crate::sys::prelude::*;
use crate::sys::sync::slot::Slot;
use crate::sys::task::TaskRef;
use crate::syscalls::serve;
use crate::{dispatch, link, process, segments};
use kernel::rbtree::RBTree;
use kernel::sync::{new_mutex, Arc, Mutex};
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, IntoBytes};

#[pin_data]
struct Control {
    incarnation: u64,
    #[pin]
    node: Mutex<Node>,
}

enum Node {
    /// No Hello has arrived yet.
    Nameless,
    /// This machine is in no cluster.
    Alone { _range: Range },
    /// This machine is node `me`.
    Named { me: NodeId, _range: Range },
    /// The module is being unloaded.
    Closed,
}

static CONTROL: Slot<Control> = Slot::new();

/// Handles commands until it is dropped. Dropping it also ends all links.
pub struct Service {
    // Unregistered after `drop` has stopped the links, so no event is sent without a netlink family.
    _family: Registration,
}

impl Service {
    /// Starts to handle commands.
    ///
    /// # Errors
    /// `EBUSY` when a service exists already; the errors of [`genl::register`].
    pub fn start() -> Result<Self> {
        let control = Arc::pin_init(
            pin_init!(Control {
                incarnation: crate::sys::sync::work::random_nonzero(),
                node <- new_mutex!(Node::Nameless),
            }),
            GFP_KERNEL,
        )?;
        CONTROL.put(control)?;
        match genl::register(handle) {
            Ok(family) => Ok(Self { _family: family }),
            Err(e) => {
                drop(CONTROL.take());
                Err(e)
            }
        }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let control = CONTROL.take();
        // The lock waits for a Hello that is being handled. A later Hello finds the node closed.
        let node = control
            .as_ref()
            .map(|c| core::mem::replace(&mut *c.node.lock(), Node::Closed));
        link::stop();
        process::protected::forget_all();
        drop(node);
    }
}

fn answer(req: &Request<'_>, attributes: impl FnOnce(&mut Writer<'_>) -> Attributes) -> Result {
    let mut buf = [0; SMALL_BYTES];
    let mut w = Writer::new(&mut buf);
    attributes(&mut w)?;
    req.answer(w.finish())
}

/// Handles one request, in the task that sent it.
///
/// # Errors
/// The errno that the sender of the request gets.
fn handle(req: &Request<'_>) -> Result {
    let control = CONTROL.get().ok_or(ESHUTDOWN)?;
    let cmd = Cmd::from_u8(req.command()).ok_or(EOPNOTSUPP)?;
    let a = Attrs::parse(req.attributes())?;
    if cmd == Cmd::Hello {
        return hello(&control, req, &a);
    }
    if cmd == Cmd::Reserve {
        crate::sys::probe::reserved::set(a.bytes(Attr::Reserved)?);
        return req.answer(&[]);
    }
    if cmd == Cmd::Gate {
        return stored::gate(req, &a);
    }
    if link::me().is_none() {
        return Err(ENXIO);
    }
    match cmd {
        Cmd::Link => {
            process::homes::note_peer(a.node(Attr::Peer)?);
            let class = Class::from_u32(a.u32(Attr::Class)?).ok_or(EINVAL)?;
            let fd = i32::try_from(a.u32(Attr::Fd)?).map_err(|_| EBADF)?;
            let version = spoken().find(a.u32(Attr::Wire)?).ok_or(EPROTONOSUPPORT)?;
            link::attach(a.node(Attr::Peer)?, class, fd, version)?;
            req.answer(&[])
        }
        Cmd::Unlink => {
            link::detach(a.node(Attr::Peer)?)?;
            req.answer(&[])
        }
        Cmd::PeerDead => {
            link::declare_dead(a.node(Attr::Peer)?)?;
            req.answer(&[])
        }
        Cmd::Migrate => {
            let files = |attr| match a.get(attr) {
                Some(b) => <[FileId]>::ref_from_bytes(b).map_err(|_| EINVAL),
                None => Ok(&[][..]),
            };
            let devices = devices(&a)?;
            let (pid, to) = (a.u32(Attr::Pid)?, a.node(Attr::Peer)?);
            let known = migration::AtTarget {
                files: files(Attr::Files)?,
                forwarded: files(Attr::Forwarded)?,
                devices,
                for_good: a.get(Attr::ForGood).is_some(),
                takes_files: a.get(Attr::TakesFiles).is_some(),
                only_unstarted: a.get(Attr::Unstarted).is_some(),
                pauses: a.get(Attr::Pause).is_some(),
                has_segments: a.get(Attr::CommonShm).is_some(),
                stored: stored::afterwards(&a).zip(a.u32(Attr::Fd).ok()),
                is_same_machine: a.get(Attr::SameMachine).is_some(),
                in_unit: a.get(Attr::InUnit).is_some(),
            };
            verdict(
                req,
                migration::migrate(
                    pid,
                    companions(&a)?,
                    to,
                    a.u64(Attr::Token)?,
                    known,
                    children(&a),
                )?,
            )
        }
        Cmd::Proceed => migration::proceed(&a).and_then(|()| req.answer(&[])),
        Cmd::Hold => migration::starts::turn_on(&a).and_then(|()| req.answer(&[])),
        Cmd::Release => migration::starts::release(&a).and_then(|()| req.answer(&[])),
        Cmd::Play => stored::play(req, &a),
        Cmd::WriteAhead => stored::write_ahead(req, &a),
        Cmd::Protect => stored::protect(req, &a),
        Cmd::Why => why(req, &a),
        Cmd::Ps if a.get(Attr::Alone).is_some() => {
            match process::homes::is_older(a.u32(Attr::Pid)?) {
                true => answer(req, |w| w.bytes(Attr::Alone, &[])),
                false => req.answer(&[]),
            }
        }
        Cmd::Ps => {
            let after = if a.get(Attr::Pid).is_some() {
                a.u32(Attr::Pid)?
            } else {
                0
            };
            let most = match a.get(Attr::Most) {
                Some(_) => a.u32(Attr::Most)? as usize,
                None => uapi::MAX_PROCS,
            };
            ps(req, after, most.min(uapi::MAX_PROCS))
        }
        Cmd::Cancel => {
            migration::cancel(a.u64(Attr::Token)?)?;
            req.answer(&[])
        }
        Cmd::Expect => {
            let (token, from) = (a.u64(Attr::Token)?, a.node(Attr::Peer)?);
            let expected = Expected {
                relatives: crate::memory::anonymous::Relatives::new()?,
                sandboxes: crate::adopt::Sandboxes::new()?,
                leftovers: crate::files::Leftovers::new(token, from)?,
                from,
                token,
                pid: a.u32(Attr::Pid)?,
                companions: companions(&a)?,
                uids: records(a.bytes(Attr::Uids)?)?,
                gids: a.get(Attr::Gids).map(records).transpose()?,
                groups: a.get(Attr::Groups).map(records).transpose()?,
                memory_first: a.get(Attr::MemoryFirst).is_some(),
                marks: records(a.bytes(Attr::Marks)?)?,
            };
            migration::expect(token, expected)?;
            req.answer(&[])
        }
        Cmd::Lease => {
            if let (Ok(alive), Ok(since)) = (a.u32(Attr::Alive), a.u64(Attr::AliveSince)) {
                segments::set_alive(Nodes::from_bits(alive), since);
                if since == 0 {
                    process::protected::freeze_all();
                }
            }
            link::lease::renew(Lease::renewed, lease(&a)?)?;
            req.answer(&[])
        }
        Cmd::Strangers => {
            let uids = a.bytes(Attr::Uids)?;
            if uids.len() > size_of::<[u32; uapi::MAX_STRANGERS]>() {
                return Err(E2BIG);
            }
            strangers::set(a.node(Attr::Peer)?, records(uids)?)?;
            req.answer(&[])
        }
        Cmd::Detach => {
            detach::detach(a.u32(Attr::Pid)?)?;
            req.answer(&[])
        }
        Cmd::DetachUntied => {
            let members = <[U32]>::ref_from_bytes(a.bytes(Attr::Members)?);
            untied::detach(members.map_err(|_| EINVAL)?, serve::is_watched)?;
            req.answer(&[])
        }
        Cmd::Terminal => terminal(req, &a),
        Cmd::Fetch => fetch(req, &a),
        Cmd::Keep => {
            let mut comm = [0; 16];
            let name = a.bytes(Attr::Text)?;
            for (to, from) in comm.iter_mut().take(15).zip(name) {
                *to = *from;
            }
            detach::keep(a.u32(Attr::Pid)?, a.node(Attr::Peer)?, comm)?;
            req.answer(&[])
        }
        Cmd::Unkeep => {
            detach::unkeep(a.u32(Attr::Pid)?, a.get(Attr::Peer).is_none())?;
            req.answer(&[])
        }
        Cmd::Stat if a.get(Attr::Descriptors).is_some() => descriptors(req, a.u32(Attr::Pid)?),
        Cmd::Stat if a.get(Attr::Fates).is_some() => fates(req),
        Cmd::Stat if a.get(Attr::Transfers).is_some() => transfers(req),
        Cmd::Stat => answer(req, |w| {
            w.bytes(Attr::Stats, stat::all().as_bytes())?;
            // Only on request, because it searches the pages of all segments. And first: a segment whose last user ends
            // meanwhile is then in at least one of the two counts.
            if a.get(Attr::KeptOpenSegments).is_some() {
                w.u32(Attr::KeptOpenSegments, segments::kept_open())?;
            }
            let leaving = segments::leaving().saturating_add(source::leaving_files());
            let leaving = leaving.saturating_add(process::leaving_guests());
            w.u32(Attr::LeavingSegments, leaving)
        }),
        Cmd::Hello
        | Cmd::Reserve
        | Cmd::Gate
        | Cmd::Held
        | Cmd::Collapse
        | Cmd::LinkDown
        | Cmd::Migrated
        | Cmd::Filled
        | Cmd::Renew
        | Cmd::Arrived
        | Cmd::Paused => Err(EOPNOTSUPP),
    }
}

#[inline(never)]
fn terminal(req: &Request<'_>, a: &Attrs<'_>) -> Result {
    let (attr, value) = match a.u32(Attr::Pid) {
        Ok(pid) => (
            Attr::Exchange,
            kept::exchange(pid, a.bytes(Attr::Exchange)?)?,
        ),
        Err(_) => (Attr::Terminals, kept::list(a.u32(Attr::Uids)?)?),
    };
    answer_list(req, attr, &value)
}

/// The lease that ssid asks for.
fn lease(a: &Attrs<'_>) -> Result<Lease> {
    Ok(Lease::new(a.u64(Attr::LeaseEnd)?, a.u32(Attr::HostsEndMs)?))
}

/// Copies the records of an attribute.
fn records<T: FromBytes>(bytes: &[u8]) -> Result<KVVec<T>> {
    let all = bytes.chunks(size_of::<T>());
    let mut v = KVVec::with_capacity(all.len(), GFP_KERNEL)?;
    for one in all {
        v.push(T::read_from_bytes(one).map_err(|_| EINVAL)?, GFP_KERNEL)?;
    }
    Ok(v)
}

fn companions(a: &Attrs<'_>) -> Result<KVVec<u32>> {
    records(a.get(Attr::Companions).unwrap_or(&[]))
}

/// File systems that other nodes may have mounted.
fn devices<'a>(a: &Attrs<'a>) -> Result<&'a [Device]> {
    match a.get(Attr::Devices) {
        Some(b) => <[Device]>::ref_from_bytes(b).map_err(|_| EINVAL),
        None => Ok(&[]),
    }
}

/// What happens to the children of a process that is to be moved.
fn children(a: &Attrs<'_>) -> Children {
    if a.get(Attr::LeaveChildren).is_some() {
        Children::Stay
    } else {
        Children::Move
    }
}

fn hello(control: &Control, req: &Request<'_>, a: &Attrs<'_>) -> Result {
    let (version, node) = (a.u32(Attr::Version)?, a.node(Attr::Node)?);
    if version != uapi::VERSION.into() {
        return answer(req, versions);
    }
    if a.get(Attr::Alone).is_some() {
        let mut known = control.node.lock();
        if matches!(*known, Node::Nameless) {
            *known = Node::Alone {
                _range: Range::take(NodeId::ALONE)?,
            };
            link::start_alone();
        }
        let me = link::me().ok_or(ESHUTDOWN)?;
        return answer(req, |w| w.u32(Attr::Node, me.get().into()));
    }
    let asked = lease(a)?;
    {
        let mut known = control.node.lock();
        match &*known {
            Node::Named { me, .. } if *me == node => {}
            Node::Named { .. } => return Err(EBUSY),
            Node::Closed => return Err(ESHUTDOWN),
            Node::Nameless | Node::Alone { .. } => {
                migration::probes::join_cluster()?;
                *known = Node::Nameless;
                let range = Range::claim(node)?;
                link::start(node, control.incarnation, dispatch::RECEIVERS)?;
                *known = Node::Named {
                    me: node,
                    _range: range,
                };
                pr_info!("this is {}\n", node);
            }
        }
    }
    link::lease::renew(Lease::begun, asked)?;
    answer(req, |w| {
        versions(w)?;
        w.u32(Attr::Node, node.get().into())?;
        w.u32(Attr::Lanes, link::wanted_lanes())?;
        w.u64(Attr::Incarnation, control.incarnation)
    })
}

fn versions(w: &mut Writer<'_>) -> Attributes {
    w.u32(Attr::Version, uapi::VERSION.into())?;
    w.u32(Attr::Wire, spoken().newest.into())?;
    w.u32(Attr::OldestWire, spoken().oldest.into())
}

/// Answers with the reason why a process cannot move, if there is one.
fn verdict(req: &Request<'_>, refusal: Option<Refusal>) -> Result {
    let Some(r) = refusal else {
        return req.answer(&[]);
    };
    answer(req, |w| {
        w.u32(Attr::Reason, r.reason as u32)?;
        w.u64(Attr::Detail, r.detail)?;
        w.bytes(Attr::Text, &r.text)
    })
}

#[inline(never)]
fn why(req: &Request<'_>, a: &Attrs<'_>) -> Result {
    let to = a.get(Attr::Peer).map(|_| a.node(Attr::Peer)).transpose()?;
    let target = link::Target {
        for_good: a.get(Attr::ForGood).is_some(),
        takes_files: a.get(Attr::TakesFiles).is_some(),
        stored: stored::afterwards(a),
        in_unit: a.get(Attr::InUnit).is_some(),
        ..link::Target::new(to)
    };
    let judged = capture::why(
        a.u32(Attr::Pid)?,
        &companions(a)?,
        &records::<u32>(a.get(Attr::Omitted).unwrap_or(&[]))?,
        &target,
        children(a),
        devices(a)?,
    )?;
    let (room, members) = match (judged, a.get(Attr::Members)) {
        (Ok(room), Some(members)) => (room, records::<u32>(members)?),
        (judged, _) => return verdict(req, judged.err()),
    };
    let needed = room.needed.as_bytes();
    let rest_bytes = uapi::MAX_VALUE_BYTES + SMALL_BYTES;
    let mut buf = KVVec::of_zeros(needed.len().saturating_add(rest_bytes))?;
    let mut w = Writer::new(&mut buf);
    w.bytes(Attr::Segments, needed)?;
    w.u64(Attr::SegmentRoom, room.free_bytes)?;
    if let Some(to) = to {
        w.u32(Attr::Wire, link::version(to).into())?;
    }
    // Memory that has yet to become segments may hide the answer.
    if let Ok(staying) = capture::staying(&members, &target, devices(a)?) {
        w.bytes(Attr::Staying, staying.as_bytes())?;
    }
    req.answer(w.finish())
}

fn ps(req: &Request<'_>, after: u32, most: usize) -> Result {
    let records = process::list(after, most)?;
    if records.is_empty() {
        return req.answer(&[]);
    }
    answer_list(req, Attr::Procs, records.as_bytes())
}

#[inline(never)]
fn fates(req: &Request<'_>) -> Result {
    answer_list(req, Attr::Fates, process::fates::all()?.as_bytes())
}

#[inline(never)]
fn descriptors(req: &Request<'_>, pid: u32) -> Result {
    let (task, mut all) = (TaskRef::first_of(pid).ok_or(ESRCH)?, KVVec::<u32>::new());
    for open in file::descriptors(Some(&task), MAX_FDS)? {
        if !open.file.is_socket_or_device() {
            all.push(open.fd, GFP_KERNEL)?;
        }
    }
    if all.as_bytes().len() > uapi::MAX_VALUE_BYTES {
        return Err(E2BIG);
    }
    answer_list(req, Attr::Descriptors, all.as_bytes())
}

#[inline(never)]
fn fetch(req: &Request<'_>, a: &Attrs<'_>) -> Result {
    let mut is_missing = false;
    for pid in records::<u32>(a.bytes(Attr::Members)?)? {
        for pager in Iterator::chain(pager::of_process(pid).into_iter(), shared::used_by(pid)) {
            if pager.is_filling() {
                pager.ask_all();
                is_missing = true;
            }
        }
    }
    match is_missing {
        true => Err(EINPROGRESS),
        false => req.answer(&[]),
    }
}

#[inline(never)]
fn transfers(req: &Request<'_>) -> Result {
    const MOST: usize = uapi::MAX_VALUE_BYTES / size_of::<[u64; 3]>();
    let mut sent = RBTree::new();
    for source in source::all() {
        // The report has the bytes of the members that are complete.
        let report = source.timing.report();
        let complete = u64::saturating_add(report.fetched_bytes.get(), report.pushed_bytes.get());
        let before = sent.get(&source.migration).copied().unwrap_or(complete);
        let (fetched, pushed) = source.bytes();
        let bytes = before.saturating_add(fetched).saturating_add(pushed);
        sent.try_create_and_insert(source.migration, bytes, GFP_KERNEL)?;
    }
    let moves = sent
        .iter()
        .map(|(&(token, root), &bytes)| [token, root.into(), bytes]);
    let segments = segments::leaving_offsets().map(|(id, offset)| [id, 0, offset]);
    let mut all = KVVec::new();
    for one in Iterator::chain(moves, segments).take(MOST) {
        all.push(one, GFP_KERNEL)?;
    }
    answer_list(req, Attr::Transfers, all.as_bytes())
}

fn answer_list(req: &Request<'_>, attr: Attr, bytes: &[u8]) -> Result {
    let mut buf = KVVec::of_zeros(bytes.len().saturating_add(SMALL_BYTES))?;
    let mut w = Writer::new(&mut buf);
    w.bytes(attr, bytes)?;
    req.answer(w.finish())
}

// SPDX-License-Identifier: GPL-2.0-only

//! Landlock domains move if they have no rules, which name inodes of this node, and belong to one process.

use super::refusal::{Judged, Refusal};
use crate::base::bytes::joined;
use crate::proto::file::MAX_FDS;
use crate::proto::uapi::Reason;
use crate::sys::fs::file::descriptors;
use crate::sys::net::socket::abi;
use crate::sys::prelude::*;
use crate::sys::task::landlock::{layers, Domain};
use crate::sys::task::view::next_process;
use crate::sys::task::TaskRef;
use zerocopy::IntoBytes;

/// Whether this holds for the domain of any thread of a process.
pub(super) fn any_thread(t: &TaskRef, is_it: impl Fn(Option<Domain>) -> bool) -> Result<bool> {
    let mut threads = t.threads()?.into_iter().filter_map(TaskRef::find);
    Ok(threads.any(|thread| is_it(thread.domain())))
}

/// Checks whether the target can create an equal domain.
#[inline(never)]
pub(super) fn judge(t: &TaskRef) -> Judged<()> {
    let no = |why: &[u8]| Err(Refusal::named(Reason::Confined, 0, why));
    let own = t.domain();
    if any_thread(t, |other| other != own)? {
        return no(b"its threads have different Landlock domains");
    }
    let Some(own) = own else { return Ok(()) };
    if own.layers.is_none() {
        return no(b"a Landlock domain with rules");
    }
    // With a copy each, they could not signal or trace each other any more.
    let is_related = |other: Option<Domain>| other.is_some_and(|d| d.root == own.root);
    let mut from = 1u32;
    while let Some(other) = next_process(from) {
        if other.tgid() != t.tgid() && any_thread(&other, is_related)? {
            return no(b"a Landlock domain that is shared with another process");
        }
        from = from.max(other.tgid()).saturating_add(1);
    }
    for d in descriptors(Some(t), MAX_FDS)? {
        if d.file.has_scoped_owner() {
            return no(b"a file whose signals Landlock limits");
        }
        // Its copy would be outside of the domain, and a proxy could not send to the same addresses.
        let kind = d.file.as_socket().map(|s| s.kind());
        if kind.is_some_and(|kind| kind != abi::SOCK_STREAM || d.file.is_from_domain()) {
            return no(b"a socket in a Landlock domain");
        }
    }
    Ok(())
}

/// The caller's record [`Kind::Landlock`](crate::image::Kind); empty if it has no domain.
#[inline(never)]
pub(super) fn record() -> Result<KVVec<u8>> {
    let all = layers()?;
    if all.is_empty() {
        return Ok(KVVec::new());
    }
    let mut body: KVVec<u8> = joined(&[(all.len() as u64).as_bytes(), all[..].as_bytes()])?;
    for d in descriptors(None, MAX_FDS)? {
        let denied = d.file.denied_rights();
        if denied != 0 {
            body.extend_from_slice([u64::from(d.fd), denied].as_bytes(), GFP_KERNEL)?;
        }
    }
    Ok(body)
}

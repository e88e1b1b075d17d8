// SPDX-License-Identifier: GPL-2.0-only

//! Finds out how the mounts of a sandbox were made from those outside.
//!
//! A user can bind a directory only together with the mounts below it. These are *inherited*, and the target's own take their
//! place. Each other mount is made again, or the sandbox stays.

use super::plan::{no, Plan};
use super::table::{facts_of, parse, plain, MAX_MOUNTS};
use super::tmpfs;
use crate::base::bytes::joined;
use crate::capture::refusal::Judged;
use crate::image::SandboxPart;
use crate::procfs::mountinfo::{below, Mount, READ_ONLY};
use crate::sys::fs::file::Held;
use crate::sys::fs::mount_facts::MountFacts;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;

/// Maximum number of mounts that are made again. Each takes a descriptor at the target.
const MAX_MADE: usize = 512;

/// A mount of the sandbox.
struct Traced<'a> {
    mount: &'a Mount<'a>,
    /// The mount outside of which it shows a part, and the path of that part.
    origin: Option<(&'a Mount<'a>, KVec<u8>)>,
    is_inherited: bool,
    is_automount: bool,
    /// The restrictions that the sandbox has added to the bind with which it came.
    added: u64,
    /// Whether no path leads to its mount point.
    is_buried: bool,
    /// Whether a program answers lookups on the way there, which it may never do.
    is_behind_fuse: bool,
}

impl Traced<'_> {
    /// The restrictions that it has neither from its origin, nor from the bind with which it came.
    fn stricter(&self) -> u64 {
        let given = self.origin.as_ref().map_or(0, |o| o.0.restrictions);
        self.mount.restrictions & !given & !self.added
    }
}

fn is_covered(m: &Mount<'_>, all: &[Mount<'_>]) -> bool {
    all.iter()
        .any(|o| o.parent == m.id && o.id != m.id && o.path == m.path)
}

#[inline(never)]
fn trace<'a>(
    m: &'a Mount<'a>,
    parent: Option<&Traced<'a>>,
    inside: &[Mount<'_>],
    outside: &'a [Mount<'a>],
) -> Result<Traced<'a>> {
    let buries =
        |o: &Mount<'_>| o.parent == m.parent && o.id != m.id && below(m.path, o.path).is_some();
    let mut new = Traced {
        mount: m,
        origin: None,
        is_inherited: false,
        is_automount: parent.is_some_and(|p| p.mount.kind == b"autofs"),
        added: 0,
        is_buried: parent.is_some_and(|p| p.is_buried || inside.iter().any(buries)),
        is_behind_fuse: m.kind.starts_with(b"fuse") || parent.is_some_and(|p| p.is_behind_fuse),
    };
    let same = || outside.iter().filter(|o| o.device == m.device);
    if let Some((parent, (above, top))) = parent.and_then(|p| Some((p, p.origin.as_ref()?))) {
        let path: KVec<u8> = joined(&[top, below(m.path, parent.mount.path).ok_or(EINVAL)?])?;
        if let Some(o) =
            same().find(|o| (o.parent, o.root, o.path) == (above.id, m.root, &path[..]))
        {
            (new.origin, new.is_inherited, new.added) = (Some((o, path)), true, parent.added);
            return Ok(new);
        }
    }
    let showing = same()
        .filter(|o| !is_covered(o, outside))
        .filter_map(|o| Some((o, below(m.root, o.root)?)));
    // The same path as inside is the most likely one.
    if let Some((o, rest)) =
        showing.min_by_key(|(o, rest)| (below(m.path, o.path) != Some(*rest), o.root.len()))
    {
        new.origin = Some((o, joined(&[o.path, rest])?));
        new.added = m.restrictions & (!o.restrictions | READ_ONLY);
    }
    Ok(new)
}

/// All mounts, each after those above it.
#[inline(never)]
fn trace_all<'a>(inside: &'a [Mount<'a>], outside: &'a [Mount<'a>]) -> Result<KVVec<Traced<'a>>> {
    let is_root = |m: &&Mount<'_>| m.path.is_empty() && inside.iter().all(|o| o.id != m.parent);
    let mut all = KVVec::new();
    all.push(
        trace(
            inside.iter().find(is_root).ok_or(EINVAL)?,
            None,
            inside,
            outside,
        )?,
        GFP_KERNEL,
    )?;
    for k in 0..inside.len() {
        let id = all.get(k).ok_or(EAGAIN)?.mount.id;
        for m in inside.iter().filter(|m| m.parent == id) {
            all.push(trace(m, all.get(k), inside, outside)?, GFP_KERNEL)?;
        }
    }
    Ok(all)
}

/// A mount that the sandbox lacks, and would inherit at the target. `is_excused` gets it with its parent.
#[inline(never)]
fn missing<'a>(
    all: &[Traced<'_>],
    outside: &[Mount<'a>],
    is_excused: &dyn Fn(&Mount<'_>, &Mount<'_>) -> bool,
) -> Option<&'a [u8]> {
    all.iter().find_map(|one| {
        let (origin, top) = one.origin.as_ref()?;
        let is_lacking = |o: &&Mount<'_>| {
            let is_copy = |t: &Traced<'_>| {
                t.mount.parent == one.mount.id
                    && t.origin.as_ref().is_some_and(|of| of.0.id == o.id)
            };
            o.parent == origin.id
                && below(o.path, top).is_some()
                && !all.iter().any(is_copy)
                && !is_excused(o, origin)
        };
        Some(outside.iter().find(is_lacking)?.path)
    })
}

/// Refuses what somebody with more rights has done before the sandbox was made. What the user makes at the target, he can undo
/// there. So he must be able to undo it here.
#[inline(never)]
fn judge_confinement(
    all: &[Traced<'_>],
    outside: &[Mount<'_>],
    member: &TaskRef,
    creator: Option<&TaskRef>,
) -> Judged<()> {
    let own = MountFacts::all(member.tid(), MAX_MOUNTS)?;
    for one in all {
        let (facts, path) = (facts_of(one.mount, &own).ok_or(EAGAIN)?, one.mount.path);
        let given = one.origin.as_ref().map_or(0, |o| o.0.restrictions);
        if facts.is_fixed() && !one.is_inherited && !path.is_empty() || facts.locked() & !given != 0
        {
            return Err(no(
                b"its mounts differ from those of the machine at ",
                &plain(path)?,
            ));
        }
    }
    let around = MountFacts::all(creator.map_or(1, TaskRef::tid), MAX_MOUNTS)?;
    let born = own.first().ok_or(ESRCH)?.birth;
    // In a younger namespace, all mounts are younger.
    let ages_count = around.first().is_some_and(|oldest| oldest.birth < born);
    let is_excused = |m: &Mount<'_>, parent: &Mount<'_>| {
        let comes_and_goes = parent.kind == b"autofs"
            || below(m.path, b"/run/user").is_some()
            || below(m.path, b"/run/credentials").is_some();
        let may_be_later = ages_count && (creator.is_some() || comes_and_goes);
        // No namespace inherits the file of a mount namespace.
        m.kind == b"nsfs" && m.root.starts_with(b"mnt:")
            || facts_of(m, &around).is_none_or(|f| f.expires() || may_be_later && f.birth > born)
    };
    match missing(all, outside, &is_excused) {
        Some(path) => Err(no(b"it lacks the mount of the machine at ", path)),
        None => Ok(()),
    }
}

/// A sandbox and its surroundings.
struct Sides<'a> {
    member: &'a TaskRef,
    inside: Held,
    outside: Held,
}

impl Sides<'_> {
    fn open(&self, one: &Traced<'_>, path: &[u8]) -> Judged<Held> {
        if one.is_behind_fuse {
            return Err(no(b"a sandbox with FUSE at ", path));
        }
        let top = self.member.acting(|| self.inside.below(path));
        top.map_err(|_| no(b"a sandbox that cannot reach its mount at ", path))
    }

    #[inline(never)]
    fn describe(&self, one: &Traced<'_>, path: &[u8], plan: &mut Plan) -> Judged<()> {
        let m = one.mount;
        let Some((_, source)) = &one.origin else {
            return describe_new(m, &self.open(one, path)?, path, plan);
        };
        if one.is_inherited {
            if one.stricter() != 0 {
                self.open(one, path)?;
            }
            let changes = [one.stricter(), one.added & !m.restrictions];
            if changes != [0; 2] {
                plan.add(SandboxPart::Adjust, &changes, path, &[])?;
            }
            return Ok(());
        }
        if m.kind == b"devpts" && !m.root.is_empty() {
            return Err(no(b"a sandbox that has a terminal mounted at ", path));
        }
        let (top, source) = (self.open(one, path)?, plain(source)?);
        let original = self.member.acting(|| self.outside.below(&source));
        if !original.is_ok_and(|o| o.inode() == top.inode()) {
            return Err(no(b"a sandbox whose mount has no path outside: ", path));
        }
        // What is read-only here may be mounted later at the target, and would arrive writable.
        let is_private = !m.is_slave || one.added & READ_ONLY != 0;
        let [format, number] = top.likeness();
        let numbers = [m.restrictions, one.added, is_private.into(), format, number];
        Ok(plan.add(SandboxPart::Bind, &numbers, path, &[&source])?)
    }
}

fn describe_new(m: &Mount<'_>, top: &Held, path: &[u8], plan: &mut Plan) -> Judged<()> {
    let is_known = m.kind == b"tmpfs" || matches!(m.kind, b"proc" | b"devpts") && m.root.is_empty();
    if !is_known || !top.is_of_sandbox() || !tmpfs::is_directory(top) {
        return Err(no(
            b"a sandbox whose file system cannot be created again: ",
            path,
        ));
    }
    let text = [m.kind, b",source=", m.source, b",", m.options];
    plan.add(SandboxPart::New, &[m.restrictions | m.times], path, &text)?;
    if m.kind == b"tmpfs" {
        tmpfs::describe(top, path, plan)?;
    }
    Ok(())
}

/// Describes the mounts of `member`. `creator` is its nearest ancestor outside, if that moves with it.
#[inline(never)]
pub(crate) fn describe(member: &TaskRef, creator: Option<&TaskRef>, plan: &mut Plan) -> Judged<()> {
    let init = TaskRef::find(1).ok_or(ESRCH)?;
    let around = creator.unwrap_or(&init);
    let texts = (
        Held::table_of(member.tid(), "mountinfo")?,
        Held::table_of(around.tid(), "mountinfo")?,
    );
    let (inside, outside) = (parse(&texts.0)?, parse(&texts.1)?);
    let all = trace_all(&inside, &outside)?;
    if all.iter().filter(|one| !one.is_inherited).count() > MAX_MADE {
        return Err(E2BIG.into());
    }
    let sides = Sides {
        member,
        inside: member.root()?,
        outside: around.root()?,
    };
    judge_confinement(&all, &outside, member, creator)?;
    let automounts = all.iter().filter(|one| one.is_automount && !one.is_buried);
    for (_, path) in automounts.filter_map(|one| one.origin.as_ref()) {
        plan.add(SandboxPart::Automount, &[], &plain(path)?, &[])?;
    }
    for one in &all {
        let (m, path) = (one.mount, plain(one.mount.path)?);
        let is_hidden = one.is_buried || is_covered(m, &inside);
        let is_repeated =
            one.origin.is_none() && inside.iter().any(|o| o.device == m.device && o.id != m.id);
        if m.is_special || is_repeated || is_hidden && (!one.is_inherited || one.stricter() != 0) {
            return Err(no(
                b"a sandbox with a shared, repeated or covered mount at ",
                &path,
            ));
        }
        if !is_hidden {
            sides.describe(one, &path, plan)?;
        }
    }
    Ok(())
}

// SPDX-License-Identifier: GPL-2.0-only

//! A departure to a disk, over a [tape](crate::proto::tape).

use super::forks::{self, Fork};
use super::movers::{stay, Mover, Movers};
use super::outgoing::Leaving;
use super::report::describe_end;
use super::sending::contents;
use crate::adopt::check_image;
use crate::base::events::SMALL_BYTES;
use crate::capture::{Judged, Refusal};
use crate::link::tape::Tape;
use crate::proto::migration::{Contents, CHUNK_BYTES};
use crate::proto::process::Notice;
use crate::proto::tape::Afterwards;
use crate::proto::uapi::{ConnectionEnds, Reason, Writer};
use crate::proto::wire::{self, Kind};
use crate::puppet::Next;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// Stores the family whose image is `written`, and reports the outcome.
#[inline(never)]
pub(super) fn store(m: &Arc<Leaving>, tape: &Tape, written: Judged<(Movers, KVVec<u8>)>) {
    let mut forks = KVVec::new();
    let paused = written.and_then(|(movers, image)| in_pause(m, tape, movers, image, &mut forks));
    m.timing.took(|r, us| r.committed_us = us);
    stay(&m.process, m.here);
    let result = paused.and_then(|()| {
        let poured = forks
            .into_iter()
            .try_for_each(|fork| fork.source.pour_all());
        poured.map_err(|e| match e == ECANCELED {
            true => Refusal::new(Reason::Moving),
            false => e.into(),
        })
    });
    m.end();
    let _ = report(m, tape, result);
}

#[inline(never)]
fn report(m: &Leaving, tape: &Tape, result: Judged<()>) -> Result {
    let mut buffer = KVec::of_zeros(SMALL_BYTES)?;
    let mut w = Writer::new(&mut buffer);
    match result {
        Ok(()) => describe_end(m, 0, &Refusal::new(Reason::None), &mut w)?,
        Err(r) => {
            r.log(m.process.pid);
            describe_end(m, ECANCELED.to_errno().unsigned_abs(), &r, &mut w)?;
        }
    }
    tape.write(Kind::Ended, w.finish())
}

/// Answers the requests of ssid until it says `last`. Then checks that no other process has changed what the image has, unless ssid
/// relies on an earlier check.
#[inline(never)]
fn serve(m: &Leaving, tape: &Tape, movers: &Movers, last: Kind) -> Judged<()> {
    let mut buffer = KVVec::new();
    loop {
        match tape.read(&mut buffer)? {
            (kind, []) if kind == last => return movers.must_be_alone(),
            (kind, _) if kind == last => return Ok(()),
            (Kind::Ready, _) => {
                movers.must_be_alone()?;
                tape.write(Kind::Ready, &[])?;
            }
            (Kind::Working | Kind::Batch, _) => {}
            (Kind::PagesTaken, payload) => {
                let (v, _) = wire::split::<Notice>(payload).map_err(Error::from)?;
                let member = movers.all.iter().find(|one| one.process.pid == v.pid.get());
                if let Some(source) = member.and_then(|one| one.source.as_ref()) {
                    source.compare_with(v.token.get());
                }
            }
            (Kind::ContentsAsk, payload) => {
                let (ask, _) = wire::split::<Contents>(payload).map_err(Error::from)?;
                tape.write(
                    Kind::Contents,
                    &contents(m, &movers.own, ask.number.get(), ask.offset.get())?,
                )?;
            }
            // That is how a dry run ends.
            (Kind::Abort, _) => return Err(Refusal::about(Reason::Unreachable, 0)),
            _ => return Err(EPROTO.into()),
        }
    }
}

/// The target of a move rejects an image while its processes live. A resume would do so when they have ended.
#[inline(never)]
fn must_be_readable(image: &[u8]) -> Judged<()> {
    let why = b"a value that no resume accepts, such as a signal handler outside of user space";
    check_image(image).map_err(|e| match e == EBADMSG {
        true => Refusal::named(Reason::TooLarge, 0, why),
        false => e.into(),
    })
}

/// Names the connections to other machines that the image has.
#[inline(never)]
fn tell_outside(tape: &Tape, movers: &Movers) -> Result {
    const IN_CHUNK: usize = CHUNK_BYTES / size_of::<ConnectionEnds>();
    let all = movers.own.outside()?;
    all.chunks(IN_CHUNK)
        .try_for_each(|some| tape.write(Kind::Connections, some.as_bytes()))
}

/// Writes all but the pages of the members that fork. Afterwards the family goes on, or is killed.
#[inline(never)]
fn in_pause(
    m: &Leaving,
    tape: &Tape,
    mut movers: Movers,
    image: KVVec<u8>,
    forks: &mut KVVec<Fork>,
) -> Judged<()> {
    must_be_readable(&image)?;
    image
        .chunks(CHUNK_BYTES)
        .try_for_each(|part| tape.write(Kind::Image, part))?;
    drop(image);
    tell_outside(tape, &movers)?;
    tape.write(Kind::Ready, &[])?;
    m.timing.took(|r, us| r.sent_us = us);
    serve(m, tape, &movers, Kind::Ready)?;
    m.timing.took(|r, us| r.ready_us = us);
    for one in &mut movers.all {
        let Some(source) = one.source.clone() else {
            continue;
        };
        source.share_with_kin();
        let fork = (m.there.stored == Some(Afterwards::Forks))
            .then(|| forks::fork(&one.leader, &one.snapshot, &source));
        match fork.transpose()?.flatten() {
            Some(fork) => {
                one.source = None;
                forks.push(fork, GFP_KERNEL)?;
            }
            None => source.pour_all()?,
        }
    }
    // A member that is killed takes its memory apart.
    if movers.all.iter().any(Mover::is_gone) {
        return Err(Refusal::new(Reason::Ending));
    }
    if m.there.stored == Some(Afterwards::Ends) {
        tape.write(Kind::PagesEnd, &[])?;
        tape.drop_buffers();
        serve(m, tape, &movers, Kind::Commit)?;
        end(m, &mut movers);
    }
    Ok(())
}

#[inline(never)]
fn end(m: &Leaving, movers: &mut Movers) {
    movers.committed = true;
    let removals = core::mem::take(&mut movers.own).leave();
    if let Some(root) = movers.all.first().filter(|_| !removals.is_empty()) {
        if let Err(e) = forks::in_between(&root.snapshot, |puppet| puppet.calls(removals)) {
            pr_info!(
                "process {}: its System V objects stay: {:?}\n",
                m.process.pid,
                e
            );
        }
    }
    for (k, one) in movers.all.iter().enumerate() {
        one.source.as_ref().inspect(|source| _ = source.cancel());
        // Otherwise its end would mark the robust mutexes that it holds in mapped files.
        for thread in one.snapshot.threads().iter().flat_map(|all| all.iter()) {
            let _ = thread.act_stopped(|_| {
                task::forget_user_memory();
                Ok(Next::Stay)
            });
        }
        task::kill(one.process.pid);
        one.snapshot.forget_threads();
        if k > 0 {
            stay(&one.process, m.here);
        }
    }
}

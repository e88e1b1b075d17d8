// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers the steps in which another node copies the files of a user to this one.

use std::mem::take;
use std::path::PathBuf;

use ssi::proto::id::NodeId;
use ssi::proto::local_files::RUNTIME;
use tokio::time::Instant;
use unum_api::failure::Failure;

use super::change;
use super::journal::Journal;
use super::receive::{Created, LOCAL_FILE, Receiver};
use super::store::Store;
use super::usage::{LazyUsage, Usage};
use super::users::{Arriving, IDLE, UserFiles, places_of};
use super::versions::{INCOMPLETE_NS, now_s};
use crate::base::accounts;
use crate::migration::logins;
use crate::migration::plan::capacity::must_hold_files;
use crate::migration::target::IncomingMigrations;
use crate::process::proc;
use crate::process::programs::is_person;
use crate::sys::FileUser;
use crate::this_node::blocking;
use crate::transport::messages;
use crate::transport::messages::carry::{Carried, Carry, Receipt};
use crate::worker::{Lost, Remote, Worker, ask};

/// A guest from `home` comes, with or without files. What its user makes here from now on goes home with his programs.
pub fn expect_guest(pid: u32, home: NodeId, uid: u32) {
    if !is_person(uid) {
        return;
    }
    let (files, since_s) = (UserFiles::of(uid), now_s());
    tokio::task::spawn_blocking(move || {
        let is_alone =
            !proc::all().any(|other| home.allocates(other) && proc::uids(other).contains(&uid));
        files.with_store(uid, true, |store| {
            store
                .journal
                .arrives(pid, home.get().into(), since_s, is_alone);
        })
    });
}

/// Takes one step on the node `own`.
///
/// # Errors
/// When the user's programs may not come here, or a file cannot be taken.
pub async fn serve(
    own: NodeId,
    incoming: &IncomingMigrations,
    mut step: Carry,
) -> Result<Carried, Failure> {
    let uid = step.fsuid;
    let is_owner = step
        .owner
        .as_ref()
        .is_some_and(|o| o.uids.contains(&uid) && o.gids.contains(&step.fsgid));
    let home = messages::node(step.home).filter(|_| is_person(uid) && is_owner);
    let home =
        home.ok_or_else(|| Failure::declined(LOCAL_FILE, "only the files of persons are copied"))?;
    if step.syncs {
        let synced = blocking(move || places_of(uid).sync()).await?;
        synced.map_err(|e| Failure::declined(LOCAL_FILE, e.to_string()))?;
        return Ok(Carried::default());
    }
    if !step.undoes {
        incoming.may_come(home, &[uid])?;
    }
    let files = UserFiles::of(uid);
    let is_free = |a: &Arriving| {
        a.token == step.token || a.pass.as_ref().is_none_or(|pass| pass.1.elapsed() >= IDLE)
    };
    let arriving = std::sync::Arc::clone(&files.arriving).try_lock_owned();
    let Some(mut arriving) = arriving.ok().filter(|a| is_free(a)) else {
        return Ok(Carried {
            is_busy: true,
            ..Carried::default()
        });
    };
    if arriving.token != step.token {
        // In this order, the worker is killed and nothing waits for it.
        arriving.worker = None;
        (arriving.token, arriving.pass) = (step.token, None);
    }
    let worker = match &arriving.worker {
        Some(worker) => worker.clone(),
        None => {
            let counting = incoming.groups_that_count(home, step.owner.take()).await?;
            Worker::new(FileUser {
                uid,
                gid: step.fsgid,
                groups: accounts::among(take(&mut step.groups), counting.as_deref()),
            })
        }
    };
    let needs_login = !step.is_dry
        && step
            .offers
            .iter()
            .any(|o| o.path.starts_with(RUNTIME.as_bytes()));
    if needs_login {
        arriving.login = Some(logins::keep_all().await);
        logins::keep(uid).await;
    }
    let receipts = blocking(move || take_step(own, &files, &mut arriving, worker, step)).await??;
    Ok(Carried {
        is_busy: false,
        receipts,
    })
}

/// Starts the worker's side of a pass. It has the hashes of the user's files until the pass ends.
fn begin_pass(
    own: NodeId,
    files: &UserFiles,
    arriving: &Arriving,
    worker: &Worker,
    step: &Carry,
) -> Result<Remote<(Receiver, Store)>, Lost> {
    let first = Carry {
        home: step.home,
        is_dry: step.is_dry,
        ..Carry::default()
    };
    let created = match arriving.created.0 == step.token {
        true => arriving.created.1.clone(),
        false => Created::new(),
    };
    let versions = files.with_store(worker.user.uid, false, |store| take(&mut store.versions));
    let about = (own, worker.user.clone(), first, logins::is_possible());
    worker.keep(
        (about, created, versions),
        |((own, user, first, gets_login), created, versions)| {
            let (places, usage) = (
                places_of(user.uid),
                LazyUsage::new(Box::new(|| ask(&None::<PathBuf>))),
            );
            let mut receiver = Receiver::new(own, user, places, usage, &first);
            (receiver.created, receiver.gets_login) = (created, gets_login);
            receiver.announce = |path| drop(ask::<_, Usage>(&Some(path.to_owned())));
            let journal = Journal::default();
            (receiver, Store { journal, versions })
        },
    )
}

/// The worker's side of a step. Also returns the journal, the bytes in memory that the pass needs if they have grown, and what the
/// step has created.
fn receive(
    (receiver, store): &mut (Receiver, Store),
    (step, journal, has_login): (Carry, Journal, bool),
) -> (Result<Vec<Receipt>, Failure>, Journal, Option<u64>, Created) {
    if has_login && !step.offers.is_empty() {
        receiver.places = places_of(receiver.places.uid);
    }
    store.journal = journal;
    let before = receiver.memory_bytes;
    if step.undoes {
        receiver.undo(store);
    }
    let done = receiver.step(store, &step);
    let grown = Some(receiver.memory_bytes).filter(|bytes| *bytes > before);
    let offered = Vec::from_iter(step.offers.iter().map(|offer| proc::path(&offer.path)));
    let levels = offered.iter().flat_map(|path| path.ancestors());
    let created = levels.filter_map(|path| Some((path.to_owned(), *receiver.created.get(path)?)));
    (done, take(&mut store.journal), grown, created.collect())
}

/// A worker was lost while it wrote this file. Unmarked, the torn copy would count as other work of its user, and keep the whole one out.
fn mark_incomplete(worker: &Worker, path: PathBuf) {
    drop(
        worker
            .renewed()
            .call((worker.user.uid, path), |(uid, path)| {
                change::set_modified(&places_of(uid).find(&path)?, INCOMPLETE_NS)
            }),
    );
}

fn take_step(
    own: NodeId,
    files: &UserFiles,
    arriving: &mut Arriving,
    worker: Worker,
    step: Carry,
) -> Result<Vec<Receipt>, Failure> {
    let (uid, token, is_dry, undoes) = (worker.user.uid, step.token, step.is_dry, step.undoes);
    let is_last = step.ends || undoes;
    let has_files = arriving.pass.is_some();
    arriving.worker = None;
    let pass = match arriving.pass.take() {
        Some((pass, _)) => pass,
        None => begin_pass(own, files, arriving, &worker, &step)?,
    };
    if !is_dry && (arriving.created.0 != token || undoes) {
        arriving.created = (token, Created::new());
    }
    let (mut done, grown) = files.with_store(uid, is_last && !is_dry, |store| {
        let offered = step.offers.iter().map(|offer| &offer.path);
        let paths = offered.chain(step.chunks.iter().map(|chunk| &chunk.path));
        let journal = match undoes {
            true => store.journal.clone(),
            false => store.journal.excerpt(paths.map(|path| proc::path(path))),
        };
        let arguments = (step, journal, arriving.login.is_some());
        let mut written = None;
        let answer = |path: Option<PathBuf>| match path {
            Some(path) => {
                written = Some(path);
                Usage::default()
            }
            None => Usage::of_user(uid, &[]),
        };
        let received = pass.converse(arguments, receive, answer);
        let (done, journal, grown, created) = received.inspect_err(|_| {
            written
                .into_iter()
                .for_each(|path| mark_incomplete(&worker, path));
        })?;
        arriving
            .created
            .1
            .extend(created.into_iter().filter(|_| !is_dry));
        match undoes {
            true => store.journal = journal,
            false => store.journal.merge(journal),
        }
        Ok::<_, Lost>((done, grown))
    })?;
    if let Some(bytes) = grown.filter(|_| done.is_ok()) {
        done = must_hold_files(own, uid, bytes).and(done);
    }
    if done.is_ok() && !is_last {
        (arriving.pass, arriving.worker) = (Some((pass, Instant::now())), Some(worker));
        return done;
    }
    let versions = pass.call((), |(_, store), ()| take(&mut store.versions))?;
    files.with_store(uid, false, |store| store.versions = versions);
    if is_last && !is_dry {
        if std::mem::replace(&mut arriving.packed, token) == token || undoes {
            arriving.login = None;
        } else if has_files {
            arriving.worker = Some(worker);
        }
    }
    done
}

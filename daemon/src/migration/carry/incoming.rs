// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers the steps in which another node copies the files of a user to this one.

use std::mem::take;

use ssi::proto::id::NodeId;
use ssi::proto::local_files::RUNTIME;
use tokio::time::Instant;
use unum_api::failure::Failure;

use super::receive::{LOCAL_FILE, Receiver};
use super::usage::Usage;
use super::users::{Arriving, IDLE, UserFiles, places_of};
use super::versions::now_s;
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

/// A guest from `home` comes, with or without files. What its user makes here from now on goes home with his programs.
pub fn expect_guest(pid: u32, home: NodeId, uid: u32, gid: u32) {
    if !is_person(uid) {
        return;
    }
    let (files, since_s, groups) = (UserFiles::of(uid), now_s(), Vec::new());
    let user = FileUser { uid, gid, groups };
    tokio::task::spawn_blocking(move || {
        let is_alone =
            !proc::all().any(|other| home.allocates(other) && proc::uids(other).contains(&uid));
        files.with_store(&user, true, |store| {
            store
                .journal
                .arrives(pid, home.get().into(), since_s, is_alone);
            Ok(())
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
        a.token == step.token || a.pass.as_ref().is_none_or(|pass| pass.2.elapsed() >= IDLE)
    };
    let arriving = std::sync::Arc::clone(&files.arriving).try_lock_owned();
    let Some(mut arriving) = arriving.ok().filter(|a| is_free(a)) else {
        return Ok(Carried {
            is_busy: true,
            ..Carried::default()
        });
    };
    if arriving.token != step.token {
        (arriving.token, arriving.pass) = (step.token, None);
    }
    let user = match &arriving.pass {
        Some(pass) => pass.1.clone(),
        None => {
            let counting = incoming.groups_that_count(home, step.owner.take()).await?;
            FileUser {
                uid,
                gid: step.fsgid,
                groups: accounts::among(take(&mut step.groups), counting.as_deref()),
            }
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
    let receipts = blocking(move || take_step(own, &files, &mut arriving, user, &step)).await??;
    Ok(Carried {
        is_busy: false,
        receipts,
    })
}

fn take_step(
    own: NodeId,
    files: &UserFiles,
    arriving: &mut Arriving,
    user: FileUser,
    step: &Carry,
) -> Result<Vec<Receipt>, Failure> {
    let mut receiver = match arriving.pass.take() {
        Some((mut receiver, ..)) => {
            if arriving.login.is_some() && !step.offers.is_empty() {
                receiver.places = places_of(user.uid);
            }
            receiver
        }
        None => Receiver::new(
            own,
            user.clone(),
            places_of(user.uid),
            Usage::of_user_later(user.uid),
            step,
        ),
    };
    if arriving.created.0 == step.token {
        receiver.created = take(&mut arriving.created.1);
    }
    let is_last = step.ends || step.undoes;
    let before = receiver.memory_bytes;
    let mut done = files.with_store(&user, is_last && !step.is_dry, |store| {
        if step.undoes {
            receiver.undo(store);
        }
        receiver.step(store, step)
    });
    if done.is_ok() && receiver.memory_bytes > before {
        done = must_hold_files(own, user.uid, receiver.memory_bytes).and(done);
    }
    if !step.is_dry {
        arriving.created = (step.token, take(&mut receiver.created));
    }
    if is_last
        && !step.is_dry
        && (std::mem::replace(&mut arriving.packed, step.token) == step.token || step.undoes)
    {
        arriving.login = None;
    }
    if done.is_ok() && !is_last {
        arriving.pass = Some((receiver, user, Instant::now()));
    }
    done
}

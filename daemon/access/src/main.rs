// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers one question of `unum_api::access::engine`.
#![forbid(unsafe_code)]

use std::io;

use rustix::process::{
    DumpableBehavior, Gid, Resource, Rlimit, Uid, getrlimit, getuid, set_dumpable_behavior,
    setrlimit,
};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use unum_api::access::engine::Question;

const NOBODY: u32 = 65534;
const MAX_BYTES: u64 = 256 << 20;

fn main() -> io::Result<()> {
    let question = serde_json::from_reader(io::stdin().lock())?;
    // Rules are the administrator's, and may be applied to thousands of names.
    let seconds = if matches!(question, Question::Rules(..)) {
        25
    } else {
        5
    };
    for (resource, most) in [(Resource::Cpu, seconds), (Resource::As, MAX_BYTES)] {
        let most = Some(
            getrlimit(resource)
                .maximum
                .map_or(most, |given| given.min(most)),
        );
        setrlimit(
            resource,
            Rlimit {
                current: most,
                maximum: most,
            },
        )?;
    }
    if getuid().is_root() {
        let (uid, gid) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
        set_thread_groups(&[])?;
        set_thread_res_gid(gid, gid, gid)?;
        set_thread_res_uid(uid, uid, uid)?;
    }
    // A core would have the token.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    Ok(serde_json::to_writer(
        io::stdout().lock(),
        &ssi_access::answer(question),
    )?)
}

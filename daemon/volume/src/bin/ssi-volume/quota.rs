// SPDX-License-Identifier: MIT OR Apache-2.0

//! The disk quotas of the file system that a server exports.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use nix::sys::quota::{Dqblk, QuotaType, QuotaValidFlags, quotactl_get, quotactl_set};
use unum_api::account::is_person;
use unum_volume::{Limits, Owners, Quota};

use crate::machine::output;
use crate::mount::device_name;

/// The unit of the limits of blocks.
const BLOCK_BYTES: u64 = 1024;
/// A report has room for so many users. They are those who use most.
const MAX_LISTED: usize = 400;
const OFF: &str = "its file system has no quotas: for two copies, `ssictl volume stop`, `fsck --repair` and `start` add them";

fn device(path: &Path) -> Result<PathBuf> {
    Ok(Path::new("/dev").join(device_name(path).context("it is on no block device")?))
}

fn set(kind: QuotaType, device: &Path, id: u32, limits: &Dqblk) -> nix::Result<()> {
    let fields = QuotaValidFlags::QIF_LIMITS;
    quotactl_set(kind, device, id.cast_signed(), limits, fields)
}

/// The limits of those owners who have one in the file system of `path`.
pub fn limited(path: &Path, owners: &Owners) -> Vec<(QuotaType, u32, Dqblk)> {
    let Ok(device) = device(path) else {
        return Vec::new();
    };
    let users = owners.users.iter().map(|id| (QuotaType::USRQUOTA, *id));
    let groups = owners.groups.iter().map(|id| (QuotaType::GRPQUOTA, *id));
    let found = users.chain(groups).filter_map(|(kind, id)| {
        let quota = quotactl_get(kind, &device, id.cast_signed()).ok()?;
        let limits = [
            quota.blocks_hard_limit(),
            quota.blocks_soft_limit(),
            quota.inodes_hard_limit(),
            quota.inodes_soft_limit(),
        ];
        let is_limited = limits.into_iter().flatten().any(|limit| limit > 0);
        is_limited.then_some((kind, id, quota))
    });
    found.collect()
}

/// The names and IDs in a database of getent(1).
fn accounts(words: &[&str]) -> Result<Vec<(String, u32)>> {
    let text = output("60", &[&["getent", "--"], words].concat())?;
    let account = |line: &str| {
        let mut fields = line.split(':');
        Some((fields.next()?.to_owned(), fields.nth(1)?.parse().ok()?))
    };
    Ok(text.lines().filter_map(account).collect())
}

/// Copies the limits of these owners, and of the accounts that have no files yet. Returns how many there are.
pub fn copy(from: &Path, to: &Path, owners: &Owners) -> Result<usize> {
    let mut owners = owners.clone();
    let ids = |database| accounts(&[database]).into_iter().flatten().map(|one| one.1);
    owners.users.extend(ids("passwd"));
    owners.groups.extend(ids("group"));
    let all = limited(from, &owners);
    for (kind, id, limits) in &all {
        set(*kind, &device(to)?, *id, limits).context("they are off in the new place")?;
    }
    Ok(all.len())
}

/// Changes the limits of a user in the file system of `path`. Returns the quota of that user, or those of all people.
pub fn tell(path: &Path, user: Option<&str>, limits: Limits) -> Result<Vec<Quota>> {
    ensure!(
        user.is_some() || limits == Limits::default(),
        "a limit needs a user"
    );
    let (device, kind) = (device(path)?, QuotaType::USRQUOTA);
    let users = accounts(&Vec::from_iter(["passwd"].into_iter().chain(user)));
    let mut users = users.ok().context("it has no such user")?;
    users.retain(|one| user.is_some() || is_person(one.1));
    users.sort();
    users.dedup();
    let mut all = Vec::new();
    for (user, uid) in users {
        let mut quota = quotactl_get(kind, &device, uid.cast_signed())
            .ok()
            .context(OFF)?;
        if let Some(bytes) = limits.bytes {
            quota.set_blocks_hard_limit(bytes.div_ceil(BLOCK_BYTES));
            quota.set_blocks_soft_limit(0);
        }
        if let Some(files) = limits.files {
            quota.set_inodes_hard_limit(files);
            quota.set_inodes_soft_limit(0);
        }
        if limits != Limits::default() {
            set(kind, &device, uid, &quota).context("the kernel refuses that limit")?;
            rustix::fs::syncfs(std::fs::File::open(path)?)?;
        }
        let pair = |used: Option<u64>, most: Option<u64>| (used.unwrap_or(0), most.unwrap_or(0));
        let most = quota.blocks_hard_limit();
        all.push(Quota {
            user,
            bytes: pair(
                quota.occupied_space(),
                most.map(|n| n.saturating_mul(BLOCK_BYTES)),
            ),
            files: pair(quota.allocated_inodes(), quota.inodes_hard_limit()),
        });
    }
    all.sort_by_key(|quota| std::cmp::Reverse(quota.bytes.0));
    all.truncate(MAX_LISTED);
    Ok(all)
}

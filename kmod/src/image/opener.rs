// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! With whose rights a file is opened again.

use super::Creds;
use crate::formats::aligned;

/// `nogroup`, which takes the place of a group that must not count.
pub const NO_GROUP: u32 = 65_534;

aligned! {
    /// Body of [`super::Kind::OpenedBy`]. The supplementary groups follow, `u32` each.
    #[derive(Default)]
    pub struct OpenedBy {
        /// The number of the [`super::OwnFile`].
        pub number: u32,
        /// The `fsuid` with which it was opened.
        pub uid: u32,
        /// The `fsgid`.
        pub gid: u32,
        /// The user to whom the file must belong, or [`OpenedBy::ANY_OWNER`].
        pub owner: u32,
        /// The effective capabilities.
        pub capabilities: u64,
        /// 1 if ssid has checked these rights for the restart of a stored image. No member needs to have them then.
        pub is_checked: u64,
    }
}

impl OpenedBy {
    /// In [`OpenedBy::owner`].
    pub const ANY_OWNER: u32 = u32::MAX;

    /// The record for a file that was opened with `creds`.
    pub fn new(number: u32, creds: &Creds) -> Self {
        Self {
            number,
            uid: creds.fsuid,
            gid: creds.fsgid,
            owner: Self::ANY_OWNER,
            capabilities: creds.cap_effective,
            is_checked: 0,
        }
    }

    /// Whether the opener was the user `uid`, without any privilege.
    pub fn is_only(&self, uid: u32) -> bool {
        self.uid == uid && uid != 0 && self.capabilities == 0
    }

    /// The credentials with which the file is opened again.
    pub fn creds(&self) -> Creds {
        Creds {
            cap_permitted: self.capabilities,
            cap_effective: self.capabilities,
            ..Creds::of_user(self.uid, self.gid)
        }
    }
}

impl Creds {
    /// Those of a user without privileges.
    pub fn of_user(uid: u32, gid: u32) -> Self {
        Self {
            uid,
            euid: uid,
            suid: uid,
            fsuid: uid,
            gid,
            egid: gid,
            sgid: gid,
            fsgid: gid,
            ..Self::default()
        }
    }

    /// Whether a set-ID program or a capability gives the process rights that its user lacks. That user has still chosen its
    /// directory and the files that it has inherited.
    pub fn are_raised(&self) -> bool {
        self.uid != 0
            && (self.fsuid != self.uid || self.fsgid != self.gid || self.cap_effective != 0)
    }

    /// The rights of that user. sudo makes the group of root its real group.
    pub fn lowered(&self) -> Self {
        Self::of_user(self.uid, if self.gid == 0 { NO_GROUP } else { self.gid })
    }
}

// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! What the kernel has counted for a process, apart from its [`Usage`], and what is left of one that has ended.

use super::Usage;
use crate::formats::aligned;

aligned! {
    /// struct ssi_counts of the C side.
    #[derive(Default)]
    pub struct Counts {
        /// What the children have used for which it has waited.
        pub children: Usage,
        /// The numbers of `/proc/PID/io`.
        pub io: [u64; 7],
    }

    /// Body of [`super::Kind::History`].
    #[derive(Default)]
    pub struct History {
        /// What was counted so far.
        pub counts: Counts,
        /// The number of CPUs of the source. A thread that may run on all of them has no [`super::Kind::Affinity`].
        pub cpus: u64,
    }

    /// Body of [`super::Kind::Zombie`]: struct ssi_zombie of the C side.
    #[derive(Default)]
    pub struct Zombie {
        /// Its PID.
        pub pid: u64,
        /// Its name.
        pub comm: [u8; 16],
        /// What it has used itself.
        pub usage: Usage,
        /// What else its parent gets when it waits.
        pub counts: Counts,
        /// Its real, effective and saved user IDs.
        pub uids: [u32; 3],
        /// The same group IDs.
        pub gids: [u32; 3],
    }
}
const _: () = assert!(size_of::<Counts>() == 136 && size_of::<Zombie>() == 264);

// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Memory policies: the NUMA nodes from which a thread or a mapping gets its pages.

use crate::formats::aligned;

/// Maximum number of policies of a process.
pub const MAX_POLICIES: usize = 16_384;

aligned! {
    /// Body of [`super::Kind::Policy`].
    #[derive(Default)]
    pub struct Policy {
        /// The first address of the mapping.
        pub start: u64,
        /// Its end.
        pub end: u64,
        /// The thread, or 0 for a mapping.
        pub tid: u64,
        /// The mode and its flags, as for set_mempolicy(2).
        pub mode: u32,
        /// As for set_mempolicy_home_node(2), or -1.
        pub home_node: i32,
        /// One bit for each NUMA node.
        pub nodes: [u64; 16],
    }
}
const _: () = assert!(size_of::<Policy>() == 160);

// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! A user namespace that maps only the IDs of its creator, and the namespaces that it owns.

use crate::formats::aligned;

aligned! {
    /// Those of one process.
    #[derive(Default)]
    pub struct Namespaces {
        /// Identify its user, UTS and IPC namespace at the source. 0 stands for that of the machine.
        pub keys: [u32; 3],
        /// Its user ID inside.
        pub uid: u32,
        /// Its group ID inside.
        pub gid: u32,
        /// Its secure bits.
        pub securebits: u32,
        /// Its capabilities inside: inheritable, permitted, effective, bounding and ambient.
        pub capabilities: [u64; 5],
        /// The creator's limits for processes, message queues, signals and locked memory.
        pub limits: [u64; 4],
        /// The host name in its own UTS namespace, padded with zeros.
        pub host: [u64; 8],
        /// The domain name there.
        pub domain: [u64; 8],
    }
}

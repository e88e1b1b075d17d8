// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! A mapping in an image: a range of memory, and how the target creates it again.

use crate::formats::{aligned, numbered};

numbered! {
    /// How the target creates a mapping.
    pub enum Way: u32 {
        /// Anonymous memory that was never touched.
        Fresh = 0,
        /// Anonymous memory; the pages follow after the process.
        Paged = 1,
        /// Anonymous memory; the pages are in the image.
        Eager = 2,
        /// A file that the target also has, or gets a copy of. Any private pages are in the image.
        File = 3,
        /// Such a file; the private pages follow after the process.
        FilePaged = 4,
        /// The vdso or its data, which the kernel maps itself: the target maps its own at this address.
        Kernel = 5,
    }
}

aligned! {
    /// Body of [`super::Kind::Mapping`] before the path.
    #[derive(Default)]
    pub struct Mapping {
        /// First address.
        pub start: u64,
        /// End address, exclusive.
        pub end: u64,
        /// Offset in the file, bytes.
        pub offset: u64,
        /// A [`Way`].
        pub way: u32,
        /// `PROT_` bits.
        pub prot: u32,
        /// Bits of [`Mapping::SHARED`] and so on.
        pub flags: u32,
        /// Which [`Way::Kernel`] mapping this is: 1 for the vdso, 2 for its data. For shared memory or a copy, the number of the
        /// [`OwnFile`](super::OwnFile); 0 if no other process shares it.
        pub special: u32,
    }
}
const _: () = assert!(size_of::<Mapping>() == 40);

impl Mapping {
    /// In [`Mapping::flags`]: shared.
    pub const SHARED: u32 = 1;
    /// In [`Mapping::flags`]: grows down.
    pub const GROWSDOWN: u32 = 2;
    /// In [`Mapping::flags`]: not counted against overcommit.
    pub const NORESERVE: u32 = 4;
    /// In [`Mapping::flags`]: `MAP_DROPPABLE`. The kernel may discard the contents at any time, and a migration does.
    pub const DROPPABLE: u32 = 8;
    /// In [`Mapping::flags`]: a child process finds zeros there.
    pub const WIPEONFORK: u32 = 16;
    /// In [`Mapping::flags`]: a child process does not inherit it.
    pub const DONTFORK: u32 = 32;
    /// In [`Mapping::flags`]: left out of core dumps.
    pub const DONTDUMP: u32 = 64;
    /// In [`Mapping::flags`]: kept in memory by mlock(2).
    pub const LOCKED: u32 = 128;
    /// In [`Mapping::flags`]: guard pages, where each access is an error.
    pub const GUARD: u32 = 256;
    /// In [`Mapping::flags`]: read from start to end.
    pub const SEQUENTIAL: u32 = 512;
    /// In [`Mapping::flags`]: read in no order.
    pub const RANDOM: u32 = 1024;
    /// In [`Mapping::flags`]: better in huge pages.
    pub const HUGE: u32 = 2048;
    /// In [`Mapping::flags`]: never in huge pages.
    pub const NOT_HUGE: u32 = 4096;
    /// In [`Mapping::flags`]: equal pages may be merged.
    pub const MERGEABLE: u32 = 8192;
    /// In [`Mapping::flags`]: locked without `MLOCK_ONFAULT`.
    pub const POPULATED: u32 = 16_384;
    /// In [`Mapping::flags`]: counted against overcommit, although it is no longer writable.
    pub const ACCOUNTED: u32 = 32_768;
    /// In [`Mapping::flags`]: it cannot be made executable.
    pub const NEVER_EXEC: u32 = 65_536;
    /// In [`Mapping::flags`]: shared, through a descriptor for reading only. The file of its number may be open for writing.
    pub const VIEW: u32 = 131_072;
    /// In [`Mapping::flags`]: other members may share the pages that follow, since a fork.
    pub const FORKED: u32 = 262_144;

    /// Flags that are set with madvise(2), each with its advice value.
    pub const ADVICE: [(u32, u64); 4] = [
        (Self::WIPEONFORK, 18),
        (Self::DONTFORK, 10),
        (Self::DONTDUMP, 16),
        (Self::GUARD, 102),
    ];

    /// The same for flags that only say what is fast. A kernel may be built without some of them.
    pub const HINTS: [(u32, u64); 5] = [
        (Self::SEQUENTIAL, 2),
        (Self::RANDOM, 1),
        (Self::HUGE, 14),
        (Self::NOT_HUGE, 15),
        (Self::MERGEABLE, 12),
    ];

    /// Whether it is locked only after it has got its advice: locked memory takes no guard pages.
    pub fn is_locked_last(&self) -> bool {
        self.flags & Self::LOCKED != 0 && self.flags & Self::GUARD != 0
    }

    /// The value of [`Mapping::special`] for the vdso; its data areas have 2.
    pub const VDSO: u32 = 1;

    /// Its size, which is above 0 if it is [sound](Self::is_sound).
    pub fn bytes(&self) -> u64 {
        self.end.saturating_sub(self.start)
    }

    /// How many of its bytes count against the limit of locked memory.
    pub fn locked_bytes(&self) -> u64 {
        match self.flags & Self::LOCKED {
            0 => 0,
            _ => self.bytes(),
        }
    }

    /// Whether the pages are sent after the process, and not in the image.
    pub fn is_paged(&self) -> bool {
        matches!(Way::from_u32(self.way), Some(Way::Paged | Way::FilePaged))
    }

    /// Whether this describes a range that user space can map, below `task_size`.
    pub fn is_sound(&self, task_size: u64) -> bool {
        self.start < self.end
            && self.end <= task_size
            && (self.start | self.end | self.offset) & 0xfff == 0
            && Way::from_u32(self.way).is_some()
            && self.offset.checked_add(self.bytes()).is_some()
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Which processes of this machine have a file open for writing.

use std::cell::OnceCell;
use std::collections::HashMap;

use super::{proc, ties};

/// The path and the inode number of a file.
type Name = (Vec<u8>, u64);

/// Reads the descriptors of all processes when it is first asked, which blocks. Touches none of their files.
#[derive(Debug, Default)]
pub struct Writers(OnceCell<HashMap<Name, Vec<u32>>>);

/// The files with paths that a process has open for writing.
pub fn written_by(pid: u32) -> Vec<ties::Open> {
    let mut all = ties::files_here(pid);
    all.retain(|open| {
        open.flags & libc::O_ACCMODE != libc::O_RDONLY && open.name.starts_with(b"/")
    });
    all
}

impl Writers {
    /// The processes that write to the file with this path and inode number.
    pub fn of(&self, path: &[u8], ino: u64) -> &[u32] {
        let all = self.0.get_or_init(|| {
            let mut all = HashMap::<_, Vec<_>>::new();
            for pid in proc::all() {
                for open in written_by(pid) {
                    all.entry((open.name, open.ino)).or_default().push(pid);
                }
            }
            all
        });
        all.get(&(path.to_vec(), ino)).map_or(&[], Vec::as_slice)
    }
}

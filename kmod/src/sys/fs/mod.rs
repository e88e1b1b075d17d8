// SPDX-License-Identifier: GPL-2.0-only

//! Open files, terminals and file systems.

pub mod attributes;
mod copy;
mod deleted;
pub mod directory;
pub mod file;
pub mod file_lock;
pub mod inode;
pub mod inotify;
mod look;
pub mod mount_facts;
mod nameless;
pub mod nfs;
pub mod nfs_append;
mod nfs_deleted;
pub mod own;
pub mod pidfd;
pub(super) mod pseudo;
pub mod queue;
pub mod ring;
pub mod sandbox;
pub mod segment;
pub mod shared_name;
pub mod stat;
pub mod terminal;

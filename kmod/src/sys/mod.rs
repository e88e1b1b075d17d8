// SPDX-License-Identifier: GPL-2.0-only

//! Safe wrappers of the kernel's C interfaces. Only this part of the module uses `unsafe`, the kernel's bindings and
//! the functions of the shim.

pub mod alarm;
pub mod alias;
pub mod attributes;
mod c;
pub mod caller;
pub mod calls;
mod charge;
pub mod conversion;
mod copy;
pub mod directory;
mod entry;
pub mod errno;
pub mod facts;
pub mod family;
pub mod file;
pub mod file_lock;
pub mod filling;
pub mod genl;
pub mod groups;
pub mod handlers;
pub mod inotify;
pub mod ipc;
pub mod keys;
pub mod later;
pub mod listener;
pub mod lock;
pub mod mm;
pub mod net;
pub mod network;
pub mod nfs;
pub mod nr;
pub mod own;
pub mod pids;
mod policy;
pub mod prelude;
pub mod remote;
pub mod running;
pub mod segment;
pub mod shared_name;
pub mod single;
pub mod slot;
pub mod socket;
pub mod table;
pub mod tables;
pub mod task;
pub mod terminal;
pub mod trace;
pub mod transfer;
pub mod view;
pub mod vm_flags;
pub mod wait;
pub mod work;
mod zeros;

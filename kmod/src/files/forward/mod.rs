// SPDX-License-Identifier: GPL-2.0-only

//! Forwarded files: a process uses them on one node, and they are open on another node, their home.
//!
//! The guest's side is [`guest`], which sends its requests with [`request`]; [`calls`] has the system calls that become
//! requests, and [`polls`] those requests whose callers did not wait. The home's side is [`home`], which has the requests
//! carried out: [`pool`] has threads, [`entry`] the files, [`op`] the operations on them, [`answer`] their answers, and [`deputy`]
//! chooses who carries out each operation. [`socket`] has what only sockets need, on both sides, with [`ahead`] for streams and
//! [`quick`] for short messages. [`watch`] has what only inotify needs, [`lease`] leases, [`lock`], [`lockers`] and [`claim`] locks,
//! [`pipe_size`] the capacity of pipes, [`ranges`] the calls that need the position or the size of a file,
//! [`ioctl`] and [`typed`] terminals, [`fcntl`] flags and seals, [`owner`] and [`far_owners`] the owner of a file, [`splice`] the calls that need a pipe,
//! [`attributes`] modes and times, [`property`] extended attributes, [`survey`] polls of many files, and [`sigio`] the signals of `O_ASYNC`.
//! [`leftovers`] delays a close that comes right after a move. [`append`] forwards only the appends of a file that is open here.

mod ahead;
mod answer;
pub mod append;
mod attributes;
mod caller;
mod calls;
pub mod claim;
pub mod deputy;
pub mod entry;
pub mod far_owners;
mod fcntl;
pub mod guest;
pub mod home;
mod ioctl;
mod jobs;
mod lease;
pub mod leftovers;
pub mod lock;
pub mod lockers;
pub mod op;
pub mod owner;
mod pipe_size;
mod polls;
pub mod pool;
mod property;
mod quick;
mod ranges;
pub mod request;
mod sigio;
pub mod socket;
pub mod splice;
pub mod survey;
pub mod typed;
pub mod watch;

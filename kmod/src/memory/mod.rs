// SPDX-License-Identifier: GPL-2.0-only

//! Memory that arrives after its process: [`pager`] receives it, and [`source`] writes it to a [`sink`]. Large files in memory
//! arrive in the same way: [`shared`]. Faults ask for missing pages in [`anonymous`], [`hooks`] and [`filling`].

pub mod anonymous;
pub mod filling;
mod hooks;
pub mod lull;
pub mod needs;
pub mod origin;
pub mod pager;
pub mod private;
mod reservation;
pub mod shared;
pub mod sink;
pub mod source;
mod spans;

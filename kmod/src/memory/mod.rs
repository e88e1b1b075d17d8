// SPDX-License-Identifier: GPL-2.0-only

//! Memory that arrives after its process: [`pager`] receives it, and [`source`] writes it to a [`sink`].

pub mod lull;
pub mod pager;
pub mod sink;
pub mod source;

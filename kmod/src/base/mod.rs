// SPDX-License-Identifier: GPL-2.0-only

//! Parts that all subjects use: parameters, counters, events for ssid, and small types.

pub mod bytes;
pub mod clock;
pub mod count;
pub mod events;
pub mod index;
pub mod line;
pub mod mailbox;
pub mod params;
pub mod stat;
pub mod timing;

// SPDX-License-Identifier: GPL-2.0-only

//! Locks, waits, alarms, threads and shared tables.

pub mod alarm;
pub mod lock;
pub mod rwsem;
pub mod single;
pub mod slot;
pub mod table;
pub mod turn;
pub mod wait;
pub mod work;

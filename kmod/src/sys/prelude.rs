// SPDX-License-Identifier: GPL-2.0-only

//! The kernel's prelude, names that older kernels lack there, [`KVVec`], [`Length`] and [`Zeros`]. A name listed here hides the kernel's own.

pub use crate::sys::errno::{
    EADDRNOTAVAIL, EBADMSG, ECANCELED, ECONNABORTED, ECONNRESET, EINPROGRESS, ENAMETOOLONG,
    ENOBUFS, ENODATA, ENOLCK, ENOTCONN, ENOTEMPTY, EOPNOTSUPP, EPROTO, EPROTONOSUPPORT, EPROTOTYPE,
    ESHUTDOWN, ESTALE, ETIMEDOUT, EUSERS,
};
pub use crate::sys::numbers::Length;
pub use crate::sys::spare::KVVec;
pub use crate::sys::zeros::Zeros;
pub use kernel::prelude::*;

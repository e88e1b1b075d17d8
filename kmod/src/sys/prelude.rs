// SPDX-License-Identifier: GPL-2.0-only

//! The kernel's prelude, and names that older kernels lack there. A name listed here hides the kernel's own.

pub use crate::sys::errno::{
    EADDRNOTAVAIL, EBADMSG, ECANCELED, ECONNABORTED, ECONNRESET, EINPROGRESS, ENAMETOOLONG,
    ENOBUFS, ENODATA, ENOLCK, ENOTCONN, ENOTEMPTY, EOPNOTSUPP, EPROTO, EPROTONOSUPPORT, EPROTOTYPE,
    ESHUTDOWN, ESTALE, ETIMEDOUT, EUSERS,
};
pub use kernel::prelude::*;

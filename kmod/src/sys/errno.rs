// SPDX-License-Identifier: GPL-2.0-only

//! Errors that the kernel crate has no names for before Linux 7.3.

use core::mem::transmute;
use core::num::NonZeroI32;
use kernel::bindings;
use kernel::error::Error;

const fn error(errno: u32) -> Error {
    assert!(0 < errno && errno < bindings::MAX_ERRNO);
    match NonZeroI32::new((errno as i32).saturating_neg()) {
        // SAFETY: An `Error` holds a negative error number and nothing else.
        Some(n) => unsafe { transmute::<NonZeroI32, Error>(n) },
        None => panic!(),
    }
}

macro_rules! errors {
    ($($name:ident)*) => {
        $(
            #[allow(missing_docs)]
            pub const $name: Error = error(bindings::$name);
        )*
    };
}

errors! {
    EADDRINUSE EADDRNOTAVAIL EALREADY EDQUOT EHOSTUNREACH ENETUNREACH ENOTSOCK
    EBADMSG ECANCELED ECONNABORTED ECONNRESET EINPROGRESS ENAMETOOLONG ENOBUFS ENODATA ENOLCK ENOTCONN ENOTEMPTY EOPNOTSUPP EPROTO EPROTONOSUPPORT ENOSYS EIDRM
    EPROTOTYPE ESHUTDOWN ESTALE ETIMEDOUT EUSERS EXFULL
}

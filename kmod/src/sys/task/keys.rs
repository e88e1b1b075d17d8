// SPDX-License-Identifier: GPL-2.0-only

//! The keyrings of a thread, of its process and of its session.

use crate::sys::c;
use crate::sys::task::TaskRef;

/// Number of keys of each keyring that are looked at.
const MAX_KEYS: usize = 16;
/// The keyrings that credentials have.
const KEYRINGS: u32 = 3;

/// Whether the name of a valid key in these keyrings is `wanted`, or one of them has more than [`MAX_KEYS`]. Long names are cut.
pub fn any_key(t: &TaskRef, wanted: impl Fn(&[u8]) -> bool) -> bool {
    let is_wanted = |serial: &i32| {
        let mut name = [0; 32];
        // SAFETY: Any number is fine, and the buffer has that many bytes.
        let n = unsafe { c::ssi_key_name(*serial, name.as_mut_ptr(), name.len()) };
        n != 0 && name.get(..n).is_some_and(&wanted)
    };
    (0..KEYRINGS).any(|which| {
        let mut all = [0; MAX_KEYS];
        // SAFETY: The task is referenced, and there is room for as many.
        let n = unsafe { c::ssi_keyring_list(t.as_ptr(), which, all.as_mut_ptr(), MAX_KEYS) };
        all.get(..n).is_none_or(|all| all.iter().any(is_wanted))
    })
}

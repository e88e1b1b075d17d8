// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! How a *viewer*, which is `ssictl attach`, uses the terminal of a session that does without its home.
//!
//! Both sides count the bytes in each direction. So an exchange whose answer was lost can be repeated, also with another node.

use crate::formats::aligned;

/// Maximum length of the text in a request, and in an answer.
pub const MAX_TEXT_BYTES: usize = 16 * 1024;

aligned! {
    /// How far a viewer has come.
    #[derive(Default)]
    pub struct Position {
        /// Its number, which only it knows. A request with 0 gets a new one, which replaces the present viewer.
        pub viewer: u64,
        /// The number of bytes of output that were shown or dropped. The text of an answer begins there.
        pub shown: u64,
        /// The number of bytes of input that the terminal has taken. The text of a request begins there.
        pub typed: u64,
    }
}

aligned! {
    /// Start of a request.
    #[derive(Default)]
    pub struct Exchange {
        /// What the viewer knows.
        pub at: Position,
        /// Its user.
        pub uid: u32,
        /// The height of its own terminal, or 0.
        pub rows: u16,
        /// The width of its own terminal, or 0.
        pub columns: u16,
    }
}

impl Position {
    /// The part of the input of a `request` that is new.
    pub fn new_input<'a>(&self, request: &Self, text: &'a [u8]) -> &'a [u8] {
        let known = self.typed.checked_sub(request.typed);
        let rest = known.and_then(|n| text.get(usize::try_from(n).ok()?..));
        rest.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_input_is_typed_once() {
        let at = |typed| Position {
            typed,
            ..Position::default()
        };
        let new = [5, 4, 2, 0, u64::MAX].map(|from| at(5).new_input(&at(from), b"abc"));
        assert_eq!(new, [&b"abc"[..], b"bc", b"", b"", b""]);
    }
}

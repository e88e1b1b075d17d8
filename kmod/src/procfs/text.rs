// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Text in a buffer of the caller.

use core::fmt::{Arguments, Result, Write};

/// A text in a buffer of the caller. What does not fit is dropped.
#[derive(Debug)]
pub struct Text<'a> {
    buffer: &'a mut [u8],
    used: usize,
    /// Whether something was dropped since the last [`Text::line`] began.
    is_cut: bool,
}

impl<'a> Text<'a> {
    /// An empty text.
    pub fn new(buffer: &'a mut [u8]) -> Self {
        Self {
            buffer,
            used: 0,
            is_cut: false,
        }
    }

    /// Adds bytes, which need not be UTF-8.
    pub fn bytes(&mut self, bytes: &[u8]) {
        let room = self.buffer.get_mut(self.used..).unwrap_or_default();
        let n = bytes.len().min(room.len());
        for (to, from) in room.iter_mut().zip(bytes) {
            *to = *from;
        }
        self.used = self.used.saturating_add(n);
        self.is_cut |= n < bytes.len();
    }

    /// Adds a line, or nothing if there is no room for all of it.
    pub fn line(&mut self, line: Arguments<'_>) {
        let before = self.used;
        self.is_cut = false;
        if self.write_fmt(line).is_err() || self.write_char('\n').is_err() || self.is_cut {
            self.used = before;
        }
    }

    /// The text that was written.
    pub fn finish(self) -> &'a [u8] {
        self.buffer.get(..self.used).unwrap_or_default()
    }
}

impl Write for Text<'_> {
    fn write_str(&mut self, s: &str) -> Result {
        self.bytes(s.as_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_without_room_is_left_out() {
        let mut buffer = [0; 10];
        let mut t = Text::new(&mut buffer);
        for n in [123, 456_789, 12, 1] {
            t.line(format_args!("{n} "));
        }
        assert_eq!(t.finish(), b"123 \n12 \n");
    }
}

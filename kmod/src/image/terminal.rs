// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The terminal of a session that moves with its leader.

use crate::formats::aligned;

const OPOST: u32 = 1;
const ICANON: u32 = 2;

aligned! {
    /// Start of the body of [`super::Kind::Terminal`]; text follows that was typed, but that no program has read.
    #[derive(Default)]
    pub struct Terminal {
        /// Its device at the home of the session: major number.
        pub major: u32,
        /// Its device at the home of the session: minor number.
        pub minor: u32,
        /// Its foreground process group.
        pub foreground: u32,
        /// The settings, as in a `struct termios2`.
        pub iflag: u32,
        /// As above.
        pub oflag: u32,
        /// As above.
        pub cflag: u32,
        /// As above.
        pub lflag: u32,
        /// As above.
        pub ispeed: u32,
        /// As above.
        pub ospeed: u32,
        /// Number of rows.
        pub rows: u16,
        /// Number of columns.
        pub columns: u16,
        /// Width in pixels.
        pub width: u16,
        /// Height in pixels.
        pub height: u16,
        /// Control characters.
        pub cc: [u8; 24],
        /// The permissions of its device; 0 if they are unknown.
        pub mode: u32,
        /// The owner of its device.
        pub uid: u32,
        /// The group of its device.
        pub gid: u32,
    }
}
const _: () = assert!(size_of::<Terminal>() == 80);

aligned! {
    /// What ioctl(2) sets beside the settings: struct ssi_terminal_modes of the C side. Unless all is zero, it follows the
    /// [`Terminal`] in the state of an [`OwnKind::Terminal`](super::OwnKind::Terminal).
    #[derive(Default)]
    pub struct TerminalModes {
        /// 1 with `TIOCPKT`: each read of the master begins with a status byte.
        pub packet: u8,
        /// The status that the master has yet to read.
        pub status: u8,
        /// 1 if output is stopped, as by Ctrl-S.
        pub stopped: u8,
        /// 1 if tcflow(3) has stopped it.
        pub suspended: u8,
        /// 1 with `TIOCEXCL`.
        pub exclusive: u8,
        /// 1 with `TIOCEXCL` on the master.
        pub master_exclusive: u8,
        /// 1 until unlockpt(3).
        pub locked: u8,
        /// Zero.
        pub reserved: u8,
    }
}
const _: () = assert!(size_of::<TerminalModes>() == 8);

impl TerminalModes {
    /// Whether a new terminal has these modes.
    pub fn are_usual(&self) -> bool {
        zerocopy::IntoBytes::as_bytes(self).iter().all(|b| *b == 0)
    }
}

impl Terminal {
    /// Its number among the terminals in `/dev/pts`.
    pub fn index(&self) -> u32 {
        const FIRST_MAJOR: u32 = 136;
        const PER_MAJOR: u32 = 256;
        let major = self.major.checked_sub(FIRST_MAJOR);
        major.map_or(0, |major| {
            major.saturating_mul(PER_MAJOR).saturating_add(self.minor)
        })
    }

    /// The settings with which text goes through unchanged. The terminal of the session at its host does what is to be done.
    pub fn raw(&self) -> Self {
        const ECHO: u32 = 0o10;
        const ECHONL: u32 = 0o100;
        const ISIG: u32 = 1;
        const IEXTEN: u32 = 0o100_000;
        const CSIZE: u32 = 0o60;
        const PARENB: u32 = 0o400;
        const CS8: u32 = 0o60;
        const VTIME: usize = 5;
        const VMIN: usize = 6;
        let mut raw = *self;
        raw.iflag = 0;
        raw.oflag &= !OPOST;
        raw.lflag &= !(ECHO | ECHONL | ICANON | ISIG | IEXTEN);
        raw.cflag = self.cflag & !(CSIZE | PARENB) | CS8;
        raw.cc[VMIN] = 1;
        raw.cc[VTIME] = 0;
        raw
    }

    /// Whether text goes through unchanged.
    pub fn is_raw(&self) -> bool {
        self.oflag & OPOST == 0 && self.lflag & ICANON == 0
    }
}

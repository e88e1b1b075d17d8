// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The ioctls that are forwarded, with the sizes of what their arguments point to.

/// An ioctl that is forwarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ioctl {
    /// Number of bytes read from the address in the argument.
    pub input: u16,
    /// Number of bytes written to that address.
    pub output: u16,
    /// Whether the argument is a plain number instead of an address.
    pub plain: bool,
}

/// Describes the ioctls of terminals and `FIONREAD`, most of whose numbers do not contain the sizes. Others are not
/// forwarded.
pub fn ioctl(cmd: u32) -> Option<Ioctl> {
    const TERMIOS: u16 = 36;
    const TERMIOS2: u16 = 44;
    const TERMIO: u16 = 18;
    let none = Ioctl {
        input: 0,
        output: 0,
        plain: false,
    };
    let get = |output| Ioctl { output, ..none };
    let set = |input| Ioctl { input, ..none };
    let plain = Ioctl {
        plain: true,
        ..none
    };
    Some(match cmd {
        // TCGETS, TCSETS, TCSETSW, TCSETSF
        0x5401 => get(TERMIOS),
        0x5402..=0x5404 => set(TERMIOS),
        // TCGETA, TCSETA, TCSETAW, TCSETAF
        0x5405 => get(TERMIO),
        0x5406..=0x5408 => set(TERMIO),
        // TCSBRK, TCXONC, TCFLSH, TCSBRKP
        0x5409..=0x540b | 0x5425 => plain,
        // TIOCGPGRP, TIOCSPGRP, TIOCOUTQ
        0x540f | 0x5411 => get(4),
        0x5410 => set(4),
        // TIOCGWINSZ, TIOCSWINSZ
        0x5413 => get(8),
        0x5414 => set(8),
        // TIOCMGET, TIOCMBIS, TIOCMBIC, TIOCMSET, TIOCGSOFTCAR, TIOCSSOFTCAR
        0x5415 | 0x5419 => get(4),
        0x5416..=0x5418 | 0x541a => set(4),
        // TIOCEXCL, TIOCNXCL, TIOCSBRK, TIOCCBRK, TIOCGEXCL, TIOCGLCKTRMIOS
        0x540c | 0x540d | 0x5427 | 0x5428 => plain,
        0x8004_5440 => get(4),
        0x5456 => get(TERMIOS),
        // FIONREAD
        0x541b => get(4),
        // TIOCGETD, TIOCGSID, TIOCGDEV
        0x5424 | 0x5429 | 0x8004_5432 => get(4),
        // TCGETS2, TCSETS2, TCSETSW2, TCSETSF2
        0x802c_542a => get(TERMIOS2),
        0x402c_542b..=0x402c_542d => set(TERMIOS2),
        _ => return None,
    })
}

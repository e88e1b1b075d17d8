// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The files of /proc that describe the machine, added up over several nodes. So `free`, `uptime`, `vmstat` and the
//! meters of `top` show the whole cluster.
//!
//! Each file has lines that begin with a name. The result is the text of this node with other numbers. Each number is
//! the sum of the numbers at the same place after the same name on all nodes.

use super::text::Text;
use crate::formats::numbered;
use core::fmt::{self, Write};

/// Maximum size of such a file.
pub const MAX_FILE_BYTES: usize = 48 * 1024;
/// Maximum size of `stat` as the kernel writes it, with a number for each interrupt. [`condense`] makes it shorter.
pub const MAX_STAT_BYTES: usize = 512 * 1024;

numbered! {
    /// A file that can be added up.
    #[allow(missing_docs)]
    pub enum File: u32 {
        Meminfo = 0,
        Stat = 1,
        Loadavg = 2,
        Uptime = 3,
        Vmstat = 4,
    }
}

/// Whether this is the line of a single processor in `stat`.
fn is_one_processor(line: &[u8]) -> bool {
    line.strip_prefix(b"cpu")
        .is_some_and(|l| l.first() != Some(&b' '))
}

/// Copies `stat` to `buffer` without what [`add`] does not need: the numbers of the single interrupts. The lines of the
/// single processors come last. So only some of these are missing if the buffer is too small.
pub fn condense<'a>(stat: &[u8], buffer: &'a mut [u8]) -> &'a [u8] {
    let mut t = Text::new(buffer);
    for ones in [false, true] {
        let lines = stat.split(|&b| b == b'\n');
        for line in lines.filter(|l| !l.is_empty() && is_one_processor(l) == ones) {
            let mut spaces = (0..).zip(line).filter(|(_, b)| **b == b' ');
            let end = match spaces.nth(1) {
                Some((end, _)) if line.starts_with(b"intr ") => end,
                _ => line.len(),
            };
            t.bytes(line.get(..end).unwrap_or_default());
            t.bytes(b"\n");
        }
    }
    let text = t.finish();
    let last = text.iter().rposition(|&b| b == b'\n');
    last.and_then(|last| text.get(..=last)).unwrap_or_default()
}

/// Writes the sum of a file over this node (`own`) and the others.
pub fn add<'a>(
    file: File,
    own: &'a [u8],
    others: impl Iterator<Item = &'a [u8]> + Clone,
    t: &mut Text<'_>,
) -> fmt::Result {
    match file {
        File::Meminfo | File::Vmstat => named(own, &others, t, |_| true),
        File::Stat => {
            // The lines of the single processors come last. There may be very many, and programs look for the other
            // lines.
            // The boot time is that of this node.
            let of_here = |line: &[u8]| line.starts_with(b"btime");
            let is_sum = |line: &[u8]| {
                !is_one_processor(line) && !of_here(line) && !line.starts_with(b"intr")
            };
            named(own, &others, t, is_sum)?;
            named(own, &core::iter::empty(), t, of_here)?;
            // The total of all interrupts is followed by a number for each interrupt. Their order differs between
            // nodes, so only the totals are added up.
            let all = core::iter::once(own).chain(others.clone());
            let interrupts = all
                .clone()
                .map(|text| number(word(line_of(text, b"intr"), 1)));
            writeln!(t, "intr {}", interrupts.fold(0, u64::saturating_add))?;
            let lines = all.flat_map(|text| text.split(|&b| b == b'\n'));
            for (n, line) in lines.filter(|l| is_one_processor(l)).enumerate() {
                let rest = line.iter().position(|&b| b == b' ').unwrap_or(line.len());
                write!(t, "cpu{n}")?;
                t.bytes(line.get(rest..).unwrap_or_default());
                t.bytes(b"\n");
            }
            Ok(())
        }
        File::Loadavg => {
            let all = core::iter::once(own).chain(others);
            let sum = |n: usize| -> u64 { all.clone().map(|text| hundredths(word(text, n))).sum() };
            for n in 0..3 {
                let load = sum(n);
                write!(t, "{}.{:02} ", load / 100, load % 100)?;
            }
            let tasks = |last: bool| -> u64 {
                let of = |text| {
                    let mut parts = word(text, 3).split(|&b| b == b'/');
                    number(if last { parts.nth(1) } else { parts.next() }.unwrap_or_default())
                };
                all.clone().map(of).fold(0, u64::saturating_add)
            };
            write!(t, "{}/{} ", tasks(false), tasks(true))?;
            t.bytes(word(own, 4));
            t.bytes(b"\n");
            Ok(())
        }
        File::Uptime => {
            let all = core::iter::once(own).chain(others);
            let idle: u64 = all.map(|text| hundredths(word(text, 1))).sum();
            t.bytes(word(own, 0));
            writeln!(t, " {}.{:02}", idle / 100, idle % 100)
        }
    }
}

/// Writes the lines that `wanted` selects, with their numbers added up.
fn named<'a>(
    own: &[u8],
    others: &(impl Iterator<Item = &'a [u8]> + Clone),
    t: &mut Text<'_>,
    wanted: impl Fn(&[u8]) -> bool,
) -> fmt::Result {
    for line in own
        .split(|&b| b == b'\n')
        .filter(|l| !l.is_empty() && wanted(l))
    {
        let name = word(line, 0);
        for (place, text) in line.split(|&b| b == b' ').enumerate() {
            if place > 0 {
                t.bytes(b" ");
            }
            if place == 0 || text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
                t.bytes(text);
                continue;
            }
            // The padding of lines differs between nodes, so the place of a number is counted in words.
            let before = line
                .split(|&b| b == b' ')
                .take(place)
                .filter(|w| !w.is_empty());
            let which = before.count();
            let theirs = others
                .clone()
                .map(|other| number(word(line_of(other, name), which)));
            write!(t, "{}", theirs.fold(number(text), u64::saturating_add))?;
        }
        t.bytes(b"\n");
    }
    Ok(())
}

/// The line that begins with this word.
fn line_of<'a>(text: &'a [u8], name: &[u8]) -> &'a [u8] {
    let mut lines = text.split(|&b| b == b'\n');
    lines.find(|line| word(line, 0) == name).unwrap_or_default()
}

fn word(line: &[u8], n: usize) -> &[u8] {
    let mut words = line
        .split(|b| b.is_ascii_whitespace())
        .filter(|w| !w.is_empty());
    words.nth(n).unwrap_or_default()
}

fn number(digits: &[u8]) -> u64 {
    digits
        .iter()
        .map_while(|&b| char::from(b).to_digit(10))
        .fold(0, |n: u64, digit| {
            n.saturating_mul(10).saturating_add(digit.into())
        })
}

/// Converts a number with two decimals to hundredths. The result is limited, so that sums do not overflow.
fn hundredths(text: &[u8]) -> u64 {
    let mut parts = text.split(|&b| b == b'.');
    let (whole, part) = (
        number(parts.next().unwrap_or_default()),
        number(parts.next().unwrap_or_default()),
    );
    let whole = whole.min(1 << 48).saturating_mul(100);
    whole.saturating_add(part.min(99))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(file: File, own: &str, others: &[&str]) -> String {
        let mut buffer = [0; 1024];
        let mut t = Text::new(&mut buffer);
        add(
            file,
            own.as_bytes(),
            others.iter().map(|t| t.as_bytes()),
            &mut t,
        )
        .unwrap();
        String::from_utf8(t.finish().to_vec()).unwrap()
    }

    #[test]
    fn meminfo_is_summed_line_by_line() {
        let said = sum(
            File::Meminfo,
            "MemTotal:   100 kB\nMemFree:    7 kB\nOnlyHere: 1 kB\n",
            &[
                "MemFree: 3 kB\nMemTotal: 50 kB\n",
                "MemTotal:        5 kB\n",
            ],
        );
        assert_eq!(
            said,
            "MemTotal:   155 kB\nMemFree:    10 kB\nOnlyHere: 1 kB\n"
        );
    }

    #[test]
    fn processors_of_all_nodes_are_numbered_consecutively() {
        let said = sum(
            File::Stat,
            "cpu  1 2\ncpu0 1 1\ncpu1 0 1\nintr 9 8\nctxt 5\nbtime 77\nprocs_running 1\n",
            &["cpu  10 20\ncpu0 10 20\nintr 9 8\nctxt 6\nbtime 99\nprocs_running 2\n"],
        );
        assert_eq!(
            said,
            "cpu  11 22\nctxt 11\nprocs_running 3\nbtime 77\nintr 18\ncpu0 1 1\ncpu1 0 1\ncpu2 10 20\n"
        );
    }

    #[test]
    fn only_processors_are_missing_when_stat_is_too_long() {
        let stat = b"cpu  1 2\ncpu0 1 1\ncpu1 0 1\nintr 9 8 7\nctxt 5\n";
        let all = b"cpu  1 2\nintr 9\nctxt 5\ncpu0 1 1\ncpu1 0 1\n";
        assert_eq!(condense(stat, &mut [0; 100]), all);
        assert_eq!(condense(stat, &mut [0; 40]), &all[..32]);
        assert_eq!(condense(b"intr", &mut [0; 3]), b"");
    }

    #[test]
    fn loads_and_idle_times_are_summed() {
        assert_eq!(
            sum(
                File::Loadavg,
                "0.95 1.00 0.05 1/90 1234\n",
                &["0.10 0.00 0.01 2/10 99\n"]
            ),
            "1.05 1.00 0.06 3/100 1234\n"
        );
        assert_eq!(
            sum(File::Uptime, "100.25 10.50\n", &["7.00 3.60\n"]),
            "100.25 14.10\n"
        );
    }

    #[test]
    fn invalid_text_does_not_panic() {
        for other in [
            "",
            "\n\n",
            "cpu",
            "MemTotal: x",
            "99999999999999999999999.99 99999999999999999999999.9 1/",
            "\0\u{ff}",
        ] {
            for file in File::ALL {
                sum(
                    file,
                    "MemTotal: 1 kB\n1.00 1.00 1.00 1/1 1\n",
                    &[other, other],
                );
                sum(file, other, &[other]);
            }
        }
    }
}

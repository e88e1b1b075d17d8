// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the offsets of fields in the kernel's structures, which differ from one kernel to the next. They are read from
//! the kernel's description of its own types (BPF Type Format, Documentation/bpf/btf.rst).

const MAGIC: u16 = 0xeb9f;
/// Kinds of types, as numbered by BTF.
const ARRAY: u32 = 3;
const STRUCT: u32 = 4;
const UNION: u32 = 5;
const TYPEDEF: u32 = 8;
const CONST: u32 = 10;
/// Size of the description of a structure's member: name, type and offset.
const MEMBER_BYTES: usize = 12;
/// Maximum depth of nested structures and of chains of type names.
const MAX_DEPTH: u32 = 8;

/// The kernel's description of its types.
pub struct Types<'a> {
    types: &'a [u8],
    strings: &'a [u8],
    /// Offset at which each type begins. Types are identified by their index.
    starts: Vec<usize>,
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    let word = bytes.get(at..)?.first_chunk()?;
    Some(u32::from_le_bytes(*word))
}

fn index(word: u32) -> usize {
    usize::try_from(word).unwrap_or(usize::MAX)
}

/// The kind and the number of members of a type, from their common word. The highest bit is about bit fields.
fn parts(info: u32) -> (u32, usize) {
    (info >> 24 & 0x7f, index(info & 0xff_ffff))
}

impl<'a> Types<'a> {
    /// Parses the content of `/sys/kernel/btf/vmlinux`. Returns `None` if its format is not supported.
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        if bytes.first_chunk() != Some(&MAGIC.to_le_bytes()) {
            return None;
        }
        let part = |start_at: usize, length_at: usize| {
            let start = index(word(bytes, 4)?).checked_add(index(word(bytes, start_at)?))?;
            bytes.get(start..start.checked_add(index(word(bytes, length_at)?))?)
        };
        let (types, strings) = (part(8, 12)?, part(16, 20)?);
        // The first type, `void`, has no description.
        let (mut starts, mut at) = (vec![usize::MAX], 0);
        while at < types.len() {
            starts.push(at);
            let (kind, members) = parts(word(types, at + 4)?);
            at += 12
                + match kind {
                    1 | 14 | 17 => 4,
                    ARRAY => 12,
                    STRUCT | UNION | 15 | 19 => MEMBER_BYTES * members,
                    6 | 13 => 8 * members,
                    2 | 7..=12 | 16 | 18 => 0,
                    _ => return None,
                };
        }
        Some(Self {
            types,
            strings,
            starts,
        })
    }

    fn is_named(&self, name_at: u32, name: &str) -> bool {
        let rest = self.strings.get(index(name_at)..).unwrap_or_default();
        let rest = rest.strip_prefix(name.as_bytes());
        rest.is_some_and(|r| r.first() == Some(&0))
    }

    /// The kind and the number of members of the type that begins at `at`.
    fn kind(&self, at: usize) -> Option<(u32, usize)> {
        Some(parts(word(self.types, at.checked_add(4)?)?))
    }

    /// Offset of a field in bytes. `field` may name a field of a nested structure, as in `sched_info.last_arrival`.
    pub fn offset(&self, structure: &str, field: &str) -> Option<u64> {
        let mut at = self.starts.iter().skip(1).copied().find(|at| {
            let is_structure = self.kind(*at).is_some_and(|(kind, _)| kind == STRUCT);
            is_structure && word(self.types, *at).is_some_and(|name| self.is_named(name, structure))
        })?;
        let mut bits = 0;
        for name in field.split('.') {
            let (kind, offset) = self.member(at, name, MAX_DEPTH)?;
            bits += offset;
            at = self.solid(kind)?;
        }
        (bits % 8 == 0).then_some(u64::from(bits / 8))
    }

    /// The type of a member, and its offset in bits. The members of an unnamed inner structure count as members of the
    /// outer one.
    fn member(&self, at: usize, name: &str, depth: u32) -> Option<(u32, u32)> {
        let depth = depth.checked_sub(1)?;
        let (kind, members) = self.kind(at)?;
        if ![STRUCT, UNION].contains(&kind) {
            return None;
        }
        (0..members).find_map(|n| {
            let at = at + 12 + n * MEMBER_BYTES;
            let word = |n: usize| word(self.types, at + 4 * n);
            // The highest byte is the width of a bit field.
            let (named, kind, offset) = (word(0)?, word(1)?, word(2)? & 0xff_ffff);
            if self.is_named(named, name) {
                return Some((kind, offset));
            }
            let (kind, inner) = (named == 0)
                .then(|| self.member(self.solid(kind)?, name, depth))
                .flatten()?;
            Some((kind, offset + inner))
        })
    }

    /// Offset at which a type begins, after resolving `typedef`, `const` and similar.
    fn solid(&self, mut number: u32) -> Option<usize> {
        for _ in 0..MAX_DEPTH {
            let at = *self.starts.get(index(number))?;
            match self.kind(at)?.0 {
                TYPEDEF..=CONST => number = word(self.types, at + 8)?,
                _ => return Some(at),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `struct a { int x; struct { b y; }; }`, where `typedef struct b { int z; int w; } b`.
    fn example() -> Vec<u8> {
        let strings = b"\0int\0a\0x\0y\0b\0z\0w\0";
        let name = |n: &str| {
            let whole = [b"\0", n.as_bytes(), b"\0"].concat();
            let at = strings.windows(whole.len()).position(|w| w == whole);
            u32::try_from(at.unwrap() + 1).unwrap()
        };
        let of = |kind: u32, members: u32| kind << 24 | members;
        let types = [
            vec![name("int"), of(1, 0), 4, 32],
            vec![
                name("b"),
                of(STRUCT, 2),
                8,
                name("z"),
                1,
                0,
                name("w"),
                1,
                32,
            ],
            vec![name("b"), of(TYPEDEF, 0), 2],
            vec![0, of(STRUCT, 1), 8, name("y"), 3, 0],
            vec![name("a"), of(STRUCT, 2), 12, name("x"), 1, 0, 0, 4, 32],
        ];
        let types: Vec<u8> = types
            .concat()
            .iter()
            .flat_map(|w| w.to_le_bytes())
            .collect();
        let length = |b: &[u8]| u32::try_from(b.len()).unwrap();
        let head = [24, 0, length(&types), length(&types), length(strings)];
        let mut bytes = vec![0x9f, 0xeb, 1, 0];
        bytes.extend(head.iter().flat_map(|w| w.to_le_bytes()));
        [bytes, types, strings.to_vec()].concat()
    }

    #[test]
    fn fields_are_found() {
        let bytes = example();
        let types = Types::read(&bytes).unwrap();
        assert_eq!(types.offset("a", "x"), Some(0));
        assert_eq!(types.offset("a", "y.w"), Some(8));
        assert_eq!(types.offset("b", "w"), Some(4));
        for (structure, field) in [("a", "z"), ("a", "x.y"), ("c", "x"), ("in", "x")] {
            assert_eq!(types.offset(structure, field), None, "{structure}.{field}");
        }
    }

    #[test]
    fn a_type_may_have_more_than_65535_members() {
        let mut words = vec![1, STRUCT << 24 | 0x1_0001, 0];
        for _ in 0..0x1_0000 {
            words.extend([0, 0, 0]);
        }
        words.extend([3, 2, 64]);
        // The type of that member.
        words.extend([0, 1 << 24, 4, 32]);
        let types: Vec<u8> = words.iter().flat_map(|w: &u32| w.to_le_bytes()).collect();
        let strings = b"\0a\0z\0";
        let length = |b: &[u8]| u32::try_from(b.len()).unwrap();
        let head = [24, 0, length(&types), length(&types), length(strings)];
        let mut bytes = vec![0x9f, 0xeb, 1, 0];
        bytes.extend(head.iter().flat_map(|w| w.to_le_bytes()));
        bytes.extend(types);
        bytes.extend(strings);
        let types = Types::read(&bytes).unwrap();
        assert_eq!(types.offset("a", "z"), Some(8));
    }

    #[test]
    fn what_is_cut_or_wrong_is_nothing() {
        let bytes = example();
        for length in 0..bytes.len() {
            if let Some(types) = Types::read(&bytes[..length]) {
                types.offset("a", "y.w");
            }
        }
        for at in 0..bytes.len() {
            for wrong in [0, 1, 0x7f, 0xff] {
                let mut bytes = bytes.clone();
                bytes[at] = wrong;
                if let Some(types) = Types::read(&bytes) {
                    types.offset("a", "y.w");
                }
            }
        }
    }

    #[test]
    #[ignore = "`tests/run plain-unit` runs it"]
    fn this_kernel_has_tasks_in_a_vm() {
        let bytes = std::fs::read("/sys/kernel/btf/vmlinux").unwrap();
        let types = Types::read(&bytes).unwrap();
        assert!(types.offset("task_struct", "tgid").is_some());
    }
}

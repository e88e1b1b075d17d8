// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! What a program can find out about the machine on which it is started. It looks once and relies on that until it
//! ends, so it can move only to machines that have the same or more.

use super::XSTATE_HEAD_BYTES;
use crate::formats::unaligned;
use core::fmt;
use zerocopy::little_endian::{U32, U64};

const EAX: usize = 0;
const EBX: usize = 1;
const ECX: usize = 2;
const EDX: usize = 3;

/// A register that CPUID fills.
struct Register {
    leaf: u32,
    subleaf: u32,
    at: usize,
    /// Features that programs can use, with their bits. The kernel calls them so in `/proc/cpuinfo`, if it shows them.
    features: &'static [(&'static str, u32)],
}

const fn register(
    leaf: u32,
    subleaf: u32,
    at: usize,
    features: &'static [(&'static str, u32)],
) -> Register {
    Register {
        leaf,
        subleaf,
        at,
        features,
    }
}

/// Leaf of CPUID with the version of AVX10 in the lowest byte of EBX. Each version has all instructions of those before.
const AVX10: u32 = 0x24;
/// Leaf of CPUID with the places of registers in a signal frame.
const XSTATE: u32 = 0xd;

/// Number of registers that [`Machine::cpuid`] has room for. Those that this version does not know are 0.
const REGISTERS: usize = 21;

/// The registers in [`Machine::cpuid`]. Features that only kernels use, or that only change the speed of instructions,
/// may differ and are not listed.
#[rustfmt::skip]
static CPUID: &[Register] = &[
    register(1, 0, ECX, &[
        ("pni", 0), ("pclmulqdq", 1), ("ssse3", 9), ("fma", 12), ("cx16", 13), ("sse4_1", 19), ("sse4_2", 20),
        ("movbe", 22), ("popcnt", 23), ("aes", 25), ("xsave", 26), ("avx", 28), ("f16c", 29), ("rdrand", 30),
    ]),
    register(7, 0, EBX, &[
        ("fsgsbase", 0), ("bmi1", 3), ("hle", 4), ("avx2", 5), ("bmi2", 8), ("rtm", 11), ("avx512f", 16),
        ("avx512dq", 17), ("rdseed", 18), ("adx", 19), ("avx512ifma", 21), ("clflushopt", 23), ("clwb", 24),
        ("avx512pf", 26), ("avx512er", 27), ("avx512cd", 28), ("sha_ni", 29), ("avx512bw", 30), ("avx512vl", 31),
    ]),
    register(7, 0, ECX, &[
        ("avx512vbmi", 1), ("pku", 3), ("ospke", 4), ("waitpkg", 5), ("avx512_vbmi2", 6), ("gfni", 8), ("vaes", 9),
        ("vpclmulqdq", 10), ("avx512_vnni", 11), ("avx512_bitalg", 12), ("avx512_vpopcntdq", 14), ("rdpid", 22),
        ("movdiri", 27), ("movdir64b", 28), ("enqcmd", 29),
    ]),
    register(7, 0, EDX, &[
        ("avx512_4vnniw", 2), ("avx512_4fmaps", 3), ("uintr", 5), ("avx512_vp2intersect", 8), ("serialize", 14),
        ("tsxldtrk", 16), ("amx_bf16", 22), ("avx512_fp16", 23), ("amx_tile", 24), ("amx_int8", 25),
    ]),
    register(7, 1, EAX, &[
        ("sha512", 0), ("sm3", 1), ("sm4", 2), ("raoint", 3), ("avx_vnni", 4), ("avx512_bf16", 5), ("cmpccxadd", 7),
        ("amx_fp16", 21), ("avx_ifma", 23), ("movrs", 31),
    ]),
    register(7, 1, EDX, &[
        ("avx_vnni_int8", 4), ("avx_ne_convert", 5), ("amx_complex", 8), ("avx_vnni_int16", 10), ("user_msr", 15),
        ("avx10", 19), ("apx", 21),
    ]),
    register(0xd, 1, EAX, &[("xsaveopt", 0), ("xsavec", 1), ("xgetbv1", 2)]),
    register(0x14, 0, EBX, &[("ptwrite", 4)]),
    register(0x8000_0001, 0, ECX, &[
        ("lahf_lm", 0), ("abm", 5), ("sse4a", 6), ("misalignsse", 7), ("xop", 11), ("fma4", 16), ("tbm", 21),
        ("mwaitx", 29),
    ]),
    register(0x8000_0001, 0, EDX, &[("rdtscp", 27), ("3dnowext", 30), ("3dnow", 31)]),
    register(0x8000_0008, 0, EBX, &[("clzero", 0), ("rdpru", 4)]),
    register(0x8000_0021, 0, EAX, &[("avx512_bmm", 23)]),
    register(0x1e, 1, EAX, &[("amx_fp8", 4), ("amx_tf32", 6), ("amx_avx512", 7), ("amx_movrs", 8)]),
    register(AVX10, 0, EBX, &[("avx10.1", 1), ("avx10.2", 2), ("avx10.3", 3), ("avx10.4", 4)]),
];

/// Bits of XCR0: the registers of AVX, AVX-512 and APX. ld.so saves them around the first call of a function, and finds
/// out once how much room they take.
const VECTORS: u64 = 1 << 2 | 7 << 5 | 1 << 19;
/// Bits of XCR0: the registers of MPX, which no kernel lets programs use any more. The instructions do nothing.
const MPX: u64 = 3 << 3;
/// Bit of XCR0: the data of AMX. Signal frames do not contain it unless a process has asked for AMX.
const TILES: u64 = 1 << 18;

unaligned! {
    /// What a program can find out about a machine.
    #[derive(Default)]
    pub struct Machine {
        /// The version of the kernel: 0x703 for 7.3. Each has all features of those before it.
        pub series: U32,
        /// What CPUID tells programs about the instructions of the processor.
        pub cpuid: [U32; REGISTERS],
        /// The registers that the kernel saves for programs: XCR0, 0 without XSAVE.
        pub xcr0: U64,
        /// Size of the registers in a signal frame. 0 without XSAVE, or if it is unknown.
        pub frame_bytes: U32,
        /// Size up to the last vector register. Behind it, signal frames of similar processors differ.
        pub vector_bytes: U32,
    }
}
const _: () = assert!(size_of::<Machine>() == 104);

/// Why a program cannot move from the machine on which it was started to another one. As text, this continues the name
/// of the other machine.
#[derive(Clone, Copy, Debug)]
pub enum Misfit<'a> {
    /// That machine has an older kernel.
    Kernel(&'a Machine, &'a Machine),
    /// Its processor lacks features.
    Features(&'a Machine, &'a Machine),
    /// Its kernel saves fewer registers, or some for which the program has no room.
    Registers(&'a Machine, &'a Machine),
    /// Its processor has the registers at other places in a signal frame.
    Order,
}

/// What remains of a signal frame that is cut to the vector registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// These registers, as bits of XCR0.
    pub registers: u64,
    /// Their size.
    pub bytes: u32,
}

/// The names of the features in these registers.
fn names(cpuid: [U32; REGISTERS]) -> impl Iterator<Item = &'static str> {
    CPUID.iter().zip(cpuid).flat_map(|(r, bits)| {
        let has = move |f: &&(&str, u32)| bits.get() & 1 << f.1 != 0;
        r.features.iter().filter(has).map(|f| f.0)
    })
}

impl Machine {
    /// Reads what this machine has. `cpuid` executes CPUID for a leaf and a subleaf, and returns EAX to EDX as programs
    /// may rely on them.
    pub fn read(series: u32, xcr0: u64, cpuid: impl Fn(u32, u32) -> [u32; 4]) -> Self {
        let read = |r: &Register| {
            // A processor answers with something else if it does not have the leaf.
            let last = cpuid(r.leaf & 1 << 31, 0)[EAX];
            if r.leaf > last {
                return 0;
            }
            let value = cpuid(r.leaf, r.subleaf).get(r.at).copied().unwrap_or(0);
            if r.leaf == AVX10 {
                // One bit for each version that the processor has.
                return !(!1 << (value & 0xff).min(30));
            }
            value
        };
        // Where the last of these registers ends.
        let end = |registers: u64| {
            let place = |i| {
                let [size, offset, ..] = cpuid(XSTATE, i);
                size.saturating_add(offset)
            };
            let others = (2..63).filter(|i| (xcr0 & registers) >> i & 1 != 0);
            let head = (xcr0 != 0).then_some(XSTATE_HEAD_BYTES as u32);
            others.map(place).chain(head).max().unwrap_or(0)
        };
        Self {
            frame_bytes: U32::new(end(!TILES)),
            vector_bytes: U32::new(end(VECTORS)),
            ..Self::with(series, xcr0, read)
        }
    }

    /// A machine whose signal frames are unknown. `bits` returns the value of a register.
    fn with(series: u32, xcr0: u64, bits: impl Fn(&Register) -> u32) -> Self {
        let mut cpuid = [U32::new(0); REGISTERS];
        for (value, register) in cpuid.iter_mut().zip(CPUID) {
            value.set(bits(register));
        }
        Self {
            series: U32::new(series),
            cpuid,
            xcr0: U64::new(xcr0),
            ..Self::default()
        }
    }

    /// The machine with the features that have these names. The size of its signal frames is unknown.
    pub fn named(series: u32, xcr0: u64, has: impl Fn(&str) -> bool) -> Self {
        let bits = |r: &Register| {
            let features = r.features.iter().filter(|f| has(f.0));
            features.fold(0, |bits, f| bits | 1 << f.1)
        };
        Self::with(series, xcr0, bits)
    }

    /// The names of the processor's features that programs can use.
    pub fn features(&self) -> impl Iterator<Item = &'static str> {
        names(self.cpuid)
    }

    fn has(&self, name: &str) -> bool {
        self.features().any(|f| f == name)
    }

    /// The features of this machine that `there` lacks.
    fn lacking(&self, there: &Machine) -> impl Iterator<Item = &'static str> {
        let mut missing = self.cpuid;
        for (ours, theirs) in missing.iter_mut().zip(there.cpuid) {
            ours.set(ours.get() & !theirs.get());
        }
        names(missing)
    }

    /// Why a program that was started on this machine cannot run on `there`, if there is a reason.
    pub fn misfit<'a>(&'a self, there: &'a Machine) -> Option<Misfit<'a>> {
        let (ours, theirs) = (self.xcr0.get(), there.xcr0.get());
        // XSAVE writes the registers of MPX even if nobody uses them, XSAVEC does not.
        let unexpected = theirs & !ours & (VECTORS | MPX);
        let has_room = unexpected == 0 || unexpected & VECTORS == 0 && self.has("xsavec");
        let sizes = (self.vector_bytes.get(), there.vector_bytes.get());
        if there.series.get() < self.series.get() {
            Some(Misfit::Kernel(self, there))
        } else if self.lacking(there).next().is_some() {
            Some(Misfit::Features(self, there))
        } else if ours & !theirs & !MPX != 0 || !has_room {
            Some(Misfit::Registers(self, there))
        } else if sizes.0 != sizes.1 && sizes.0 != 0 && sizes.1 != 0 {
            Some(Misfit::Order)
        } else {
            None
        }
    }

    /// How signal frames of this machine have to be cut before they are used on `there`, if that is necessary.
    pub fn cut_for(&self, there: &Machine) -> Option<Cut> {
        let differ = self.xcr0 != there.xcr0 || self.frame_bytes != there.frame_bytes;
        (differ && self.vector_bytes.get() != 0).then_some(Cut {
            registers: self.xcr0.get() & (3 | VECTORS),
            bytes: self.vector_bytes.get(),
        })
    }

    /// How signal frames have to be cut that have room for AMX data. The kernel makes this room for a thread when that
    /// uses AMX, and restores no frame that is larger than the thread's room.
    pub fn cut_without_tiles(&self) -> Cut {
        Cut {
            registers: self.xcr0.get() & !TILES,
            bytes: self.frame_bytes.get(),
        }
    }

    /// Whether a thread can have a signal stack of this size here. 0 means that it has none.
    pub fn has_room_for_signals(&self, stack_bytes: u64) -> bool {
        stack_bytes == 0 || stack_bytes >= self.signal_stack_bytes()
    }

    /// The smallest signal stack on which a signal can be handled here.
    pub fn signal_stack_bytes(&self) -> u64 {
        /// Size of everything else in a signal frame, with the bytes that are skipped for alignment.
        const REST_BYTES: u64 = 536;
        REST_BYTES.saturating_add(self.frame_bytes.get().into())
    }
}

impl fmt::Display for Misfit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Number of features that are named.
        const NAMED: usize = 8;
        match self {
            Misfit::Kernel(from, to) => {
                let series = |m: &Machine| (m.series.get() >> 8, m.series.get() & 0xff);
                let ((major, minor), (from_major, from_minor)) = (series(to), series(from));
                write!(f, "runs Linux {major}.{minor}, ")?;
                write!(f, "the program was started on {from_major}.{from_minor}")
            }
            Misfit::Features(from, to) => {
                f.write_str("lacks the CPU features")?;
                for name in from.lacking(to).take(NAMED) {
                    write!(f, " {name}")?;
                }
                match from.lacking(to).skip(NAMED).count() {
                    0 => Ok(()),
                    more => write!(f, " and {more} more"),
                }
            }
            Misfit::Registers(from, to) => {
                write!(f, "has the processor registers {:#x}, ", to.xcr0.get())?;
                write!(f, "the program was started with {:#x}", from.xcr0.get())
            }
            Misfit::Order => f.write_str("keeps its vector registers in another order"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(series: u32, xcr0: u64, features: &str) -> Machine {
        let has = |name: &str| features.split(' ').any(|f| f == name);
        Machine::named(series, xcr0, has)
    }

    fn said(from: &Machine, to: &Machine) -> String {
        from.misfit(to).map_or(String::new(), |m| m.to_string())
    }

    #[test]
    fn a_program_moves_to_machines_that_have_the_same_or_more() {
        let weak = machine(0x702, 7, "cx16 avx");
        let strong = machine(0x703, 7, "cx16 avx avx2 sha512");
        assert_eq!(said(&weak, &weak), "");
        assert_eq!(said(&weak, &strong), "");
        let kernel = "runs Linux 7.2, the program was started on 7.3";
        assert_eq!(said(&strong, &weak), kernel);
        let updated = machine(0x703, 7, "cx16 avx");
        let features = "lacks the CPU features avx2 sha512";
        assert_eq!(said(&strong, &updated), features);
    }

    #[test]
    fn a_long_list_of_features_is_cut() {
        let all = Machine::named(0, 0, |_| true);
        let text = said(&all, &Machine::default());
        assert!(text.starts_with("lacks the CPU features pni pclmulqdq "));
        assert!(text.ends_with(" more") && text.len() < 200, "{text}");
    }

    #[test]
    fn registers_need_room_where_a_program_saves_them() {
        let (avx, avx512, keys) = (7, 0xe7, 0x207);
        let with = |xcr0| machine(0, xcr0, "xsave");
        let registers = "has the processor registers 0xe7, the program was started with 0x7";
        assert_eq!(said(&with(avx), &with(avx512)), registers);
        assert_eq!(said(&with(avx), &with(keys)), "");
        assert_eq!(said(&with(0), &with(3)), "");
        assert!(!said(&with(avx512), &with(avx)).is_empty());
        // MPX matters only to programs that save its registers with XSAVE.
        let mpx = avx | MPX;
        assert_eq!(said(&with(mpx), &with(avx)), "");
        assert!(!said(&with(avx), &with(mpx)).is_empty());
        let compact = |xcr0| machine(0, xcr0, "xsave xsavec");
        assert_eq!(said(&compact(avx), &compact(mpx)), "");
    }

    /// A processor with these registers, whose places in a signal frame begin at 576 for AVX.
    fn with_places(xcr0: u64, places: &'static [(u32, u32, u32)]) -> Machine {
        Machine::read(0, xcr0, move |leaf, i| match leaf {
            XSTATE => {
                let place = places.iter().find(|p| p.0 == i).unwrap();
                [place.2, place.1, 0, 0]
            }
            _ => [0; 4],
        })
    }

    #[test]
    fn signal_frames_are_cut_where_processors_differ_behind_the_vector_registers() {
        let avx = with_places(7, &[(2, 576, 256)]);
        let keys = with_places(0x207, &[(2, 576, 256), (9, 2688, 8)]);
        let amx = &[
            (2, 576, 256),
            (9, 2688, 8),
            (17, 2752, 64),
            (18, 2816, 8192),
        ];
        let amx = with_places(0x6_0207, amx);
        let sizes = |m: &Machine| (m.vector_bytes.get(), m.frame_bytes.get());
        assert_eq!(sizes(&avx), (832, 832));
        assert_eq!(sizes(&keys), (832, 2696));
        assert_eq!(sizes(&amx), (832, 2816));
        let cut = Some(Cut {
            registers: 7,
            bytes: 832,
        });
        assert_eq!([avx.cut_for(&keys), amx.cut_for(&keys)], [cut, cut]);
        assert_eq!(keys.cut_for(&keys), None);
        let without_tiles = Cut {
            registers: 0x2_0207,
            bytes: 2816,
        };
        assert_eq!(amx.cut_without_tiles(), without_tiles);
        assert_eq!(said(&avx, &amx), "");
        assert!(avx.has_room_for_signals(2048) && !keys.has_room_for_signals(2048));
        assert!(keys.has_room_for_signals(0) && keys.has_room_for_signals(8192));
    }

    #[test]
    fn vector_registers_have_the_same_places() {
        let with_end = |end| Machine {
            vector_bytes: U32::new(end),
            ..machine(0, 0xe7, "")
        };
        let (intel, amd, unknown) = (with_end(2688), with_end(2432), with_end(0));
        assert_eq!(
            said(&intel, &amd),
            "keeps its vector registers in another order"
        );
        assert_eq!(said(&amd, &amd), "");
        assert_eq!(said(&intel, &unknown), "");
    }

    #[test]
    fn each_feature_has_a_name_and_a_bit_of_its_own() {
        let all = Machine::named(0, 0, |_| true);
        let names: Vec<&str> = all.features().collect();
        for name in &names {
            let one = Machine::named(0, 0, |n| n == *name);
            assert_eq!(one.features().collect::<Vec<_>>(), [*name]);
        }
        let listed = CPUID.iter().map(|r| r.features.len());
        assert_eq!(names.len(), listed.sum::<usize>());
    }

    #[test]
    fn leaves_that_a_processor_lacks_are_empty() {
        // Such a processor answers with the contents of its last leaf.
        let cpuid = |leaf, _| match leaf {
            0 => [1, 0, 0, 0],
            0x8000_0000 => [0x8000_0001, 0, 0, 0],
            _ => [!0; 4],
        };
        let m = Machine::read(0x703, 3, cpuid);
        assert!(m.has("cx16") && m.has("rdtscp"));
        assert!(!m.has("avx2") && !m.has("clzero") && !m.has("avx10.1"));
    }

    #[test]
    fn versions_of_avx10_include_those_before() {
        let with = |version: u32| {
            Machine::read(0, 3, move |leaf, _| match leaf {
                0 => [AVX10, 0, 0, 0],
                AVX10 => [0, 0x7_0000 | version, 0, 0],
                _ => [0; 4],
            })
        };
        assert_eq!(with(0).features().count(), 0);
        assert!(with(2).features().eq(["avx10.1", "avx10.2"]));
        assert!(with(255).features().count() > 2);
        assert_eq!(said(&with(1), &with(2)), "");
        assert!(said(&with(2), &with(1)).ends_with(" avx10.2"));
    }
}

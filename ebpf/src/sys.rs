// SPDX-License-Identifier: GPL-2.0-only

//! Safe types for what eBPF programs use: maps, the clock, and structures of the kernel.

use core::marker::PhantomData;
use core::mem::transmute;
use core::ptr::read_volatile;

/// Numbers of the kernel's helper functions (`enum bpf_func_id` of linux/bpf.h).
const MAP_LOOKUP_ELEM: usize = 1;
const MAP_UPDATE_ELEM: usize = 2;
const KTIME_GET_NS: usize = 5;
const SKC_TO_TCP_SOCK: usize = 137;

/// The kinds of maps (`enum bpf_map_type`).
#[derive(Clone, Copy)]
pub enum Kind {
    Hash = 1,
    PerCpuArray = 6,
    LruHash = 9,
}

/// A map. It must be a static in the section `maps`. The loader reads the description there and creates the map.
#[repr(C)]
pub struct Map<K, V> {
    kind: u32,
    key_bytes: u32,
    value_bytes: u32,
    entries: u32,
    flags: u32,
    holds: PhantomData<(K, V)>,
}

// SAFETY: all processors may use the kernel's maps at the same time. For the values, see `get`.
unsafe impl<K, V> Sync for Map<K, V> {}

impl<K, V> Map<K, V> {
    /// Describes a map with this number of entries. A per-processor array has as many for each processor.
    pub const fn new(kind: Kind, entries: u32) -> Self {
        Self {
            kind: kind as u32,
            key_bytes: size_of::<K>() as u32,
            value_bytes: size_of::<V>() as u32,
            entries,
            flags: 0,
            holds: PhantomData,
        }
    }

    /// The value for a key, for reading and writing. Another processor may write it at the same time. That is
    /// acceptable, because all values are counters and a lost update does not matter.
    #[inline(always)]
    pub fn get(&'static self, key: &K) -> Option<&'static mut V> {
        // SAFETY: the verifier knows this helper, and that it returns null or a value of the map.
        unsafe {
            let lookup: extern "C" fn(*const Self, *const K) -> *mut V = transmute(MAP_LOOKUP_ELEM);
            lookup(self, key).as_mut()
        }
    }

    /// Stores a value.
    #[inline(always)]
    pub fn put(&'static self, key: &K, value: &V) {
        // SAFETY: the verifier knows this helper. The map copies the key and the value.
        unsafe {
            let update: extern "C" fn(*const Self, *const K, *const V, u64) -> i64 =
                transmute(MAP_UPDATE_ELEM);
            update(self, key, value, 0);
        }
    }
}

/// The monotonic clock, in nanoseconds.
#[inline(always)]
pub fn now_ns() -> u64 {
    // SAFETY: the verifier knows this helper, which has no arguments.
    unsafe {
        let now: extern "C" fn() -> u64 = transmute(KTIME_GET_NS);
        now()
    }
}

/// Offset of a field in its structure, in bytes. It must be a static in the section `.rodata`. The loader sets it from
/// the kernel's description of its types, because structures differ between kernels.
#[repr(transparent)]
pub struct Offset(u64);

impl Offset {
    /// A value that the loader will set.
    pub const UNKNOWN: Self = Self(0);

    /// Whether the loader has set it. The verifier knows the answer, and skips the code that is then never reached.
    #[inline(always)]
    pub fn is_known(&'static self) -> bool {
        // SAFETY: it is a reference.
        unsafe { read_volatile(&raw const self.0) != 0 }
    }
}

/// A structure of the kernel whose type the verifier knows.
#[derive(Clone, Copy)]
pub struct Object(u64);

impl Object {
    /// Reads the field at `offset`. The verifier rejects the program if there is no field of this size.
    #[inline(always)]
    pub fn read<T: Copy>(self, offset: &'static Offset) -> T {
        // SAFETY: the verifier permits only reads of fields, and a missing page reads as zeros.
        unsafe { *((self.0 + read_volatile(&raw const offset.0)) as *const T) }
    }

    /// The TCP part of a socket, if it belongs to a TCP connection.
    #[inline(always)]
    pub fn tcp(self) -> Option<Self> {
        // SAFETY: the verifier knows this helper, which takes a socket and returns it or null.
        let tcp = unsafe {
            let tcp: extern "C" fn(u64) -> u64 = transmute(SKC_TO_TCP_SOCK);
            tcp(self.0)
        };
        (tcp != 0).then_some(Self(tcp))
    }
}

/// The arguments of a trace point.
#[repr(transparent)]
pub struct Arguments([u64; 4]);

impl Arguments {
    /// The argument `N`, counted from 0. It must be a structure of the kernel.
    #[inline(always)]
    pub fn object<const N: usize>(&self) -> Object {
        Object(self.0[N])
    }

    /// The argument `N`, counted from 0. It must be an `int`.
    #[inline(always)]
    pub fn number<const N: usize>(&self) -> i32 {
        // SAFETY: it is a reference. The compiler must not read it ahead of a test of whether the argument exists.
        unsafe { read_volatile(&raw const self.0[N]) as i32 }
    }
}

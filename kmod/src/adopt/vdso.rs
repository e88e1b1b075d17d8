// SPDX-License-Identifier: GPL-2.0-only

//! The vdso of an arriving process. If this kernel's own vdso is equal to that with which the program was started, it
//! is mapped where the program expects it. Otherwise the program keeps its old vdso, whose functions are made to jump to
//! this kernel's own. See [`crate::image::vdso`].

use super::memory::free_place;
use super::parse::Parsed;
use super::Image;
use crate::base::params::{drops, Carried};
use crate::image::vdso;
use crate::image::{Mapping, Way};
use crate::puppet::{Next, Puppet, Syscall};
use crate::sys::fs::file::user_read;
use crate::sys::mm::caller::Caller;
use crate::sys::mm::{How, PAGE64};
use crate::sys::nr;
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// Maximum size of a vdso; today a vdso has two pages.
const MAX_BYTES: u64 = 16 * PAGE64;

/// One of the areas that a kernel maps into every program: its vdso, or data that belongs to it.
#[derive(Clone, Copy)]
struct Area {
    start: u64,
    end: u64,
    special: u32,
}

impl Area {
    fn bytes(&self) -> u64 {
        self.end.saturating_sub(self.start)
    }

    /// Its type, and where it starts and ends relative to the vdso.
    fn shape(&self, vdso: u64) -> (u32, u64, u64) {
        let offset = |at: u64| at.wrapping_sub(vdso);
        (self.special, offset(self.start), offset(self.end))
    }
}

/// Makes a list of areas from their starts, ends and types.
fn areas(all: impl Iterator<Item = (u64, u64, u32)>) -> Result<KVec<Area>> {
    let mut list = KVec::new();
    for (start, end, special) in all {
        let area = Area {
            start,
            end,
            special,
        };
        list.push(area, GFP_KERNEL)?;
    }
    Ok(list)
}

/// This kernel's areas in the caller.
fn all_of_caller() -> Result<KVec<Area>> {
    let (vmas, _) = Caller::new()?.memory().vmas()?;
    let native = vmas.iter().filter(|v| matches!(v.special, 1 | 2));
    areas(native.map(|v| (v.start, v.end, v.special)))
}

/// This kernel's own areas, in the order of their addresses, and the contents of its vdso.
pub(super) struct Native {
    areas: KVec<Area>,
    vdso: u64,
    bytes: KVVec<u8>,
    is_mapped: bool,
}

impl Native {
    /// The areas that are mapped in the caller.
    ///
    /// # Errors
    /// `ENOEXEC` when there is no vdso; `ENOMEM`, `EFAULT`.
    pub(super) fn of_caller() -> Result<Self> {
        let areas = all_of_caller()?;
        let vdso = areas.iter().find(|a| a.special == Mapping::VDSO);
        let vdso = *vdso.ok_or(ENOEXEC)?;
        Ok(Self {
            areas,
            vdso: vdso.start,
            bytes: read(vdso.start, vdso.end)?,
            is_mapped: true,
        })
    }

    /// The same for a process that was forked without these areas.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub(super) fn of_child(&self) -> Result<Self> {
        let mut native = Self {
            areas: KVec::new(),
            vdso: self.vdso,
            bytes: KVVec::new(),
            is_mapped: false,
        };
        native.areas.extend_from_slice(&self.areas, GFP_KERNEL)?;
        native.bytes.extend_from_slice(&self.bytes, GFP_KERNEL)?;
        Ok(native)
    }

    /// Takes the areas out of the caller's memory.
    pub(super) fn unmap(&mut self) -> Result {
        self.is_mapped = false;
        unmap(&self.areas)
    }

    /// Offset of the vdso in the range that the kernel maps.
    fn offset(&self) -> u64 {
        let first = self.areas.first();
        first.map_or(0, |a| self.vdso.saturating_sub(a.start))
    }

    /// Whether the program was started with an equal vdso: `old` are its areas, and `bytes` the contents of the one at
    /// `vdso`.
    fn is_same(&self, old: &[Area], vdso: u64, bytes: &[u8]) -> bool {
        let shapes = self.areas.iter().map(|a| a.shape(self.vdso));
        shapes.eq(old.iter().map(|a| a.shape(vdso)))
            && vdso::is_same(bytes, &self.bytes)
            && !drops(Carried::Vdso)
    }

    /// Unmaps the areas in `leader`, and returns the call that maps them again, with the vdso at `to`. Returns no call if
    /// they are there already.
    fn move_to(&mut self, leader: &Puppet, to: u64) -> Result<KVec<Syscall>> {
        let mut calls = KVec::new();
        if self.is_mapped && to == self.vdso {
            return Ok(calls);
        }
        let start = to.checked_sub(self.offset()).ok_or(EBADMSG)?;
        self.remove(leader)?;
        calls.push(map_at(start), GFP_KERNEL)?;
        self.vdso = to;
        self.is_mapped = true;
        Ok(calls)
    }

    /// Unmaps the areas in `leader`, if they are there.
    fn remove(&mut self, leader: &Puppet) -> Result {
        if self.is_mapped {
            let mut old = KVec::new();
            old.extend_from_slice(&self.areas, GFP_KERNEL)?;
            // All at once: the user may stop a deputy between two calls, and it must not be left with some of them.
            leader.act(move |_| unmap(&old).map(|()| Next::Stay))?;
            self.is_mapped = false;
        }
        Ok(())
    }
}

/// Unmaps the areas in the caller.
fn unmap(areas: &[Area]) -> Result {
    let me = Caller::new()?;
    areas.iter().try_for_each(|a| me.unmap(a.start, a.bytes()))
}

/// The call that maps this kernel's areas at `start`, or anywhere if that is 0. It fails if there are some already.
fn map_at(start: u64) -> Syscall {
    const MAP_VDSO_64: u64 = 0x2003;
    Syscall::new(nr::ARCH_PRCTL, &[MAP_VDSO_64, start])
}

/// Reads the caller's memory.
fn read(start: u64, end: u64) -> Result<KVVec<u8>> {
    let len = end.saturating_sub(start).min(MAX_BYTES);
    let mut bytes = KVVec::of_zeros(len as usize)?;
    user_read(&mut bytes, start)?;
    Ok(bytes)
}

/// The areas that are mapped in a deputy. They are mapped again if the program has unmapped its vdso, or if an earlier
/// return of the process has failed between unmapping and mapping them.
pub(super) fn native_of(leader: &Puppet) -> Result<Native> {
    match leader.ask(Native::of_caller) {
        Err(e) if e == ENOEXEC => {
            leader.act(|_| unmap(&all_of_caller()?).map(|()| Next::Stay))?;
            leader.call(map_at(0))?;
            leader.ask(Native::of_caller)
        }
        native => native,
    }
}

/// The vdso of a program that was started on another kernel.
struct Foreign {
    areas: KVec<Area>,
    bytes: KVVec<u8>,
}

/// How an arriving process gets its vdso.
pub(super) struct Vdso {
    native: Native,
    foreign: Option<Foreign>,
}

/// Decides where this kernel's areas go: to the addresses in the image, if the program has the same vdso. Otherwise they
/// go elsewhere, and [`Vdso::build`] maps the old ones as ordinary memory. Returns the calls that do the first part.
pub(super) fn plan(
    p: &Parsed<'_>,
    image: &Arc<Image>,
    leader: &Puppet,
    mut native: Native,
) -> Result<(KVec<Syscall>, Vdso)> {
    let kernels = p.mappings.iter().filter(|m| m.0.way == Way::Kernel as u32);
    let old = areas(kernels.map(|(m, _)| (m.start, m.end, m.special)))?;
    if old.is_empty() && p.mapping_at(vdso::address(&p.auxv)).is_none() {
        // The program has unmapped them.
        native.remove(leader)?;
        return Ok((
            KVec::new(),
            Vdso {
                native,
                foreign: None,
            },
        ));
    }
    let vdso = old.iter().find(|a| a.special == Mapping::VDSO).copied();
    let mut bytes = KVVec::new();
    if let Some(v) = vdso {
        for (_, data) in p.pages.iter().filter(|g| (v.start..v.end).contains(&g.0)) {
            bytes.extend_from_slice(data, GFP_KERNEL)?;
        }
        if bytes.len() as u64 != v.bytes() {
            return Err(EBADMSG);
        }
        if native.is_same(&old, v.start, &bytes) {
            let calls = native.move_to(leader, v.start)?;
            return Ok((
                calls,
                Vdso {
                    native,
                    foreign: None,
                },
            ));
        }
    }
    let image = image.clone();
    let to = leader.ask(move || free_place(&*Parsed::new(image.bytes())?))?;
    let calls = native.move_to(leader, to)?;
    let foreign = Some(Foreign { areas: old, bytes });
    Ok((calls, Vdso { native, foreign }))
}

impl Vdso {
    /// Maps the areas of a program that was started on another kernel. Runs in the process, before all other memory is
    /// mapped.
    ///
    /// # Errors
    /// `EEXIST` when this kernel's vdso is not where it should be; the errors of mapping memory.
    pub(super) fn build(&self) -> Result {
        let me = Caller::new()?;
        if !self.native.is_mapped {
            return Ok(());
        }
        // The kernel takes the address as a hint.
        if me.vdso() != self.native.vdso {
            return Err(EEXIST);
        }
        let Some(foreign) = &self.foreign else {
            return Ok(());
        };
        for a in &foreign.areas {
            let is_vdso = a.special == Mapping::VDSO;
            let how = How {
                prot: if is_vdso { 1 | 4 } else { 1 },
                ..How::default()
            };
            // The old data areas contain zeros. The old code takes this as a clock that it cannot read, and makes a
            // system call.
            me.map(None, a.start, a.bytes(), how, 0)?;
            if is_vdso {
                me.write_forced(a.start, &foreign.bytes)?;
            }
        }
        Ok(())
    }

    /// Makes each function of an old vdso jump to this kernel's own. Runs in the process, when its memory is there.
    ///
    /// # Errors
    /// `ENOEXEC` when the program has overwritten its vdso.
    pub(super) fn lead(&self, p: &Parsed<'_>) -> Result {
        let at = vdso::address(&p.auxv);
        let is_here = |m: &u32| *m == Way::Kernel as u32 || *m == Way::Eager as u32;
        // A program that has no vdso, or has mapped a file over it, does not use it.
        let old = p.mapping_at(at).filter(|m| is_here(&m.0.way));
        let Some((m, _)) = old.filter(|_| self.foreign.is_some()) else {
            return Ok(());
        };
        let mut bytes = read(at, m.end)?;
        if !vdso::lead(&mut bytes, &self.native.bytes, self.native.vdso) {
            return Err(ENOEXEC);
        }
        Caller::new()?.write_forced(at, &bytes)
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Checks memory that a thread keeps rewriting, and mappings of files.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Result, ensure};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::mm::MapFlags;

use crate::sys::{self, PAGE_BYTES};
use crate::waiting::{self, Check};

const PAGE_WORDS: usize = PAGE_BYTES / 8;

/// The words of a page in one of its versions. They do not compress, so rates are not flattered.
fn content(page: usize, version: u32) -> impl Iterator<Item = u64> {
    let first = (u64::from(version) << 40) + (page * PAGE_WORDS) as u64;
    (first..).map(|n| {
        let mixed = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ mixed >> 31).wrapping_mul(0xbf58_476d_1ce4_e5b9)
    })
}

fn verify(words: &[u64], page: usize, version: u32) -> Result<()> {
    let is_right = words
        .iter()
        .copied()
        .eq(content(page, version).take(PAGE_WORDS));
    ensure!(is_right, "page {page} has a wrong content");
    Ok(())
}

fn rewriter(pages: usize) -> Check {
    let mut words = Vec::with_capacity(pages * PAGE_WORDS);
    (0..pages).for_each(|page| words.extend(content(page, 0).take(PAGE_WORDS)));
    waiting::in_thread(move || {
        let (mut versions, mut page) = (vec![0; pages], 0);
        while waiting::goes_on() {
            page = (page + 7919) % pages;
            let words = &mut words[page * PAGE_WORDS..][..PAGE_WORDS];
            verify(words, page, versions[page])?;
            versions[page] += 1;
            for (word, new) in words.iter_mut().zip(content(page, versions[page])) {
                *word = new;
            }
        }
        let mut all = words.chunks(PAGE_WORDS).zip(versions).enumerate();
        all.try_for_each(|(page, (words, version))| verify(words, page, version))
    })
}

fn first_word(file: &File) -> Result<u64> {
    let mut word = [0; 8];
    file.read_exact_at(&mut word, 0)?;
    Ok(u64::from_ne_bytes(word))
}

pub(crate) fn prepare(bytes: usize) -> Result<Check> {
    let rewriter = rewriter(bytes.div_ceil(PAGE_BYTES).max(1));
    let create = |name| memfd_create(name, MemfdFlags::CLOEXEC).map(File::from);
    let (memfd, file) = (create("shared")?, create("private")?);
    let shared = sys::map(&memfd, MapFlags::SHARED)?;
    let private = sys::map(&file, MapFlags::PRIVATE)?;
    shared.store(1, SeqCst);
    private.store(2, SeqCst);
    Ok(Box::new(move || {
        ensure!(shared.swap(3, SeqCst) == 1, "shared memory has changed");
        ensure!(first_word(&memfd)? == 3, "shared memory has become private");
        ensure!(
            private.swap(4, SeqCst) == 2,
            "a private mapping has changed"
        );
        ensure!(
            first_word(&file)? == 0,
            "a private mapping has become shared"
        );
        rewriter()
    }))
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Replays the corpus of `fuzz/`, unchanged and with changes. So errors that the fuzzer found once are detected without
//! it.

use std::fs;
use std::path::{Path, PathBuf};

use super::*;
use crate::membership::local_state::{JoinAttempt, Store};
use crate::pki::Seal;
use crate::pki::certificate::from_pem;
use crate::pki::tls::{Identity, Known};

mod boundaries;
mod seeds;

type Target = (&'static str, fn(&[u8]));

/// Name and function of each target.
const TARGETS: [Target; 17] = [
    ("audit", audit::run),
    ("command", command::run),
    ("config", config::run),
    ("http", http::run),
    ("image", image::run),
    ("join", join::run),
    ("log", log::run),
    ("message", message::run),
    ("netlink", netlink::run),
    ("pki", pki::run),
    ("raft", raft::run),
    ("reboot", reboot::run),
    ("local_state", local_state::run),
    ("tls", tls::run),
    ("varlink", varlink::run),
    ("volume", volume::run),
    ("wire", wire::run),
];
/// Number of changed inputs per target. The slow target gets fewer.
const CHANGED: u64 = 300;
const CHANGED_SLOW: u64 = 20;
const SLOW: &str = "raft";
/// Maximum size of all files together.
const MAX_CORPUS_BYTES: usize = 300 * 1024;

fn corpus(target: &str) -> PathBuf {
    let fuzz = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus");
    fuzz.join(target)
}

/// The files of a target, sorted by name.
fn files(target: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(corpus(target)).unwrap();
    let mut paths: Vec<PathBuf> = entries.map(|e| e.unwrap().path()).collect();
    paths.sort();
    let read = |path: PathBuf| (path.clone(), fs::read(path).unwrap());
    paths.into_iter().map(read).collect()
}

/// xorshift64, Marsaglia, 2003.
struct Dice(u64);

impl Dice {
    fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % n.max(1) as u64).unwrap()
    }

    /// Makes up to four changes to `bytes`: truncates them, flips a bit, sets a byte, repeats or removes some bytes, or
    /// inserts bytes of `other`.
    fn change(&mut self, bytes: &mut Vec<u8>, other: &[u8]) {
        for _ in 0..=self.below(4) {
            let at = self.below(bytes.len());
            let end = (at + 1 + self.below(8)).min(bytes.len());
            match self.below(6) {
                0 => bytes.truncate(at),
                1 if at < end => bytes[at] ^= 1 << self.below(8),
                2 if at < end => bytes[at] = [0, 1, 0x7f, 0x80, 0xff][self.below(5)],
                3 if at < end => drop(bytes.splice(at..at, bytes[at..end].to_vec())),
                4 if at < end => drop(bytes.drain(at..end)),
                _ => {
                    let from = self.below(other.len());
                    let to = (from + self.below(64)).min(other.len());
                    drop(bytes.splice(at..at, other[from..to].to_vec()));
                }
            }
        }
    }
}

/// Writes the input to a file if it causes a panic.
struct Culprit<'a>(&'a str, &'a [u8]);

impl Drop for Culprit<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let path = std::env::temp_dir().join(format!("unum-fuzz-{}", self.0));
            drop(fs::write(&path, self.1));
            eprintln!("target {}: the bytes are in {}", self.0, path.display());
        }
    }
}

fn replay(name: &str) {
    let (_, run) = TARGETS.iter().find(|(n, _)| *n == name).unwrap();
    let files = files(name);
    assert!(!files.is_empty());
    for (_, bytes) in &files {
        let _culprit = Culprit(name, bytes);
        run(bytes);
    }
    let mut dice = Dice(20_531);
    let changed = if name == SLOW { CHANGED_SLOW } else { CHANGED };
    for _ in 0..changed {
        let (_, bytes) = &files[dice.below(files.len())];
        let (_, other) = &files[dice.below(files.len())];
        let mut bytes = bytes.clone();
        dice.change(&mut bytes, other);
        let _culprit = Culprit(name, &bytes);
        run(&bytes);
    }
}

macro_rules! replayed {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            replay(stringify!($name));
        })*
        const REPLAYED: &[&str] = &[$(stringify!($name)),*];
    };
}

mod corpus_of {
    use super::replay;

    replayed! { audit command config http image join log message netlink pki raft reboot local_state tls varlink volume wire }

    #[test]
    fn all_targets_are_replayed_and_fuzzed() {
        let targets: Vec<&str> = super::TARGETS.iter().map(|(name, _)| *name).collect();
        assert_eq!(REPLAYED, targets);
        let manifest = include_str!("../../../fuzz/Cargo.toml");
        for name in targets {
            assert!(
                manifest.contains(&format!("path = \"targets/{name}.rs\"")),
                "{name}"
            );
        }
    }
}

#[test]
fn the_corpus_is_small() {
    let all = TARGETS.iter().flat_map(|(name, _)| files(name));
    let bytes: usize = all.map(|(_, bytes)| bytes.len()).sum();
    assert!(bytes <= MAX_CORPUS_BYTES, "{bytes} bytes");
}

/// A power failure or a damaged disk may truncate the files that make this machine a node. A truncated file must be
/// rejected, or have the same meaning as before.
#[test]
fn a_file_cut_anywhere_is_refused_or_means_what_it_did() {
    let dir = scratch();
    let store = Store::open(dir.path()).unwrap();
    store.save_credentials(&credentials(2)).unwrap();
    store.save(&local_state::local_node()).unwrap();
    let (key, request) = crate::pki::request().unwrap();
    let ca_hash = "sha256:".to_owned() + &"0".repeat(64);
    let kept = JoinAttempt {
        ca_hash,
        key,
        request,
    };
    store.save_join_attempt(&kept).unwrap();
    Seal::create(&store.seal()).unwrap();
    let means = || -> Result<_, Box<dyn std::error::Error>> {
        let (local_node, credentials) = store.load()?.ok_or("no place")?;
        Identity::of(local_node.node, &credentials, Known::default())?;
        let certificates = [&credentials.ca, &credentials.node].map(|pem| from_pem(pem));
        let [ca, node] = certificates;
        let attempt = store.last_join_attempt()?.ok_or("no attempt")?;
        Seal::load(&store.seal())?;
        Ok((
            local_node,
            ca?,
            node?,
            attempt.ca_hash,
            attempt.key,
            attempt.request,
        ))
    };
    let whole = means().unwrap();
    for name in local_state::FILES {
        let path = dir.path().join(name);
        let bytes = fs::read(&path).unwrap();
        for cut in 0..bytes.len() {
            fs::write(&path, &bytes[..cut]).unwrap();
            if let Ok(found) = means() {
                assert_eq!(found, whole, "{name} cut at {cut}");
                assert!(bytes[cut..].trim_ascii().is_empty(), "{name} cut at {cut}");
            }
        }
        fs::write(&path, &bytes).unwrap();
    }
    assert_eq!(means().unwrap(), whole);
}

/// To be run by hand when a format has changed. Keys and certificates are new each time.
#[test]
#[ignore = "writes fuzz/corpus"]
fn write_corpus() {
    for (target, name, bytes) in seeds::all() {
        fs::create_dir_all(corpus(target)).unwrap();
        fs::write(corpus(target).join(name), bytes).unwrap();
    }
}

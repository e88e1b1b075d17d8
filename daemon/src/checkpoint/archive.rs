// SPDX-License-Identifier: MIT OR Apache-2.0

//! An image as one file in the hands of its user. Blocks.
//!
//! After the first line come the files of the image, its head last: each has a name (64 bytes, padded with zeros), a length (`u64`)
//! and its contents. Then follow the public key of the machine, and its Ed25519 signature of the SHA-256 of all before.
//! The module trusts an image like root, so nothing else is parsed until that is verified.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::Mutex;

use aws_lc_rs::digest::{Context, SHA256};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use super::error::{Result, damaged, declined, unavailable};
use super::format::{FIRST_LINE_BYTES, after_first_line, decode_head, encode_head, first_line};
use super::store::{Claim, HEAD, Store, files_of, hex, is_part};
use super::{Images, lock, wait};
use crate::transport::messages::checkpoint::Head;

const KEY: &str = "key";
/// The public keys of all machines that are or were nodes, in hexadecimal, are the ends of these names of values.
const KEYS: &str = "unum/image-key/";
const NAME_BYTES: usize = 64;
const MAX_FILES: usize = 2048;
const MAX_HEAD_BYTES: u64 = 16 << 20;

/// A stream, and the hash of what has passed.
struct Summed<T>(T, Context);

impl<T: Read> Read for Summed<T> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.0
            .read(to)
            .inspect(|bytes| self.1.update(&to[..*bytes]))
    }
}

impl<T: Write> Write for Summed<T> {
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        self.0
            .write(from)
            .inspect(|bytes| self.1.update(&from[..*bytes]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn next<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

fn copy(from: impl Read, to: &mut impl Write) -> io::Result<u64> {
    io::copy(&mut io::BufReader::with_capacity(256 << 10, from), to)
}

pub(super) fn pack(claim: &Claim, head: &Head, key: &Ed25519KeyPair, to: impl Write) -> Result<()> {
    let mut to = Summed(to, Context::new(&SHA256));
    to.write_all(&first_line(head))?;
    for name in files_of(head) {
        let title = |bytes: u64| {
            [
                format!("{name:\0<NAME_BYTES$}").as_bytes(),
                &bytes.to_le_bytes(),
            ]
            .concat()
        };
        if name == HEAD {
            let bytes = encode_head(head);
            to.write_all(&[title(bytes.len() as u64), bytes].concat())?;
        } else {
            let file = File::open(claim.path(&name))?;
            to.write_all(&title(file.metadata()?.len()))?;
            copy(file, &mut to)?;
        }
    }
    to.write_all(key.public_key().as_ref())?;
    Ok(to.0.write_all(key.sign(to.1.finish().as_ref()).as_ref())?)
}

/// Writes all files but the head, so they are deleted with the claim.
pub(super) fn unpack(
    claim: &Claim,
    from: impl Read,
    is_trusted: impl Fn(&[u8]) -> bool,
) -> Result<Head> {
    let (mut from, mut head) = (Summed(from, Context::new(&SHA256)), Vec::new());
    after_first_line(&next::<FIRST_LINE_BYTES>(&mut from)?)?;
    claim.make_directory()?;
    for _ in 0..MAX_FILES {
        let (name, bytes) = (
            next::<NAME_BYTES>(&mut from)?,
            u64::from_le_bytes(next(&mut from)?),
        );
        let name = str::from_utf8(&name)
            .unwrap_or_default()
            .trim_end_matches('\0');
        if name == HEAD {
            (&mut from)
                .take(bytes.min(MAX_HEAD_BYTES))
                .read_to_end(&mut head)?;
            break;
        }
        if !is_part(name) {
            return Err(damaged("it has an invalid name"));
        }
        let (mut file, mut contents) = (File::create(claim.path(name))?, (&mut from).take(bytes));
        while let written @ 1.. = copy((&mut contents).take(4 << 20), &mut file)? {
            claim.grow(written)?;
        }
    }
    let key = next::<32>(&mut from)?;
    let (signature, more) = (next::<64>(&mut from.0)?, from.0.read(&mut [0])?);
    if more != 0
        || UnparsedPublicKey::new(&ED25519, key)
            .verify(from.1.finish().as_ref(), &signature)
            .is_err()
    {
        return Err(damaged("its signature is wrong"));
    }
    match is_trusted(&key) {
        true => decode_head(&head),
        false => Err(declined(
            "image-foreign",
            "the image has the signature of a foreign machine: restart it where it was made",
        )),
    }
}

/// The key of this machine, which never expires.
pub(super) fn key(store: &Store) -> Result<Ed25519KeyPair> {
    static MAKING: Mutex<()> = Mutex::new(());
    let (_alone, failed) = (lock(&MAKING), || {
        unavailable("this machine has no valid key for images")
    });
    let seed = match store.read(KEY) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let mut seed = vec![0; 32];
            aws_lc_rs::rand::fill(&mut seed).map_err(|_| failed())?;
            store.write(KEY, &seed).map(|()| seed)?
        }
        seed => seed?,
    };
    Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| failed())
}

impl Images {
    pub(super) fn export(&self, claim: &Claim, head: &Head, to: impl Write) -> Result<()> {
        let key = key(&self.store)?;
        if let Some(node) = &self.here.node {
            let (membership, name) = (
                node.membership()?,
                format!("{KEYS}{}", hex(key.public_key().as_ref())),
            );
            if membership.state().kv.get(&name).is_none() {
                wait(membership.write(name, None, Some(self.here.own.to_string().into_bytes())))?;
            }
        }
        // The file may be restarted on any node.
        let mut peers = self.here.node.iter().flat_map(|node| node.peers());
        let mut head = head.clone();
        if peers.any(|peer| self.lacks_format(peer.node)) {
            head.format = head.format.min(2);
        }
        pack(claim, &head, &key, to)
    }

    pub(super) fn import(&self, claim: &Claim, from: impl Read) -> Result<Head> {
        let own = key(&self.store)?;
        let state = self
            .here
            .node
            .as_ref()
            .map(|node| wait(node.membership()?.read()))
            .transpose()?;
        let is_of_node = |key: &[u8]| {
            state
                .as_ref()
                .is_some_and(|state| state.kv.get(&format!("{KEYS}{}", hex(key))).is_some())
        };
        unpack(claim, from, |key| {
            key == own.public_key().as_ref() || is_of_node(key)
        })
    }
}

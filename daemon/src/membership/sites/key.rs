// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keys of WireGuard.

use std::fmt;

use aws_lc_rs::agreement::{PrivateKey, X25519};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use unum_api::failure::Failure;
use unum_api::hash::Hash;

/// A private, public or preshared key.
#[derive(Clone, Copy, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Key([u8; 32]);

impl Key {
    pub(crate) fn random() -> Result<Self, Failure> {
        let mut bytes = [0; 32];
        aws_lc_rs::rand::fill(&mut bytes)
            .map_err(|_| Failure::Unavailable("no random numbers".into()))?;
        Ok(Self(bytes))
    }

    pub(crate) fn derived(purpose: &str, secret: &[u8]) -> Self {
        Self(*Hash::of(&[b"unum tunnel ", purpose.as_bytes(), b"\0", secret].concat()).bytes())
    }

    /// The preshared key of two nodes with these halves.
    pub(crate) fn with(self, other: Self) -> Self {
        Self::derived(
            "pair",
            [self.min(other).0, self.max(other).0].as_flattened(),
        )
    }

    /// The private and the preshared key of whoever knows a token.
    pub(crate) fn of_token(secret: Hash) -> [Self; 2] {
        ["joiner", "token"].map(|purpose| Self::derived(purpose, secret.bytes()))
    }

    /// The form in which the kernel keeps a private key. It takes any other for a new key, and ends all sessions.
    pub(crate) fn clamped(mut self) -> Self {
        (self.0[0], self.0[31]) = (self.0[0] & 0xf8, self.0[31] & 0x7f | 0x40);
        self
    }

    pub(crate) fn public(self) -> Result<Self, Failure> {
        let public = || {
            PrivateKey::from_private_key(&X25519, &self.0)
                .ok()?
                .compute_public_key()
                .ok()?
                .as_ref()
                .try_into()
                .ok()
        };
        public()
            .map(Self)
            .ok_or_else(|| Failure::Unavailable("cannot compute a public key".into()))
    }
}

impl TryFrom<String> for Key {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD
            .decode(text)
            .ok()
            .and_then(|bytes| bytes.try_into().ok())
            .map(Self)
            .ok_or("no key")
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        BASE64_STANDARD.encode(key.0)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

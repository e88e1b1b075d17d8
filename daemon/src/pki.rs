// SPDX-License-Identifier: MIT OR Apache-2.0

//! The certificate authority (CA) of the cluster and the certificates of its nodes.
//!
//! A certificate identifies its node by the name `nN.ssi`, where N is the number of the node.

use ssi::proto::id::NodeId;

pub mod alone;
pub mod authority;
pub mod certificate;
pub mod seal;
pub mod ssh;
pub mod tls;
pub mod token;

pub use crate::pki::seal::Seal;
pub use authority::{Authority, Validity, name_of_key, request};
pub use certificate::{CaHash, ca_hash, expires, fingerprint, renew_at, starts};
pub use token::Token;

/// The name in the certificate of `node`.
pub fn node_name(node: NodeId) -> String {
    format!("{node}.ssi")
}

/// The certificates and the private key with which a node authenticates itself.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// Certificates of the CAs that the node trusts, PEM.
    pub ca: String,
    /// Private key and certificate of the node, PEM.
    pub node: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

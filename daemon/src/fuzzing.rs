// SPDX-License-Identifier: MIT OR Apache-2.0

//! Everything that reads bytes from outside has one function here. The fuzzer in `fuzz/` calls it, and so does a test
//! that replays the corpus with changes.
//!
//! A function panics if its input causes harm. It is no failure if the input is rejected. Where a function also
//! compares results, its documentation says so.

pub mod audit;
pub mod command;
pub mod config;
pub mod http;
pub mod image;
pub mod join;
pub mod local_state;
pub mod log;
mod machine;
pub mod message;
pub mod netlink;
pub mod pki;
pub mod raft;
pub mod reboot;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod varlink;
pub mod volume;
pub mod wire;

use std::path::Path;

use ssi::proto::id::NodeId;
use tempfile::TempDir;

use crate::pki::Credentials;

/// Directory for temporary files, in memory.
const MEMORY: &str = "/dev/shm";

/// Creates an empty directory, in memory if possible.
///
/// # Panics
/// When no directory can be created.
fn scratch() -> TempDir {
    let made = if Path::new(MEMORY).is_dir() {
        tempfile::tempdir_in(MEMORY)
    } else {
        tempfile::tempdir()
    };
    made.expect("a directory can be made")
}

/// The node with this number, which must be valid.
fn node(n: u16) -> NodeId {
    NodeId::new(n).expect("the number of a node")
}

/// A CA and its certificate, PEM. Each process creates its own.
fn authority() -> &'static (crate::pki::Authority, String) {
    static AUTHORITY: std::sync::OnceLock<(crate::pki::Authority, String)> =
        std::sync::OnceLock::new();
    AUTHORITY.get_or_init(|| crate::pki::Authority::new("fuzz").expect("an authority"))
}

/// Credentials of node `n`, issued by [`authority`].
fn credentials(n: u16) -> Credentials {
    let (authority, ca) = authority();
    let (key, request) = crate::pki::request().expect("a request");
    let addr = [127, 0, 0, 1].into();
    let validity = crate::pki::Validity::default();
    let cert = authority.sign(&request, node(n), addr, validity);
    Credentials {
        ca: ca.clone(),
        node: key + &cert.expect("a certificate"),
    }
}

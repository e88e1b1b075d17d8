// SPDX-License-Identifier: MIT OR Apache-2.0

//! TLS between the daemons. Only TLS 1.3 is used, and both sides need a certificate from the CA of the cluster. The key
//! exchange X25519MLKEM768 and the cipher AES-128-GCM are fixed. So no weaker ones can be negotiated, and the kernel
//! can take over every connection.
//!
//! A machine that wants to join has no certificate yet. It uses another application protocol, and identifies the
//! cluster by the hash of its CA. [`peer_of`] distinguishes the two cases: a successful handshake alone does not mean
//! that the client is a node.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use ssi::proto::id::{MAX_NODE, NodeId};

use crate::pki::Credentials;
use crate::pki::certificate::issued_by;
use crate::pki::{self, CaHash};

mod verify;

pub use verify::{Known, NotMeant};
use verify::{Pinned, Revoking};

/// The application protocol (ALPN) of nodes.
pub const PROTOCOL: &[u8] = b"unum/1";
/// The application protocol (ALPN) of machines that want to join.
pub const JOIN_PROTOCOL: &[u8] = b"unum-join/1";

/// The reason why this node has no valid identity.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A PEM text cannot be parsed.
    #[error("{what} cannot be read")]
    Read {
        /// The expected content.
        what: &'static str,
        /// The reason.
        source: rustls_pki_types::pem::Error,
    },
    /// The certificate belongs to another node.
    #[error("the certificate is not that of {0}")]
    OtherNode(NodeId),
    /// The certificates and the key do not belong together.
    #[error("certificate and private key do not match")]
    Fit(#[source] rustls::Error),
    /// The CA certificates cannot be used to verify other certificates.
    #[error("the CA's certificate cannot be used")]
    Authority(#[source] rustls::server::VerifierBuilderError),
    /// The certificate was not issued by any of the trusted CAs.
    #[error("the certificate is not from a trusted CA")]
    OtherAuthority,
}

/// The TLS configurations with which this node authenticates itself.
#[derive(Clone, Debug)]
pub struct Identity {
    /// For outgoing connections.
    pub client: Arc<ClientConfig>,
    /// For incoming connections.
    pub server: Arc<ServerConfig>,
}

/// The name in the certificate of `node`.
pub fn server_name(node: NodeId) -> ServerName<'static> {
    // The text is "n", a number and ".ssi", which is always a valid name.
    ServerName::try_from(pki::node_name(node)).unwrap_or(ServerName::IpAddress(
        std::net::Ipv4Addr::UNSPECIFIED.into(),
    ))
}

/// Whether `cert` belongs to `node`. The caller must have verified `cert` against the CA.
pub fn is_of(cert: &CertificateDer<'_>, node: NodeId) -> bool {
    ParsedCertificate::try_from(cert)
        .and_then(|c| verify_server_name(&c, &server_name(node)))
        .is_ok()
}

/// The node named in `cert`. The issuer is not checked.
pub fn node_of(cert: &CertificateDer<'_>) -> Option<NodeId> {
    (1..=MAX_NODE)
        .filter_map(NodeId::new)
        .find(|node| is_of(cert, *node))
}

/// The client of a successful handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer<'a> {
    /// A node of the cluster, with its certificate.
    Node(&'a CertificateDer<'static>),
    /// A machine that wants to join. It is not authenticated.
    Joiner,
}

/// The reason why a client is rejected after a successful handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The client uses the protocol of nodes, but has no certificate.
    #[error("a node without a certificate")]
    NoCertificate,
    /// The client wants to join, but already has a certificate.
    #[error("a machine that joins must not have a certificate")]
    Certificate,
    /// The client uses neither of the two protocols.
    #[error("another application protocol")]
    Protocol,
}

/// Classifies the client by the negotiated application protocol and the certificate with which it authenticated itself.
///
/// # Errors
/// [`Refused`], unless the client is a node with a certificate or a joining machine without one.
pub fn peer_of<'a>(
    protocol: Option<&[u8]>,
    cert: Option<&'a CertificateDer<'static>>,
) -> Result<Peer<'a>, Refused> {
    match (protocol, cert) {
        (Some(PROTOCOL), Some(cert)) => Ok(Peer::Node(cert)),
        (Some(PROTOCOL), None) => Err(Refused::NoCertificate),
        (Some(JOIN_PROTOCOL), None) => Ok(Peer::Joiner),
        (Some(JOIN_PROTOCOL), Some(_)) => Err(Refused::Certificate),
        _ => Err(Refused::Protocol),
    }
}

/// Settings that all client configurations share.
fn client(mut config: ClientConfig, protocol: &[u8]) -> Arc<ClientConfig> {
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    config.alpn_protocols = vec![protocol.to_vec()];
    Arc::new(config)
}

/// The client configuration for a machine that wants to join. The machine has no certificate. It accepts every node of
/// the CA with the hash `pin`, whatever the node's name is. It cannot check whether the node's certificate was revoked.
///
/// # Errors
/// [`Error::Fit`] when rustls does not support the required settings.
pub fn join_client(pin: CaHash) -> Result<Arc<ClientConfig>, Error> {
    let provider = provider();
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(Error::Fit)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Pinned { pin, provider }))
        .with_no_client_auth();
    Ok(client(config, JOIN_PROTOCOL))
}

/// For the clients of 9P, which have no certificate.
///
/// # Errors
/// When the library lacks the algorithms.
pub fn for_files(identity: &Identity) -> Result<Arc<ServerConfig>, rustls::Error> {
    // It prefers the hybrid key exchange, which socat does not offer.
    let builder = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into())
        .with_protocol_versions(&[&TLS13])?;
    let mut config = builder
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(&identity.server.cert_resolver));
    // A node that is led to this port asks for another protocol, and fails.
    config.alpn_protocols = vec![b"9P2000.L".to_vec()];
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        kx_groups: vec![aws_lc_rs::kx_group::X25519MLKEM768],
        cipher_suites: vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256],
        ..aws_lc_rs::default_provider()
    })
}

fn certificates(text: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let all = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|source| Error::Read { what, source })?;
    if all.is_empty() {
        let source = rustls_pki_types::pem::Error::NoItemsFound;
        Err(Error::Read { what, source })
    } else {
        Ok(all)
    }
}

/// The certificate of the node in `credentials`.
///
/// # Errors
/// [`Error::Read`].
pub fn own_certificate(credentials: &Credentials) -> Result<CertificateDer<'static>, Error> {
    Ok(certificates(&credentials.node, "the node's certificate")?.remove(0))
}

impl Identity {
    /// The identity of the node `own`. `known` lists the certificates with special treatment. All CAs in `credentials`
    /// are trusted.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn of(own: NodeId, credentials: &Credentials, known: Known) -> Result<Self, Error> {
        let chain = certificates(&credentials.node, "the node's certificate")?;
        let key = PrivateKeyDer::from_pem_slice(credentials.node.as_bytes()).map_err(|source| {
            Error::Read {
                what: "the node's key",
                source,
            }
        })?;
        let authorities = certificates(&credentials.ca, "the CA's certificate")?;
        let mut roots = RootCertStore::empty();
        for cert in &authorities {
            roots.add(cert.clone()).map_err(Error::Fit)?;
        }
        let cert = chain.first().filter(|c| is_of(c, own));
        let cert = cert.ok_or(Error::OtherNode(own))?;
        let ca = authorities.into_iter().find(|ca| issued_by(cert, ca));
        let ca = ca.ok_or(Error::OtherAuthority)?;
        Self::new(provider(), Arc::new(roots), known, chain, ca, key)
    }

    fn new(
        provider: Arc<CryptoProvider>,
        roots: Arc<RootCertStore>,
        known: Known,
        chain: Vec<CertificateDer<'static>>,
        ca: CertificateDer<'static>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, Error> {
        let servers: Arc<dyn ServerCertVerifier> =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(Error::Authority)?;
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(Error::Fit)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Revoking {
                known: known.clone(),
                inner: servers,
            }))
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(Error::Fit)?;
        config.enable_secret_extraction = true;
        let client = client(config, PROTOCOL);

        // A machine that wants to join has no certificate: see `peer_of`.
        let clients: Arc<dyn ClientCertVerifier> =
            WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
                .allow_unauthenticated()
                .build()
                .map_err(Error::Authority)?;
        let mut shown = chain;
        if shown.last() != Some(&ca) {
            // A machine that wants to join identifies the cluster by this certificate.
            shown.push(ca);
        }
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(Error::Fit)?
            .with_client_cert_verifier(Arc::new(Revoking {
                known,
                inner: clients,
            }))
            .with_single_cert(shown, key)
            .map_err(Error::Fit)?;
        server.enable_secret_extraction = true;
        // A session ticket would be a record after the handshake. Nothing reads it once the kernel
        // has taken over the connection.
        server.send_tls13_tickets = 0;
        server.alpn_protocols = vec![PROTOCOL.to_vec(), JOIN_PROTOCOL.to_vec()];
        Ok(Self {
            client,
            server: Arc::new(server),
        })
    }
}

/// A CA that creates the identities of nodes, for tests.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    pub(crate) struct Authority {
        ca: pki::Authority,
        pub(crate) pem: String,
    }

    impl Authority {
        pub(crate) fn new() -> Self {
            let (ca, pem) = pki::Authority::new("test").unwrap();
            Self { ca, pem }
        }

        pub(crate) fn credentials(&self, node: u16) -> Credentials {
            let (key, request) = pki::request().unwrap();
            let addr = "127.0.0.1".parse().unwrap();
            let node = NodeId::new(node).unwrap();
            let cert = self.ca.sign(&request, node, addr, pki::Validity::default());
            Credentials {
                ca: self.pem.clone(),
                node: key + &cert.unwrap(),
            }
        }

        pub(crate) fn identity(&self, node: u16) -> Identity {
            let credentials = self.credentials(node);
            Identity::of(NodeId::new(node).unwrap(), &credentials, Known::default()).unwrap()
        }
    }
}

#[cfg(test)]
mod tests;

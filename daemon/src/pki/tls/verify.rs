// SPDX-License-Identifier: MIT OR Apache-2.0

//! Verification of certificates.
//!
//! Nodes accept certificates of the cluster's CAs, except revoked ones. A certificate that has expired or is not valid
//! yet is accepted only if the replicated state lists it as the current certificate of a node. A machine that is not in
//! the cluster yet accepts the CA whose hash it was given.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, PeerMisbehaved,
    RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use unum_api::hash::Hash;
use unum_state::reach::Reach;

use super::{node_of, server_name};
use crate::pki::certificate::is_authority;
use crate::pki::{CaHash, fingerprint};

/// Certificates with special treatment according to the replicated state, by their fingerprints.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// Revoked certificates.
    pub revoked: BTreeSet<Hash>,
    /// The current certificates of the nodes. They are accepted at any time. Otherwise, a cluster that was switched off
    /// for longer than their lifetime could not even commit new ones, and a node whose clock was wrong when it got its
    /// certificate would be locked out.
    pub present: BTreeSet<Hash>,
}

/// Rejects revoked certificates. Everything else is left to `inner`, which does not compare the validity period of a
/// node's current certificate with the clock.
#[derive(Debug)]
pub(super) struct Revoking<V: ?Sized> {
    pub(super) known: Known,
    pub(super) inner: Arc<V>,
}

impl<V: ?Sized> Revoking<V> {
    /// Verifies `cert` with `verify`, which gets the time for which the certificate must be valid.
    fn check<T>(
        &self,
        cert: &CertificateDer<'_>,
        now: UnixTime,
        verify: impl Fn(UnixTime) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let fingerprint = fingerprint(cert);
        let is_present = self.known.present.contains(&fingerprint);
        let verified = match verify(now) {
            Err(Error::InvalidCertificate(
                CertificateError::ExpiredContext {
                    not_after: valid, ..
                }
                | CertificateError::NotValidYetContext {
                    not_before: valid, ..
                },
            )) if is_present => verify(valid),
            verified => verified,
        }?;
        match self.known.revoked.contains(&fingerprint) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(verified),
        }
    }
}

/// The error for signatures of TLS 1.2, which is never enabled.
fn tls12() -> Error {
    PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into()
}

impl ServerCertVerifier for Revoking<dyn ServerCertVerifier> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(end_entity, now, |now| {
            let inner = &self.inner;
            inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        })
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Revoking<dyn ClientCertVerifier> {
    fn offer_client_auth(&self) -> bool {
        self.inner.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(end_entity, now, |now| {
            self.inner
                .verify_client_cert(end_entity, intermediates, now)
        })
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// The reason why the other side is not considered a node of the expected cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotMeant {
    /// The other side sent no certificate besides its own.
    #[error("the machine that answers does not send the certificate of its CA")]
    NoAuthority,
    /// The hash of the CA is different.
    #[error("the machine that answers has another CA than the one with the given hash")]
    OtherAuthority,
    /// The certificate does not belong to a node.
    #[error("the machine that answers is not a node")]
    NoNode,
    /// It belongs to an edge node.
    #[error("the machine that answers is an edge node")]
    Edge,
}

impl From<NotMeant> for Error {
    fn from(why: NotMeant) -> Self {
        CertificateError::Other(OtherError(Arc::new(why))).into()
    }
}

/// Accepts every server of the CA with a known hash.
#[derive(Debug)]
pub(super) struct Pinned {
    pub(super) pin: CaHash,
    pub(super) provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (ca, between) = intermediates.split_last().ok_or(NotMeant::NoAuthority)?;
        if CaHash::of(ca).map_err(|_| CertificateError::BadEncoding)? != self.pin {
            return Err(NotMeant::OtherAuthority.into());
        }
        // The library does not check whether a root certificate may issue others, so this is
        // checked here.
        if !is_authority(ca) {
            return Err(NotMeant::NoAuthority.into());
        }
        let node = node_of(end_entity).ok_or(NotMeant::NoNode)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(
            Arc::new(roots),
            Arc::clone(&self.provider),
        )
        .build()
        .map_err(|e| Error::General(e.to_string()))?;
        let verify =
            |name| verifier.verify_server_cert(end_entity, between, &name, ocsp_response, now);
        // It would get a token for a server.
        if verify(ServerName::from(Reach::Edge.in_tunnel(node))).is_ok() {
            return Err(NotMeant::Edge.into());
        }
        verify(server_name(node))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

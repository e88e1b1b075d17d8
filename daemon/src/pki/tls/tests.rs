// SPDX-License-Identifier: MIT OR Apache-2.0

//! Handshakes in memory: which ones succeed, and which ones fail.

use std::collections::BTreeSet;
use std::time::Duration;

use rustls::{CertificateError, ClientConnection, ServerConnection};

use super::*;
use crate::pki::{Authority, Validity, fingerprint, request};

fn node(n: u16) -> NodeId {
    NodeId::new(n).unwrap()
}

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
}

/// The error for a certificate whose issuer has the right name but another key.
const NOT_SIGNED: CertificateError = CertificateError::BadSignature;

/// Certificate and private key of a node.
struct Own {
    cert: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
}

fn certify(authority: &Authority, n: u16, validity: Validity) -> Own {
    let (key, csr) = request().unwrap();
    let addr = "127.0.0.1".parse().unwrap();
    let cert = authority.sign(&csr, node(n), addr, validity).unwrap();
    Own {
        cert: der(&cert),
        key: PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
    }
}

/// A node that trusts the CAs `roots`, rejects `revoked`, and sends the certificates `shown` with its own.
fn identity(own: &Own, roots: &[&str], revoked: &[&Own], shown: &str) -> Identity {
    identity_with(provider(), own, roots, revoked, shown)
}

fn identity_with(
    provider: Arc<CryptoProvider>,
    own: &Own,
    roots: &[&str],
    revoked: &[&Own],
    shown: &str,
) -> Identity {
    let mut store = RootCertStore::empty();
    for root in roots {
        store.add(der(root)).unwrap();
    }
    let known = Known {
        revoked: revoked.iter().map(|o| fingerprint(&o.cert)).collect(),
        present: BTreeSet::new(),
    };
    let chain = vec![own.cert.clone()];
    Identity::new(
        provider,
        Arc::new(store),
        known,
        chain,
        der(shown),
        own.key.clone_key(),
    )
    .unwrap()
}

/// Carries out a handshake. Returns the error of the side that fails first.
fn shake(
    client: &Arc<ClientConfig>,
    server: &Arc<ServerConfig>,
    name: u16,
) -> Result<(ClientConnection, ServerConnection), rustls::Error> {
    let mut a = ClientConnection::new(Arc::clone(client), server_name(node(name))).unwrap();
    let mut b = ServerConnection::new(Arc::clone(server)).unwrap();
    while a.is_handshaking() || b.is_handshaking() {
        let mut wire = Vec::new();
        while a.wants_write() {
            a.write_tls(&mut wire).unwrap();
        }
        let mut rest = &wire[..];
        while !rest.is_empty() {
            b.read_tls(&mut rest).unwrap();
            b.process_new_packets()?;
        }
        wire.clear();
        while b.wants_write() {
            b.write_tls(&mut wire).unwrap();
        }
        let mut rest = &wire[..];
        while !rest.is_empty() {
            a.read_tls(&mut rest).unwrap();
            a.process_new_packets()?;
        }
    }
    Ok((a, b))
}

/// The client as the server classifies it.
fn judged(server: &ServerConnection) -> Result<Peer<'_>, Refused> {
    let cert = server.peer_certificates().and_then(|c| c.first());
    peer_of(server.alpn_protocol(), cert)
}

fn refusal<T>(result: Result<T, rustls::Error>) -> CertificateError {
    match result.err() {
        Some(rustls::Error::InvalidCertificate(why)) => why,
        other => panic!("{other:?}"),
    }
}

fn reason<T>(result: Result<T, rustls::Error>) -> NotMeant {
    match refusal(result) {
        CertificateError::Other(why) => *why.0.downcast_ref::<NotMeant>().unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_machine_joins_at_any_node_of_the_authority_it_knows() {
    let (authority, pem) = Authority::new("here").unwrap();
    let client = join_client(pki::ca_hash(&pem).unwrap()).unwrap();
    for n in [1, 17, 31] {
        let own = certify(&authority, n, Validity::default());
        let server = identity(&own, &[&pem], &[], &pem).server;
        // The client connects to a name that no node has.
        let (a, b) = shake(&client, &server, 9).unwrap();
        assert_eq!(judged(&b), Ok(Peer::Joiner));
        let shown = a.peer_certificates().unwrap();
        assert_eq!(node_of(&shown[0]), NodeId::new(n));
        assert_eq!(shown[1], der(&pem));
        assert_eq!(
            a.negotiated_key_exchange_group().unwrap().name(),
            rustls::NamedGroup::X25519MLKEM768
        );
    }
}

#[test]
fn whoever_does_not_belong_to_the_known_authority_is_not_joined() {
    let (authority, pem) = Authority::new("here").unwrap();
    let (other, other_pem) = Authority::new("here").unwrap();
    let client = join_client(pki::ca_hash(&pem).unwrap()).unwrap();
    let join = |own: &Own, shown: &str| {
        let server = identity(own, &[shown], &[], shown).server;
        shake(&client, &server, 1)
    };
    let good = certify(&authority, 1, Validity::default());
    assert!(join(&good, &pem).is_ok());

    let (key, csr) = request().unwrap();
    let cert = authority
        .sign(
            &csr,
            node(1),
            [169, 254, 197, 1].into(),
            Validity::default(),
        )
        .unwrap();
    let edge = Own {
        cert: der(&cert),
        key: PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
    };
    assert_eq!(reason(join(&edge, &pem)), NotMeant::Edge);

    let foreign = certify(&other, 1, Validity::default());
    assert_eq!(reason(join(&foreign, &other_pem)), NotMeant::OtherAuthority);
    // A CA certificate is public, so sending it proves nothing.
    assert_eq!(refusal(join(&foreign, &pem)), NOT_SIGNED);

    let old = certify(
        &authority,
        1,
        Validity::starting(1_700_000_000_000, Duration::from_secs(60)),
    );
    assert!(matches!(
        refusal(join(&old, &pem)),
        CertificateError::ExpiredContext { .. }
    ));
}

#[test]
fn a_self_signed_impostor_is_not_joined() {
    let (_, pem) = Authority::new("here").unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(vec!["n1.ssi".to_owned()]).unwrap();
    let cert = params.self_signed(&key).unwrap();
    let own = Own {
        cert: cert.der().clone(),
        key: PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap(),
    };
    let join = |pin: CaHash, shown: &str| {
        let server = identity(&own, &[&pem], &[], shown).server;
        shake(&join_client(pin).unwrap(), &server, 1)
    };
    let pin = pki::ca_hash(&pem).unwrap();
    let itself = cert.pem();
    // The certificate alone, with the certificate of another CA, and with the right one.
    assert_eq!(reason(join(pin, &itself)), NotMeant::NoAuthority);
    let (_, other) = Authority::new("here").unwrap();
    assert_eq!(reason(join(pin, &other)), NotMeant::OtherAuthority);
    assert_eq!(refusal(join(pin, &pem)), CertificateError::UnknownIssuer);
    // Even if the hash is that of this certificate, it is rejected because it is not a CA
    // certificate.
    let its = CaHash::of(cert.der()).unwrap();
    assert_eq!(reason(join(its, &itself)), NotMeant::NoAuthority);
}

#[test]
fn who_speaks_as_a_node_has_a_certificate() {
    let (authority, pem) = Authority::new("here").unwrap();
    let own = [1, 2].map(|n| certify(&authority, n, Validity::default()));
    let [one, two] = [&own[0], &own[1]].map(|o| identity(o, &[&pem], &[], &pem));
    let (_, b) = shake(&one.client, &two.server, 2).unwrap();
    assert_eq!(judged(&b), Ok(Peer::Node(&own[0].cert)));

    let speaking = |protocol: &[&[u8]], from: &Arc<ClientConfig>| {
        let mut config = ClientConfig::clone(from);
        config.alpn_protocols = protocol.iter().map(|p| p.to_vec()).collect();
        shake(&Arc::new(config), &two.server, 2)
    };
    let bare = join_client(pki::ca_hash(&pem).unwrap()).unwrap();
    for protocol in [&[PROTOCOL][..], &[JOIN_PROTOCOL, PROTOCOL]] {
        let (_, b) = speaking(protocol, &bare).unwrap();
        assert_eq!(judged(&b), Err(Refused::NoCertificate));
    }
    let (_, b) = speaking(&[JOIN_PROTOCOL], &one.client).unwrap();
    assert_eq!(judged(&b), Err(Refused::Certificate));
    for from in [&bare, &one.client] {
        let (_, b) = speaking(&[], from).unwrap();
        assert_eq!(judged(&b), Err(Refused::Protocol));
        assert!(matches!(
            speaking(&[b"http/1.1"], from),
            Err(rustls::Error::NoApplicationProtocol)
        ));
    }
}

#[test]
fn a_revoked_certificate_is_refused_on_both_sides() {
    let (authority, pem) = Authority::new("here").unwrap();
    let [bad, again, other] = [1, 1, 2].map(|n| certify(&authority, n, Validity::default()));
    let strict = identity(&other, &[&pem], &[&bad], &pem);
    let revoked = identity(&bad, &[&pem], &[], &pem);
    let renewed = identity(&again, &[&pem], &[], &pem);
    for error in [
        shake(&revoked.client, &strict.server, 2).err().unwrap(),
        shake(&strict.client, &revoked.server, 1).err().unwrap(),
    ] {
        assert_eq!(
            error,
            rustls::Error::InvalidCertificate(CertificateError::Revoked)
        );
        let said = error.to_string().to_lowercase();
        assert!(said.contains("revoked"), "{said}");
    }
    // The same node is accepted with another certificate.
    assert!(shake(&renewed.client, &strict.server, 2).is_ok());
    assert!(shake(&strict.client, &renewed.server, 1).is_ok());
}

#[test]
fn an_expired_certificate_is_refused_on_both_sides() {
    let (authority, pem) = Authority::new("here").unwrap();
    let past = Validity::starting(1_700_000_000_000, Duration::from_secs(60));
    let (old, good) = (
        certify(&authority, 1, past),
        certify(&authority, 2, Validity::default()),
    );
    let old = identity(&old, &[&pem], &[], &pem);
    let good = identity(&good, &[&pem], &[], &pem);
    for why in [
        refusal(shake(&old.client, &good.server, 2)),
        refusal(shake(&good.client, &old.server, 1)),
    ] {
        assert!(
            matches!(why, CertificateError::ExpiredContext { .. }),
            "{why:?}"
        );
    }
}

/// The clock of a voter was wrong when it issued its own certificate, or the clock of the other side is wrong now.
#[test]
fn the_current_certificate_of_a_node_is_accepted_whatever_the_clocks_say() {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let (authority, pem) = Authority::new("here").unwrap();
    let now_ms = crate::base::clock::now_ms();
    let then = |days: u32| now_ms + u64::try_from((DAY * days).as_millis()).unwrap();
    let past = Validity::starting(1_700_000_000_000, DAY);
    let future = Validity::starting(then(60), 90 * DAY);
    let good = certify(&authority, 2, Validity::default());
    for odd in [past, future] {
        let odd = certify(&authority, 1, odd);
        let itself = identity(&odd, &[&pem], &[], &pem);
        let knowing = |present: &[&Own], revoked: &[&Own]| {
            let prints = |of: &[&Own]| of.iter().map(|o| fingerprint(&o.cert)).collect();
            let known = Known {
                revoked: prints(revoked),
                present: prints(present),
            };
            let mut store = RootCertStore::empty();
            store.add(der(&pem)).unwrap();
            let (chain, key) = (vec![good.cert.clone()], good.key.clone_key());
            Identity::new(provider(), Arc::new(store), known, chain, der(&pem), key).unwrap()
        };
        let shakes = |other: &Identity| {
            let served = shake(&itself.client, &other.server, 2).map(drop);
            let asked = shake(&other.client, &itself.server, 1).map(drop);
            [served, asked]
        };
        assert_eq!(shakes(&knowing(&[&odd], &[])), [Ok(()), Ok(())]);
        for refused in [knowing(&[], &[]), knowing(&[&odd], &[&odd])] {
            assert!(shakes(&refused).iter().all(Result::is_err));
        }
    }
}

#[test]
fn while_the_authority_changes_both_are_believed() {
    let (old, old_pem) = Authority::new("here").unwrap();
    let (new, new_pem) = Authority::new("here").unwrap();
    let both = [old_pem.as_str(), new_pem.as_str()];
    let own = [
        certify(&old, 1, Validity::default()),
        certify(&new, 2, Validity::default()),
    ];
    let one = identity(&own[0], &both, &[], &old_pem);
    let two = identity(&own[1], &both, &[], &new_pem);
    assert!(shake(&one.client, &two.server, 2).is_ok());
    assert!(shake(&two.client, &one.server, 1).is_ok());
    let after = identity(&own[1], &both[1..], &[], &new_pem);
    assert_eq!(refusal(shake(&one.client, &after.server, 2)), NOT_SIGNED);
}

#[test]
fn a_certificate_is_of_one_node() {
    let authority = testing::Authority::new();
    let cert = own_certificate(&authority.credentials(2)).unwrap();
    assert!(is_of(&cert, NodeId::new(2).unwrap()));
    assert!(!is_of(&cert, NodeId::new(1).unwrap()));
    assert!(!is_of(&cert, NodeId::new(22).unwrap()));
}

#[test]
fn wrong_credentials_are_refused() {
    let authority = testing::Authority::new();
    let good = authority.credentials(1);
    let load = |c: &Credentials| Identity::of(node(1), c, Known::default());
    assert!(load(&good).is_ok());
    let with = |node: String| Credentials {
        node,
        ..good.clone()
    };
    let other = authority.credentials(2);
    assert!(matches!(load(&other), Err(Error::OtherNode(_))));
    let (key, _) = good.node.split_once("-----BEGIN CERTIFICATE").unwrap();
    let (_, cert) = other.node.split_once("-----BEGIN CERTIFICATE").unwrap();
    let mixed = with(format!("{key}-----BEGIN CERTIFICATE{cert}"));
    assert!(Identity::of(node(2), &mixed, Known::default()).is_err());
    assert!(matches!(
        load(&with(key.to_owned())),
        Err(Error::Read { .. })
    ));
    let foreign = Credentials {
        ca: testing::Authority::new().pem,
        ..good.clone()
    };
    assert!(matches!(load(&foreign), Err(Error::OtherAuthority)));
}

/// Clients and servers with a weaker key exchange or cipher are rejected, even if everything else is right.
#[test]
fn whoever_offers_another_key_exchange_or_cipher_is_not_spoken_with() {
    use rustls::{AlertDescription, Error, PeerIncompatible};
    let (authority, pem) = Authority::new("here").unwrap();
    let own = certify(&authority, 1, Validity::default());
    let ours = identity(&own, &[&pem], &[], &pem);
    let groups = [
        aws_lc_rs::kx_group::X25519,
        aws_lc_rs::kx_group::SECP256R1,
        aws_lc_rs::kx_group::SECP384R1,
        aws_lc_rs::kx_group::MLKEM768,
    ];
    let of_groups = groups.map(|group| CryptoProvider {
        kx_groups: vec![group],
        ..(*provider()).clone()
    });
    let suites = [
        aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384,
        aws_lc_rs::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    let of_suites = suites.map(|suite| CryptoProvider {
        cipher_suites: vec![suite],
        ..(*provider()).clone()
    });
    for other in of_groups.into_iter().chain(of_suites) {
        let what = format!("{:?} {:?}", other.kx_groups, other.cipher_suites);
        let theirs = identity_with(Arc::new(other), &own, &[&pem], &[], &pem);
        for (client, server) in [(&theirs, &ours), (&ours, &theirs)] {
            let shaken = shake(&client.client, &server.server, 1);
            assert!(
                matches!(
                    shaken,
                    Err(Error::PeerIncompatible(
                        PeerIncompatible::NoKxGroupsInCommon
                            | PeerIncompatible::NoCipherSuitesInCommon
                    ) | Error::AlertReceived(AlertDescription::HandshakeFailure))
                ),
                "{what}: {:?}",
                shaken.err()
            );
        }
    }
    assert!(shake(&ours.client, &ours.server, 1).is_ok());
}

/// A measurement, not a test: the cost of the post-quantum key exchange compared with the classical one. `make bench`
/// runs it with optimizations.
#[test]
#[ignore = "a figure"]
fn figure_of_a_handshake() {
    const ROUNDS: usize = 400;
    let (authority, pem) = Authority::new("here").unwrap();
    let own = certify(&authority, 1, Validity::default());
    let classical = Arc::new(CryptoProvider {
        kx_groups: vec![aws_lc_rs::kx_group::X25519],
        ..(*provider()).clone()
    });
    let (hybrid, classical) = (
        identity(&own, &[&pem], &[], &pem),
        identity_with(classical, &own, &[&pem], &[], &pem),
    );
    let time = |identity: &Identity| {
        let start = std::time::Instant::now();
        shake(&identity.client, &identity.server, 1).unwrap();
        start.elapsed().as_secs_f64() * 1e6
    };
    // The two alternate, so that both run under the same conditions.
    let both = (0..ROUNDS).map(|_| (time(&hybrid), time(&classical)));
    let (mut h, mut c): (Vec<f64>, Vec<f64>) = both.unzip();
    h.sort_by(f64::total_cmp);
    c.sort_by(f64::total_cmp);
    let (h, c) = (h[ROUNDS / 2], c[ROUNDS / 2]);
    println!(
        "handshake, X25519MLKEM768 / X25519: {:.3}  aim: at most 2\n    {h:.0} us, {c:.0} us, both sides together",
        h / c
    );
}

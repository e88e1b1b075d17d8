// SPDX-License-Identifier: MIT OR Apache-2.0

//! Host certificates of OpenSSH, as `ssh-keygen -s CA -h` makes them: see its `PROTOCOL.certkeys`.
//!
//! The CA of the cluster signs them, so there is no second key to keep, hand on and replace. A signature for one purpose
//! is of no use for the other: what is signed here begins with a zero byte, and a certificate of X.509 never does.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::authority::Authority;
use super::certificate::{self, NoCertificate};

/// The algorithms of the host keys that can get a certificate, the best first.
const ALGORITHMS: [&str; 3] = ["ssh-ed25519", "ecdsa-sha2-nistp256", "ssh-rsa"];
/// The names that OpenSSH has for the algorithm and the curve of the CA.
const CA_ALGORITHM: &str = "ecdsa-sha2-nistp256";
const CA_CURVE: &str = "nistp256";
/// Length of each of the two numbers of a signature.
const NUMBER_BYTES: usize = 32;
const NONCE_BYTES: usize = 32;
/// The type of the certificates of hosts. Nobody can log in with one.
const FOR_HOST: u32 = 2;

/// The CA has not signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the CA cannot sign")]
pub struct NotSigned;

/// What a host certificate says: that a CA knows a key as that of a host with certain names. It does not expire, because
/// logins must work while the daemon does not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The name of the certificate's algorithm.
    algorithm: String,
    /// The fields between the nonce and the signature.
    fields: Vec<u8>,
}

impl Claim {
    /// The claim of the CA with the certificate `ca_pem` about the best of `keys`, which have the form of `known_hosts`.
    /// There is none without a suitable key, or without a name: such a certificate would be valid for every host.
    pub fn new(ca_pem: &str, keys: &[&str], names: &[String]) -> Option<Self> {
        let (algorithm, mut fields) = ALGORITHMS.into_iter().find_map(|algorithm| {
            let numbers = keys.iter().find_map(|key| numbers_of(key, algorithm))?;
            Some((algorithm, numbers))
        })?;
        let (serial, valid_from, valid_until) = (0_u64, 0_u64, u64::MAX);
        fields.extend(serial.to_be_bytes());
        fields.extend(FOR_HOST.to_be_bytes());
        let (id, principals) = (names.first()?, strings(names));
        fields.extend(strings([id.as_bytes(), &principals]));
        fields.extend(valid_from.to_be_bytes());
        fields.extend(valid_until.to_be_bytes());
        // No critical options, no extensions, and a field that is reserved.
        fields.extend(strings(["", "", ""]));
        fields.extend(strings([key_of_ca(ca_pem).ok()?]));
        Some(Self {
            algorithm: format!("{algorithm}-cert-v01@openssh.com"),
            fields,
        })
    }

    /// Makes the certificate. `authority` has to be the CA of the claim.
    ///
    /// # Errors
    /// [`NotSigned`].
    pub fn sign(&self, authority: &Authority) -> Result<Vec<u8>, NotSigned> {
        let mut nonce = [0; NONCE_BYTES];
        aws_lc_rs::rand::fill(&mut nonce).map_err(|_| NotSigned)?;
        let mut certificate = strings([self.algorithm.as_bytes(), &nonce]);
        certificate.extend(&self.fields);
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &authority.key_der());
        let key = key.map_err(|_| NotSigned)?;
        let signature = key.sign(&SystemRandom::new(), &certificate);
        let signature = signature.map_err(|_| NotSigned)?;
        let numbers = strings(signature.as_ref().chunks(NUMBER_BYTES).map(mpint));
        certificate.extend(strings([strings([CA_ALGORITHM.as_bytes(), &numbers])]));
        Ok(certificate)
    }

    /// The line from which sshd reads `certificate`, if that makes this claim. The signature is left to the clients.
    pub fn line(&self, certificate: &[u8]) -> Option<String> {
        let rest = certificate.strip_prefix(strings([&self.algorithm]).as_slice())?;
        let fields = rest.get(size_of::<u32>() + NONCE_BYTES..)?;
        let line = || format!("{} {}", self.algorithm, STANDARD.encode(certificate));
        fields.starts_with(&self.fields).then(line)
    }

    /// Whether `line` has a certificate that makes this claim.
    pub fn is_made_by(&self, line: &str) -> bool {
        decode(line, &self.algorithm).is_some_and(|certificate| self.line(&certificate).is_some())
    }
}

/// The public key of the CA with the certificate `ca_pem`, in the form of `known_hosts`.
///
/// # Errors
/// [`NoCertificate`].
pub fn public_key(ca_pem: &str) -> Result<String, NoCertificate> {
    let key = STANDARD.encode(key_of_ca(ca_pem)?);
    Ok(format!("{CA_ALGORITHM} {key}"))
}

fn key_of_ca(ca_pem: &str) -> Result<Vec<u8>, NoCertificate> {
    let der = certificate::from_pem(ca_pem)?;
    let parsed = certificate::parse(&der)?;
    let point: &[u8] = &parsed.public_key().subject_public_key.data;
    Ok(strings([
        CA_ALGORITHM.as_bytes(),
        CA_CURVE.as_bytes(),
        point,
    ]))
}

/// The bytes of a key or a certificate in the form of `known_hosts`, if it has this algorithm.
fn decode(line: &str, algorithm: &str) -> Option<Vec<u8>> {
    let base64 = line.strip_prefix(algorithm)?.strip_prefix(' ')?;
    STANDARD.decode(base64).ok()
}

/// The numbers of which a key of this algorithm consists. They must be exactly those: a node could otherwise append fields
/// of its choice to its key, and have them signed.
fn numbers_of(key: &str, algorithm: &str) -> Option<Vec<u8>> {
    let count = match algorithm {
        "ssh-ed25519" => 1,
        _ => 2,
    };
    let key = decode(key, algorithm)?;
    let numbers = key.strip_prefix(strings([algorithm]).as_slice())?;
    let mut rest = numbers;
    for _ in 0..count {
        let (length, after) = rest.split_first_chunk()?;
        rest = after.get(usize::try_from(u32::from_be_bytes(*length)).ok()?..)?;
    }
    rest.is_empty().then(|| numbers.to_vec())
}

/// Each of `all` after its length: the type `string` of RFC 4251.
fn strings(all: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for string in all {
        let string = string.as_ref();
        let length = u32::try_from(string.len()).unwrap_or(u32::MAX);
        bytes.extend(length.to_be_bytes());
        bytes.extend(string);
    }
    bytes
}

/// A positive number as the shortest two's complement: the content of the type `mpint` of RFC 4251.
fn mpint(big_endian: &[u8]) -> Vec<u8> {
    let digits = big_endian.iter().copied().skip_while(|byte| *byte == 0);
    let mut number: Vec<u8> = digits.collect();
    if number.first().is_some_and(|byte| *byte >= 0x80) {
        number.insert(0, 0);
    }
    number
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const ED25519: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILi7axADMWfOcrne2pEb/aED4KUmFHiGq0U3aICFQHzH";
    const ECDSA: &str = "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBMofhLsIVagPxCYxWBc2/9wGqSI+mqbxyECTUwwl8bOuza8BwFz05YyFTkPCBCtQLadTKnmu7s8ADcLx8Egh74M=";

    fn names() -> Vec<String> {
        vec!["n2".to_owned(), "10.0.0.2".to_owned()]
    }

    fn signed(claim: &Claim, authority: &Authority) -> String {
        claim.line(&claim.sign(authority).unwrap()).unwrap()
    }

    #[test]
    fn a_certificate_makes_one_claim() {
        let (authority, ca) = Authority::new("here").unwrap();
        let (_, other_ca) = Authority::new("here").unwrap();
        let claim = Claim::new(&ca, &[ECDSA, ED25519], &names()).unwrap();
        let line = signed(&claim, &authority);
        assert!(line.starts_with("ssh-ed25519-cert-v01@openssh.com "));
        assert!(claim.is_made_by(&line) && !claim.is_made_by(ED25519));
        for other in [
            Claim::new(&other_ca, &[ED25519], &names()),
            Claim::new(&ca, &[ECDSA], &names()),
            Claim::new(&ca, &[ED25519], &names()[..1]),
        ] {
            assert!(!other.unwrap().is_made_by(&line));
        }
    }

    #[test]
    fn only_a_key_with_a_name_is_signed() {
        let (_, ca) = Authority::new("here").unwrap();
        assert_eq!(Claim::new(&ca, &[ED25519], &[]), None);
        let key = decode(ED25519, "ssh-ed25519").unwrap();
        let longer = [key.as_slice(), &[0; 8]].concat();
        for wrong in [&longer[..], &key[..key.len() - 1], &[]] {
            let wrong = format!("ssh-ed25519 {}", STANDARD.encode(wrong));
            assert_eq!(Claim::new(&ca, &[&wrong], &names()), None, "{wrong}");
        }
    }

    #[test]
    fn numbers_are_short_and_positive() {
        assert_eq!(mpint(&[0, 0, 0x7f, 0]), [0x7f, 0]);
        assert_eq!(mpint(&[0x80, 1]), [0, 0x80, 1]);
    }

    /// ssh-keygen lists a certificate only if its signature is right.
    #[test]
    fn openssh_reads_the_certificates() {
        let (authority, ca) = Authority::new("here").unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        for key in [ED25519, ECDSA] {
            let claim = Claim::new(&ca, &[key], &names()).unwrap();
            std::fs::write(&file, signed(&claim, &authority)).unwrap();
            let listed = Command::new("ssh-keygen")
                .arg("-Lf")
                .arg(file.path())
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&listed.stdout);
            let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
            let wanted = "Valid: forever Principals: n2 10.0.0.2 Critical Options: (none)";
            assert!(
                text.contains("host certificate") && text.contains(wanted),
                "{listed:?}"
            );
        }
    }
}

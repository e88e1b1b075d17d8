// SPDX-License-Identifier: MIT OR Apache-2.0

//! Hands a TLS connection over to the kernel (kTLS) without losing a byte.
//!
//! After its preface, the connecting side sends nothing until it receives one byte. The accepting side sends this byte
//! when its kernel has the keys. So user space decrypts only the preface, and everything after it goes through the
//! kernel on both sides.

use std::io;
use std::os::fd::OwnedFd;

use nix::errno::Errno;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{TcpTlsRx, TcpTlsTx, TcpUlp, TlsCryptoInfo};
use rustls::{ConnectionTrafficSecrets, ExtractedSecrets};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::transport::tls_stream::{self, TlsStream};

/// The byte that allows the connecting side to continue.
const GO: u8 = 0x67;

/// The reason why a connection could not be handed over to the kernel.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The TLS connection failed before.
    #[error(transparent)]
    TlsStream(#[from] tls_stream::Error),
    /// The kernel does not support TLS.
    #[error("the kernel has no TLS: load it with `modprobe tls`")]
    NoTls,
    /// The kernel does not accept the keys.
    #[error("the kernel does not take the connection")]
    Kernel(#[source] Errno),
    /// The connection uses another cipher than the one that is configured.
    #[error("an unexpected cipher")]
    Cipher,
    /// The socket failed.
    #[error("connection failed")]
    Io(#[from] io::Error),
    /// The peer sent another byte than the expected one.
    #[error("the peer does not follow the protocol")]
    Go,
}

fn crypto_info(
    (sequence, secrets): &(u64, ConnectionTrafficSecrets),
) -> Result<TlsCryptoInfo, Error> {
    let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
        return Err(Error::Cipher);
    };
    let (salt, iv) = iv.as_ref().split_first_chunk::<4>().ok_or(Error::Cipher)?;
    Ok(TlsCryptoInfo::Aes128Gcm(
        libc::tls12_crypto_info_aes_gcm_128 {
            info: libc::tls_crypto_info {
                version: libc::TLS_1_3_VERSION,
                cipher_type: libc::TLS_CIPHER_AES_GCM_128,
            },
            iv: iv.try_into().map_err(|_| Error::Cipher)?,
            key: key.as_ref().try_into().map_err(|_| Error::Cipher)?,
            salt: *salt,
            rec_seq: sequence.to_be_bytes(),
        },
    ))
}

fn install(stream: &TcpStream, secrets: &ExtractedSecrets) -> Result<(), Error> {
    let tx = crypto_info(&secrets.tx)?;
    let rx = crypto_info(&secrets.rx)?;
    setsockopt(stream, TcpUlp::default(), b"tls").map_err(|e| match e {
        Errno::ENOENT => Error::NoTls,
        e => Error::Kernel(e),
    })?;
    setsockopt(stream, TcpTlsTx, &tx).map_err(Error::Kernel)?;
    setsockopt(stream, TcpTlsRx, &rx).map_err(Error::Kernel)
}

fn into_kernel(session: TlsStream) -> Result<TcpStream, Error> {
    let (stream, secrets) = session.into_kernel()?;
    install(&stream, &secrets)?;
    Ok(stream)
}

/// Converts the socket to a blocking one that tokio no longer watches.
fn bare(stream: TcpStream) -> Result<OwnedFd, Error> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    Ok(stream.into())
}

/// Waits for the go byte, without reading anything after it.
async fn wait_for_go(stream: &mut TcpStream) -> Result<(), Error> {
    let mut byte = [0];
    stream.read_exact(&mut byte).await?;
    if byte[0] == GO {
        Ok(())
    } else {
        Err(Error::Go)
    }
}

/// Hands over the connecting side, after it has sent its preface.
///
/// # Errors
/// See [`Error`]. The connection is closed in this case.
pub async fn connected(session: TlsStream) -> Result<OwnedFd, Error> {
    connected_plain(into_kernel(session)?).await
}

/// Hands over the accepting side, after it has received the preface.
///
/// # Errors
/// See [`Error`]. The connection is closed in this case.
pub async fn accepted(session: TlsStream) -> Result<OwnedFd, Error> {
    accepted_plain(into_kernel(session)?).await
}

/// Like [`connected`], for a connection without TLS.
///
/// # Errors
/// See [`Error`].
pub async fn connected_plain(mut stream: TcpStream) -> Result<OwnedFd, Error> {
    wait_for_go(&mut stream).await?;
    bare(stream)
}

/// Like [`accepted`], for a connection without TLS.
///
/// # Errors
/// See [`Error`].
pub async fn accepted_plain(mut stream: TcpStream) -> Result<OwnedFd, Error> {
    stream.write_all(&[GO]).await?;
    bare(stream)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::tls;
    use crate::pki::tls::testing::Authority;
    use crate::transport::messages::{Preface, Purpose};
    use crate::transport::tls_stream::testing::pair;
    use ssi::proto::id::NodeId;
    use std::io::{Read, Write};
    use std::net::TcpStream as Blocking;
    use std::sync::Arc;

    async fn hand_over() -> Result<(OwnedFd, OwnedFd), Error> {
        let authority = Authority::new();
        let (client, server) = (authority.identity(1), authority.identity(2));
        let (a, b) = pair().await;
        let name = tls::server_name(NodeId::new(2).unwrap());
        let connect = async {
            let mut s = TlsStream::connect(a, Arc::clone(&client.client), name).await?;
            s.send(&Preface {
                node: 1,
                purpose: Purpose::LinkControl as i32,
                ..Preface::default()
            })
            .await?;
            connected(s).await
        };
        let accept = async {
            let mut s = TlsStream::accept(b, Arc::clone(&server.server)).await?;
            s.receive::<Preface>().await?;
            let fd = accepted(s).await?;
            // This may be sent before the other side has read the go byte. It must not be lost.
            Blocking::from(fd.try_clone()?).write_all(b"first words")?;
            Ok(fd)
        };
        tokio::try_join!(connect, accept)
    }

    #[tokio::test]
    #[ignore = "`tests/run plain-unit` runs it"]
    async fn nothing_is_lost_when_the_kernel_takes_over_in_a_vm() {
        let (a, b) = hand_over().await.unwrap();
        let (mut a, mut b) = (Blocking::from(a), Blocking::from(b));
        let mut first = [0; 11];
        a.read_exact(&mut first).unwrap();
        assert_eq!(&first, b"first words");
        let large = vec![7; 300_000];
        let sent = large.clone();
        let writer = std::thread::spawn(move || a.write_all(&sent));
        let mut got = vec![0; large.len()];
        b.read_exact(&mut got).unwrap();
        writer.join().unwrap().unwrap();
        assert_eq!(got, large);
    }

    #[tokio::test]
    async fn without_tls_the_same_rule_holds() {
        let (a, b) = pair().await;
        let accept = async {
            let fd = accepted_plain(b).await.unwrap();
            Blocking::from(fd).write_all(b"frame").unwrap();
        };
        let (a, ()) = tokio::join!(connected_plain(a), accept);
        let mut frame = [0; 5];
        Blocking::from(a.unwrap()).read_exact(&mut frame).unwrap();
        assert_eq!(&frame, b"frame");
    }

    #[tokio::test]
    async fn another_byte_ends_the_connection() {
        let (a, mut b) = pair().await;
        b.write_all(b"?").await.unwrap();
        assert!(matches!(connected_plain(a).await, Err(Error::Go)));
    }
}

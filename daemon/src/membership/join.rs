// SPDX-License-Identifier: MIT OR Apache-2.0

//! Joining a cluster: what a machine sends to a node of the cluster, and what that node answers.
//!
//! The machine identifies the cluster by the hash of its CA certificate and presents a token. Neither side sends a
//! secret before the other has been authenticated. (The discovery of kubeadm works the same way.)

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use unum_api::failure::{Failure, in_full};
use unum_state::Format;
use unum_state::facts::{Difference, Facts};
use unum_state::health::Clock;

use crate::base::release::{OwnRelease, Versions};
use crate::membership::Membership;
use crate::pki::CaHash;
use crate::pki::tls;
use crate::transport::messages::membership::{Admit, Admitted, Hello};
use crate::transport::messages::version::known_format;
use crate::transport::messages::{Answer, Failed, Reply};
use crate::transport::scatter_gather;
use crate::transport::tls_stream::TlsStream;

/// Longest wait for a connection and the greeting.
const GREET_IN: Duration = Duration::from_secs(15);
/// Longest wait for the answer, which a majority has to commit.
const ADMIT_IN: Duration = Duration::from_secs(45);

/// What a machine needs to join.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// Address of the cluster's node that is asked.
    pub contact_address: SocketAddr,
    /// Hash that the CA certificate of the cluster must have.
    pub pin: CaHash,
    /// The token, including its secret.
    pub token: String,
    /// Certificate signing request, DER.
    pub request: Vec<u8>,
    /// The node name that the machine wants, if any.
    pub name: Option<String>,
    /// Address of the machine's daemon. If it is `None`, the address from which the machine connects, with `port`.
    pub addr: Option<SocketAddr>,
    /// See `addr`.
    pub port: u16,
    /// The release that the machine runs.
    pub release: OwnRelease,
    /// Properties of the machine.
    pub facts: Facts,
    /// [`Admit::application`].
    pub application: Vec<u8>,
}

fn lost(contact_address: SocketAddr, why: &str) -> Failure {
    Failure::Unavailable(format!("{contact_address}: {why}; it is safe to try again"))
}

/// Asks a node to admit this machine. Also returns the address at which this machine's daemon can be reached.
///
/// # Errors
/// Returns the reason if the machine was not admitted, or says that the outcome is unknown.
pub async fn ask(join_request: JoinRequest) -> Result<(Admitted, SocketAddr), Failure> {
    let contact_address = join_request.contact_address;
    let release = join_request.release;
    let greet = greet(contact_address, join_request.pin, release);
    let (mut session, own) = timeout(GREET_IN, greet)
        .await
        .map_err(|_| lost(contact_address, "no answer"))??;
    let addr = join_request
        .addr
        .unwrap_or(SocketAddr::new(own, join_request.port));
    let admit = Admit {
        application: join_request.application,
        token: join_request.token,
        request: join_request.request,
        name: join_request.name.unwrap_or_default(),
        addr: addr.to_string(),
        facts: Some((&join_request.facts).into()),
        format: release.format.number(),
    };
    let asked = async {
        session.send(&admit).await?;
        session.receive::<Reply>().await
    };
    let reply = timeout(ADMIT_IN, asked)
        .await
        .map_err(|_| lost(contact_address, "no answer"))?
        .map_err(|e| lost(contact_address, &in_full(&e)))?;
    match reply.answer {
        Some(Answer::Admitted(admitted)) => Ok((admitted, addr)),
        Some(Answer::Failed(failed)) => Err(failed.into()),
        _ => Err(lost(contact_address, "invalid answer")),
    }
}

/// Connects, and checks that both sides understand each other and have similar clocks.
async fn greet(
    contact_address: SocketAddr,
    pin: CaHash,
    release: OwnRelease,
) -> Result<(TlsStream, std::net::IpAddr), Failure> {
    let lost = |e: &(dyn std::error::Error + 'static)| lost(contact_address, &in_full(e));
    let stream = TcpStream::connect(contact_address)
        .await
        .map_err(|e| lost(&e))?;
    let own = stream.local_addr().map_err(|e| lost(&e))?.ip();
    let client = tls::join_client(pin).map_err(|e| lost(&e))?;
    // The server name is irrelevant: the CA is checked instead.
    let name = ServerName::IpAddress(contact_address.ip().into());
    let mut session = TlsStream::connect(stream, client, name)
        .await
        .map_err(|e| {
            let why = format!(
                "{contact_address} is not a node of that cluster: {}",
                in_full(&e)
            );
            Failure::declined("other-cluster", why)
        })?;
    let (asked_ns, asked) = (scatter_gather::realtime_ns(), Instant::now());
    session
        .send(&hello(release, 0))
        .await
        .map_err(|e| lost(&e))?;
    let theirs: Hello = session.receive().await.map_err(|e| lost(&e))?;
    let versions = Versions::from(&theirs);
    if release.versions.common(versions).is_none() {
        let why = format!(
            "the cluster speaks version {versions} of the protocol, this machine version {}: update the older one",
            release.versions
        );
        return Err(Failure::declined("version-differs", why));
    }
    let format = known_format(theirs.format);
    if Format::from_number(format).is_none() {
        let why = format!(
            "the state of the cluster has format {format}, and this machine knows the formats {} to {}: update the older one",
            Format::OLDEST.number(),
            Format::NEWEST.number()
        );
        return Err(Failure::declined("version-differs", why));
    }
    let clock = Clock::measured(
        asked_ns,
        theirs.realtime_ns,
        scatter_gather::nanos(asked.elapsed()),
    );
    if let Some(difference) = Difference::of_clock(clock) {
        let why = format!("this machine differs from the cluster: {difference}");
        return Err(Failure::declined("facts-differ", why));
    }
    Ok((session, own))
}

/// `format` is the format that the cluster uses, if a node of the cluster sends this.
fn hello(release: OwnRelease, format: u32) -> Hello {
    Hello {
        version: release.versions.oldest,
        realtime_ns: scatter_gather::realtime_ns(),
        newest: release.versions.newest,
        format,
    }
}

/// Answers a machine that wants to join. Returns the machine's address and the outcome, for the audit log.
///
/// # Errors
/// When the machine violates the protocol or the connection fails.
pub async fn answer(
    mut session: TlsStream,
    membership: &Arc<Membership>,
) -> Result<(String, Result<Admitted, Failure>), crate::transport::tls_stream::Error> {
    let ask = async {
        let theirs: Hello = session.receive().await?;
        let (release, format) = (membership.release, membership.state().format());
        session.send(&hello(release, format)).await?;
        if release.versions.common(Versions::from(&theirs)).is_none() {
            return Ok(None);
        }
        let admit: Admit = session.receive().await?;
        Ok::<_, crate::transport::tls_stream::Error>(Some(admit))
    };
    let ask = timeout(GREET_IN, ask)
        .await
        .map_err(|_| crate::transport::tls_stream::Error::Closed)??;
    let Some(admit) = ask else {
        return Err(crate::transport::tls_stream::Error::Closed);
    };
    let addr = admit.addr.clone();
    let admitted = membership.admit(admit);
    let result = timeout(ADMIT_IN, admitted).await.unwrap_or_else(|_| {
        Err(Failure::Unavailable(
            "no quorum committed the request in time".to_owned(),
        ))
    });
    let answer = match &result {
        Ok(admitted) => Answer::Admitted(admitted.clone()),
        Err(f) => Answer::Failed(Failed::from(f)),
    };
    let reply = Reply {
        id: 0,
        answer: Some(answer),
    };
    timeout(GREET_IN, session.send(&reply))
        .await
        .map_err(|_| crate::transport::tls_stream::Error::Closed)??;
    Ok((addr, result))
}

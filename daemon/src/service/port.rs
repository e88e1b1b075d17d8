// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for ports: names under which programs get messages.

use std::sync::LazyLock;
use std::time::Duration;

use unum_api::failure::{Failure, in_full};
use unum_api::port::{
    CallPortParameters, CallPortReply, MAX_CALL_BYTES, Port, PortAccessReply, PortsReply,
};
use unum_ports::{Call, Error, Ports};

use super::Caller;
use crate::base::quota::Quota;
use crate::base::standing;
use crate::this_node::blocking;

const MAX_WAIT_S: u64 = 600;

/// Each takes two threads.
static CALLS: LazyLock<Quota<u32>> = LazyLock::new(|| Quota::new(32, 128));

fn failure(e: Error) -> Failure {
    let text = in_full(&e);
    match e {
        Error::Access(_) | Error::Unreachable(_) => Failure::Unavailable(text),
        Error::Name(_) => Failure::declined("port-name-invalid", text),
        Error::NotPermitted(_) => Failure::declined("not-your-port", text),
        Error::TooLong(_) => Failure::declined("message-too-long", text),
        Error::Nobody(_) => Failure::declined("no-server", text),
        Error::Late => Failure::declined("server-late", text),
        Error::Lost => Failure::declined("server-lost", text),
        Error::Failed(_) => Failure::declined("server-failed", text),
    }
}

impl Caller {
    pub(crate) async fn port_access(&self) -> Result<PortAccessReply, Failure> {
        self.lifecycle.cluster()?.ports.port_access(self.user).await
    }

    pub(crate) async fn ports(&self) -> Result<PortsReply, Failure> {
        let user = self.judge(Vec::new()).await?.user;
        let mut reply = self.lifecycle.cluster()?.ports.ports(user).await?;
        let object = |port: &Port| {
            format!(
                "port:{}{}",
                port.uid.map(|uid| format!("~{uid}/")).unwrap_or_default(),
                port.name
            )
        };
        reply.ports = self.visible(reply.ports, object).await?;
        Ok(reply)
    }

    /// The name of a port, with the UID of its owner.
    pub(super) async fn with_owner(&self, name: &str) -> Result<String, Failure> {
        let Some((owner, rest)) = name.strip_prefix('~').and_then(|rest| rest.split_once('/'))
        else {
            return Ok(name.to_owned());
        };
        let uid = match (owner.parse(), owner.to_owned()) {
            (Ok(uid), _) => uid,
            (_, owner) if owner.is_empty() => self.user.uid,
            (_, owner) => blocking(move || standing::user_id(&owner)).await??,
        };
        Ok(format!("~{uid}/{rest}"))
    }

    /// Access to the broker cannot be restricted to one name, so the daemon calls for the holder of a token.
    pub(crate) async fn call_port(&self, p: CallPortParameters) -> Result<CallPortReply, Failure> {
        if p.data.len() > MAX_CALL_BYTES {
            return Err(Failure::declined(
                "message-too-long",
                format!("this way, a message has at most {MAX_CALL_BYTES} bytes"),
            ));
        }
        let turn = CALLS
            .enter(self.user.uid, false)
            .ok_or_else(|| Failure::Unavailable("too many calls are under way".into()))?;
        let name = self.with_owner(&p.name).await?;
        let user = self.permit(&["call"], &format!("port:{name}")).await?.user;
        let access = self.lifecycle.cluster()?.ports.port_access(user).await?;
        let timeout = Duration::from_secs(p.timeout_s.min(MAX_WAIT_S));
        let call = move || {
            let (ports, _turn) = (Ports::with_access(access)?, turn);
            match p.one_way {
                true => ports.send(&name, &p.data, timeout).map(|()| Vec::new()),
                false => ports
                    .call(
                        &name,
                        &p.data,
                        &Call {
                            timeout,
                            stale: false,
                        },
                    )
                    .map(|answer| answer.data),
            }
        };
        Ok(CallPortReply {
            answer: blocking(call).await?.map_err(failure)?,
        })
    }
}

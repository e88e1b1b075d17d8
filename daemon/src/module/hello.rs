// SPDX-License-Identifier: MIT OR Apache-2.0

//! The first requests to the module: which versions it speaks, and which node this machine is.

use std::sync::Arc;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{self, Attr, Attrs, Cmd};

use super::lease::Lease;
use super::netlink::Family;
use super::{ANSWER_IN, Error, Kmod};

impl Kmod {
    /// The newest version of the protocol between modules that the loaded module speaks. Its state does not change.
    ///
    /// # Errors
    /// [`Error::NotLoaded`], [`Error::Version`].
    pub async fn wire_version() -> Result<u32, Error> {
        let (family, _) = Family::resolve(uapi::FAMILY, uapi::EVENTS, uapi::VERSION, ANSWER_IN)
            .map_err(Error::NotLoaded)?;
        let (_, wire) = Self::with(Arc::new(family)).ask_versions().await?;
        Ok(wire)
    }

    /// The module's version of the netlink protocol, and its newest one of the protocol between modules.
    pub(super) async fn ask_versions(&self) -> Result<(u32, u32), Error> {
        let command = Cmd::Hello;
        let answer = self
            .call(command, &|w| {
                // No module has this version, so the module answers with its own and does nothing
                // else.
                w.u32(Attr::Version, 0)?;
                w.u32(Attr::Node, 1)
            })
            .await?;
        let wrong = |what| Error::Protocol { command, what };
        let answer = Attrs::parse(&answer).map_err(wrong)?;
        let module = answer.u32(Attr::Version).map_err(wrong)?;
        let daemon = uapi::VERSION.into();
        if !(uapi::OLDEST_VERSION.into()..=daemon).contains(&module) {
            return Err(Error::Version { module, daemon });
        }
        Ok((module, answer.u32(Attr::Wire).map_err(wrong)?))
    }

    /// Makes this machine the node `node`.
    pub(super) async fn hello(&mut self, node: NodeId, lease: Lease) -> Result<(), Error> {
        (self.version, self.newest_wire) = self.ask_versions().await?;
        let command = Cmd::Hello;
        let answer = self
            .call(command, &|w| {
                w.u32(Attr::Version, self.version)?;
                w.u32(Attr::Node, u32::from(node.get()))?;
                lease.write(w)
            })
            .await
            .map_err(|e| match e.errno() {
                Some(libc::EBUSY) => Error::Join {
                    node,
                    why: "it was another node since it was loaded",
                },
                Some(libc::EEXIST) => Error::Join {
                    node,
                    why: "a process from an image has a PID of another node's range; the kernel log names it",
                },
                Some(libc::ERANGE) => Error::Join {
                    node,
                    why: "kernel.pid_max is too small",
                },
                _ => e,
            })?;
        let wrong = |what| Error::Protocol { command, what };
        let answer = Attrs::parse(&answer).map_err(wrong)?;
        // A module that has not accepted the request names no node.
        answer.node(Attr::Node).map_err(wrong)?;
        self.oldest_wire = answer.u32(Attr::OldestWire).map_err(wrong)?;
        self.lanes = answer.u32(Attr::Lanes).unwrap_or(1);
        Ok(())
    }

    /// How many connections for pushed pages the module asks for.
    pub fn lanes(&self) -> u32 {
        self.lanes
    }

    /// The oldest version of the protocol between modules that the module speaks; 0 if it speaks only the newest.
    pub fn oldest_wire(&self) -> u32 {
        self.oldest_wire
    }

    /// Whether the module opens files again with the rights of their openers. That of 0.3.0 uses those of a member.
    pub fn knows_openers(&self) -> bool {
        self.newest_wire >= ssi::proto::wire::since::OPENERS.into()
    }

    /// Whether parked programs can wait for each other, and keep their connections. That takes a later module than that of 0.3.0.
    pub fn has_gate(&self) -> bool {
        self.knows_openers()
    }

    /// Whether memory can be written ahead of a park, and be read after the resume. The same holds for that.
    pub fn shortens_parks(&self) -> bool {
        self.knows_openers()
    }

    /// The version of the netlink protocol that the module speaks. It may be that of the last release.
    pub fn version(&self) -> u32 {
        self.version
    }
}

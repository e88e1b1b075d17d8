// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the module's records say about who has opened each file.

use std::collections::{BTreeMap, BTreeSet};

use ssi::image::{Creds, Kind, OpenedBy, OwnFile, OwnKind, ProcessRecord, fixed};
use ssi::proto::file::{FileKind, Files};

use super::error::Result;

/// The rights with which one file is opened.
#[derive(Clone, Default)]
pub(super) struct Opener {
    pub head: OpenedBy,
    pub groups: Vec<u32>,
}

pub(super) struct Member {
    pub pid: u32,
    pub creds: Creds,
    groups: Vec<u32>,
}

/// Files are known by their numbers.
#[derive(Default)]
pub(super) struct Openers {
    /// The module of 0.3.0 records none.
    pub recorded: BTreeMap<u32, Opener>,
    /// The PIDs of the members that stand in for openers. For other files, the first process does.
    stand_ins: BTreeMap<u32, u32>,
    pub members: Vec<Member>,
    /// The files for which the module creates a name or looks one up.
    pub named: BTreeMap<u32, OwnKind>,
    /// The files that a process has whose real user is not root.
    pub held_by_users: BTreeSet<u64>,
    pub has_sandbox: bool,
}

fn groups(bytes: &[u8]) -> Vec<u32> {
    bytes
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u32::from_le_bytes)
        .collect()
}

impl Openers {
    pub(super) fn note(&mut self, kind: Kind, body: &[u8]) -> Result<()> {
        match (kind, self.members.last_mut()) {
            (Kind::Process, _) => {
                let ProcessRecord { pid, creds, .. } = fixed(body)?.0;
                self.members.push(Member {
                    pid,
                    creds,
                    groups: Vec::new(),
                });
            }
            (Kind::Groups, Some(member)) => member.groups = groups(body),
            (Kind::Files, Some(member)) if member.creds.uid != 0 => {
                for (file, _) in Files::parse(body)?.files() {
                    if file.file_kind() == Some(FileKind::Own) {
                        self.held_by_users.insert(file.id.get());
                    }
                }
            }
            (Kind::Opener, _) => {
                let [number, pid] = fixed::<[u32; 2]>(body)?.0;
                self.stand_ins.insert(number, pid);
            }
            (Kind::OpenedBy, _) => {
                let (head, rest) = fixed::<OpenedBy>(body)?;
                self.recorded.insert(
                    head.number,
                    Opener {
                        head,
                        groups: groups(rest),
                    },
                );
            }
            (Kind::OwnFile, _) => {
                let (file, _) = fixed::<OwnFile>(body)?;
                let kind = OwnKind::from_u32(file.kind).filter(|kind| kind.has_name());
                self.named.extend(kind.map(|kind| (file.number, kind)));
            }
            (Kind::Namespaces, _) => self.has_sandbox = true,
            _ => {}
        }
        Ok(())
    }

    /// The member that creates a file whose opener is not recorded.
    pub(super) fn stand_in(&self, number: u32) -> Option<&Member> {
        let pid = self.stand_ins.get(&number);
        self.members
            .iter()
            .find(|member| pid.is_none_or(|pid| *pid == member.pid))
    }

    /// The opener of a file, or else the member that stands in for him.
    pub(super) fn of(&self, number: u32) -> Result<Opener> {
        let stand_in = || {
            self.stand_in(number).map(|member| Opener {
                head: OpenedBy::new(number, &member.creds),
                groups: member.groups.clone(),
            })
        };
        let found = self.recorded.get(&number).cloned().or_else(stand_in);
        Ok(found.ok_or(ssi::image::Error::Value)?)
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! The things that a process has, and may lose in a move. People and other nodes get their names.

use std::fmt;
use std::path::PathBuf;

/// The socket of sssd, whose clients connect again by themselves.
const OF_SSSD: &str = "/var/lib/sss/pipes/nss";

/// The protocol of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    Unix,
    Tcp,
    Udp,
    Raw,
    Netlink,
}

impl Protocol {
    const ALL: [Self; 5] = [Self::Unix, Self::Tcp, Self::Udp, Self::Raw, Self::Netlink];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unix => "unix",
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Raw => "raw",
            Self::Netlink => "netlink",
        }
    }
}

/// A thing that a process has.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Object {
    /// An open file, terminal or device, by its path.
    File(String),
    /// An anonymous pipe, by its inode number.
    Pipe(u64),
    /// A socket, with the addresses of those of its ends that have one.
    Socket {
        protocol: Protocol,
        own: Option<String>,
        peer: Option<String>,
    },
    WorkingDirectory(PathBuf),
    OpenDirectory(PathBuf),
    /// Anything else, in words for people. No decision may depend on them.
    Other(String),
}

impl Object {
    /// A socket of socketpair(2), or an unused one.
    pub(crate) const PAIR: Self = Self::Socket {
        protocol: Protocol::Unix,
        own: None,
        peer: None,
    };

    /// A socket that has an address, and no peer with one.
    pub(crate) fn bound(protocol: Protocol, address: String) -> Self {
        Self::Socket {
            protocol,
            own: Some(address),
            peer: None,
        }
    }

    /// A connection to the unix socket at `path`.
    pub(crate) fn client_of(path: &str) -> Self {
        Self::Socket {
            protocol: Protocol::Unix,
            own: None,
            peer: Some(path.to_owned()),
        }
    }

    /// Decodes a link in `/proc/PID/fd`, or the name of an open file in a message of another node.
    pub(crate) fn decode(name: &str) -> Self {
        if name.starts_with('/') {
            return Self::File(name.to_owned());
        }
        let pipe = || name.strip_prefix("pipe:[")?.strip_suffix(']')?.parse().ok();
        let socket = |protocol: Protocol| {
            let ends = name
                .strip_prefix(protocol.name())?
                .strip_prefix(" socket")?;
            let (own, peer) = ends.split_once(" to ").unzip();
            let own = own.unwrap_or(ends).strip_prefix(' ');
            Some(Self::Socket {
                protocol,
                own: own.map(str::to_owned),
                peer: peer.map(str::to_owned),
            })
        };
        pipe()
            .map(Self::Pipe)
            .or_else(|| Protocol::ALL.into_iter().find_map(socket))
            .unwrap_or_else(|| name.into())
    }

    /// Whether the object is an open file that its node can forward.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self, Self::File(_) | Self::Pipe(_) | Self::Socket { .. })
    }

    /// Whether a process that has lost the object gets it again by itself.
    pub(crate) fn reconnects(&self) -> bool {
        *self == Self::client_of(OF_SSSD)
    }
}

impl From<String> for Object {
    fn from(words: String) -> Self {
        Self::Other(words)
    }
}

impl From<&str> for Object {
    fn from(words: &str) -> Self {
        Self::Other(words.to_owned())
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(text) | Self::Other(text) => f.write_str(text),
            Self::Pipe(ino) => write!(f, "pipe:[{ino}]"),
            Self::OpenDirectory(path) => write!(f, "its open directory {}", path.display()),
            Self::WorkingDirectory(path) => write!(f, "its working directory {}", path.display()),
            Self::Socket {
                protocol,
                own,
                peer,
            } => {
                write!(f, "{} socket", protocol.name())?;
                own.iter().try_for_each(|own| write!(f, " {own}"))?;
                peer.iter().try_for_each(|peer| write!(f, " to {peer}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_release_0_3_0_are_decoded() {
        for (name, object) in [
            ("/tmp/unix socket", Object::File("/tmp/unix socket".into())),
            ("pipe:[7]", Object::Pipe(7)),
            ("unix socket", Object::PAIR),
            ("unix socket to /run/a b", Object::client_of("/run/a b")),
            (
                "UDP socket [::]:53",
                Object::bound(Protocol::Udp, "[::]:53".into()),
            ),
            ("anon_inode:inotify", "anon_inode:inotify".into()),
        ] {
            assert_eq!(Object::decode(name), object);
            assert_eq!(object.to_string(), name);
        }
    }

    proptest::proptest! {
        #[test]
        fn no_address_is_lost_in_decoding(name in "(unix|TCP) socket( to| \\PC{0,4}){0,4}") {
            assert_eq!(Object::decode(&name).to_string(), name);
        }
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Compares the network of a sandbox with a new one, which it would get at the target. The module judges devices and addresses.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use netlink_sys::Socket;
use netlink_sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE, NETLINK_XFRM};
use nix::sched::{CloneFlags, unshare};

use crate::migration::network::{inside, on_own_thread};
use crate::migration::sandbox::namespace_of_user;

/// Values by their names. One that cannot be read is empty.
type Settings = BTreeMap<String, Vec<u8>>;

const HEADER_BYTES: u8 = 16;
/// No list of a new network is nearly as long.
const MAX_ENTRIES: usize = 256;
const NFT_GETTABLE: u16 = 0xa01;
const XFRM_GETPOLICY: u16 = 0x15;
const XFRM_GETDEFAULT: u16 = 0x28;

/// One of these processes whose network differs, and in what. Blocks.
pub(super) fn find(pids: &[u32]) -> Option<(u32, String)> {
    let mut seen = HashSet::new();
    pids.iter().find_map(|&pid| {
        let network = namespace_of_user(pid, "ns/net")?;
        if !seen.insert(network.metadata().ok()?.ino()) {
            return None;
        }
        let found =
            difference(network).unwrap_or_else(|e| Some(format!("cannot compare them: {e}")));
        Some((pid, found?))
    })
}

fn difference(network: fs::File) -> io::Result<Option<String>> {
    let own = inside(&network.into(), settings)?;
    let new = on_own_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        settings()
    })?;
    let other = own
        .into_iter()
        .find(|(name, value)| new.get(name).is_some_and(|usual| usual != value));
    Ok(other.map(|(name, _)| name))
}

/// Those of the network of this thread.
fn settings() -> io::Result<Settings> {
    let mut all = Settings::new();
    let mut note = |name: &str, list: Vec<Vec<u8>>| all.insert(name.to_owned(), list.concat());
    note("routing rules", ask(NETLINK_ROUTE, libc::RTM_GETRULE, 12)?);
    // What is left out of these two lists appears when loopback goes up.
    let mut routes = ask(NETLINK_ROUTE, libc::RTM_GETROUTE, 12)?;
    routes.retain(|one| {
        !matches!(
            one.get(5..8),
            Some([libc::RTPROT_KERNEL, _, 0..=libc::RTN_MULTICAST])
        )
    });
    note("routes", routes);
    let mut queues = ask(NETLINK_ROUTE, libc::RTM_GETQDISC, 20)?;
    queues.retain(|one| one.get(24..32) != Some(b"noqueue\0".as_slice()));
    note("traffic control", queues);
    for (name, module, protocol, request) in [
        ("nftables", "nf_tables", NETLINK_NETFILTER, NFT_GETTABLE),
        ("IPsec policies", "xfrm_user", NETLINK_XFRM, XFRM_GETPOLICY),
        ("IPsec defaults", "xfrm_user", NETLINK_XFRM, XFRM_GETDEFAULT),
    ] {
        // The request would load it.
        if Path::new("/sys/module").join(module).exists() {
            note(name, ask(protocol, request, 4)?);
        }
    }
    let tables =
        |kind| fs::read(format!("/proc/thread-self/net/{kind}_tables_names")).unwrap_or_default();
    note("iptables", ["ip", "ip6"].map(tables).into());
    sysctls(Path::new("/proc/sys/net"), &mut all)?;
    Ok(all)
}

fn sysctls(directory: &Path, all: &mut Settings) -> io::Result<()> {
    let has_devices = directory.ends_with("conf") || directory.ends_with("neigh");
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (path, about) = (entry.path(), entry.metadata()?);
        let is_among = |names: &[&str]| names.iter().any(|name| path.ends_with(name));
        // The kernel warns of these two. Others have the same values in milliseconds.
        if is_among(&["base_reachable_time", "retrans_time"])
            || has_devices && !is_among(&["all", "default", "lo"])
        {
            continue;
        }
        if about.is_dir() {
            sysctls(&path, all)?;
        } else if about.mode() & libc::S_IWUSR != 0 {
            // Numbers are only given to the first read.
            let mut value = [0; 1024];
            let bytes =
                fs::File::open(&path).and_then(|mut file| io::Read::read(&mut file, &mut value));
            all.insert(
                path.display().to_string(),
                value[..bytes.unwrap_or(0)].to_vec(),
            );
        }
    }
    Ok(())
}

/// The first entries of a list of netlink. The body of the request has this many zeros.
fn ask(protocol: isize, request: u16, zeros: u8) -> io::Result<Vec<Vec<u8>>> {
    /// `NLM_F_REQUEST`, `NLM_F_ACK` and `NLM_F_DUMP`.
    const FLAGS: u16 = 0x305;
    let bytes = HEADER_BYTES + zeros;
    let mut message = [bytes.into(), 0, request, FLAGS]
        .map(u16::to_le_bytes)
        .concat();
    message.resize(bytes.into(), 0);
    let (socket, mut all) = (Socket::new(protocol)?, Vec::new());
    // The kernel answers within the calls.
    socket.set_non_blocking(true)?;
    socket.send(&message, 0)?;
    while all.len() < MAX_ENTRIES {
        let (packet, from) = socket.recv_from_full()?;
        if from.port_number() != 0 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut rest = &packet[..];
        while let [low, high, _, _, kind, group, ..] = *rest {
            let end = usize::from(u16::from_le_bytes([low, high]));
            let body = rest
                .get(usize::from(HEADER_BYTES)..end)
                .ok_or(io::ErrorKind::InvalidData)?;
            if matches!(
                i32::from_le_bytes([kind, group, 0, 0]),
                libc::NLMSG_ERROR | libc::NLMSG_DONE
            ) {
                return match body
                    .first_chunk()
                    .map_or(0, |code| i32::from_le_bytes(*code))
                {
                    0.. => Ok(all),
                    code => Err(io::Error::from_raw_os_error(-code)),
                };
            }
            all.push(body.to_vec());
            rest = rest.get(end.next_multiple_of(4)..).unwrap_or_default();
        }
    }
    Ok(all)
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files with which OpenSSH lets users of the cluster log in from node to node without a password. This is its
//! host-based authentication: a node vouches for its users with its host key. Two further files let sshd present a host
//! certificate.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ssi::proto::id::NodeId;
use unum_state::State;

use crate::base::command;
use crate::base::files::remove;

/// The directory with the configuration of OpenSSH.
pub const DIR: &str = "/etc/ssh";
/// Settings of sshd.
const SERVER: &str = "sshd_config.d/unum-hosts.conf";
/// The host certificate. With the usual name, ssh would offer it to other nodes, which believe only the key.
const CERTIFICATE: &str = "unum-host-cert.pub";
/// The setting with which sshd presents it.
const PRESENT: &str = "sshd_config.d/unum-certificate.conf";
/// Settings of ssh.
const CLIENT: &str = "ssh_config.d/unum-hosts.conf";
/// Host keys, which ssh and sshd read after those in `ssh_known_hosts`.
const KEYS: &str = "ssh_known_hosts2";
/// Addresses of the nodes that are believed.
const HOSTS: &str = "shosts.equiv";
/// The first and the last line of what this daemon has written to a file that others may use too.
const BEGIN: &str = "# Made by ssid: `ssictl ssh off` removes this part.";
const END: &str = "# End of the part of ssid.";
/// Longest time in which sshd reads its settings again, in seconds.
const RELOAD_S: &str = "30";

/// Exists while systemd runs this machine.
const SYSTEMD: &str = "/run/systemd/system";
const SSHD: &str = "/usr/sbin/sshd";

/// What a file has to say. Nothing if the file is not needed.
type Part = String;

/// The files, in the order in which they are written: those come first with which sshd checks each login, and that for which
/// it needs a signal comes last.
const FILES: [&str; 4] = [HOSTS, KEYS, CLIENT, SERVER];
/// The files for the host certificate. They are written apart from the others, which must not wait for a certificate.
const CERTIFICATE_FILES: [&str; 2] = [CERTIFICATE, PRESENT];
/// The files that sshd may have read before a login begins.
const NEED_RELOAD: [&str; 3] = [SERVER, CERTIFICATE, PRESENT];

/// The parts of [`FILES`] that follow from the replicated state on the node `own`.
fn parts(state: &State, own: NodeId) -> [Part; 4] {
    let mut all = FILES.map(|_| Part::new());
    let Some(here) = state.nodes.get(&own).filter(|_| state.ssh_logins) else {
        return all;
    };
    let strangers = state.ssh_strangers(here);
    let users = state.accounts.users().keys().map(String::as_str);
    let users: BTreeSet<&str> = users.filter(|user| !strangers.contains(user)).collect();
    if users.is_empty() {
        return all;
    }
    let shared = state.shared_ssh_keys();
    let [hosts, keys, client, server] = &mut all;
    client.push_str("EnableSSHKeysign yes\n");
    for (node, member) in &state.nodes {
        if member.misbehaviour.quarantined {
            continue;
        }
        let address = member.addr.ip().to_canonical();
        let names = member.ssh_names(*node);
        // Writing to a string does not fail.
        let _ = write!(
            client,
            "Host {}\n    HostName {address}\nHost {}\n    HostbasedAuthentication yes\n",
            names[..names.len() - 1].join(" "),
            names.join(" "),
        );
        let own_keys = member.ssh.keys.iter();
        for key in own_keys.filter(|key| !shared.contains(key.as_str())) {
            let _ = writeln!(keys, "{} {key}", names.join(","));
        }
        let strangers_there = state.ssh_strangers(member);
        if users.is_subset(&strangers_there) {
            continue;
        }
        // The first line that matches counts.
        for user in strangers.union(&strangers_there) {
            let _ = writeln!(hosts, "{address} -{user}");
        }
        let _ = writeln!(hosts, "{address}");
    }
    keys.extend(revocations(state).into_iter().map(|line| line + "\n"));
    client.push_str("Match all\n");
    let users: Vec<&str> = users.into_iter().collect();
    let _ = write!(
        server,
        "IgnoreUserKnownHosts yes\nMatch User {}\n    HostbasedAuthentication yes\nMatch all\n",
        users.join(",")
    );
    all
}

/// The lines for `known_hosts` that refuse the nodes that are gone, with or without a certificate.
pub fn revocations(state: &State) -> Vec<String> {
    let keys = state.revoked_ssh_keys().into_iter();
    keys.map(|key| format!("@revoked * {key}")).collect()
}

/// The text of a file with another part of this daemon. The lines of others stay.
fn with_part(text: &str, part: &str) -> String {
    let mut is_ours = false;
    let others = text.lines().filter(|line| {
        is_ours |= *line == BEGIN;
        let stays = !is_ours;
        is_ours &= *line != END;
        stays
    });
    let mut new: String = others.flat_map(|line| [line, "\n"]).collect();
    if !part.is_empty() {
        new += &format!("{BEGIN}\n{part}{END}\n");
    }
    new
}

/// Writes the files in `dir` that follow from the replicated state on the node `own`, and has sshd read its settings again.
/// `must_reload` says whether sshd does not know them yet.
///
/// # Errors
/// When a file cannot be written, or sshd cannot be told. Where a file cannot be written, nobody is trusted.
pub fn write(dir: &Path, state: &State, own: NodeId, must_reload: &AtomicBool) -> io::Result<()> {
    apply(dir, FILES.into_iter().zip(parts(state, own)), must_reload)
}

/// Has sshd present the host certificate in `line`, or none. `must_reload` is as for [`write`].
///
/// # Errors
/// When a file cannot be written, or sshd cannot be told.
pub fn write_certificate(
    dir: &Path,
    line: Option<&str>,
    must_reload: &AtomicBool,
) -> io::Result<()> {
    let setting = format!("HostCertificate {}\n", dir.join(CERTIFICATE).display());
    let parts = line.map(|line| [format!("{line}\n"), setting]);
    let parts = CERTIFICATE_FILES.into_iter().zip(parts.unwrap_or_default());
    apply(dir, parts, must_reload)
}

/// The line with the host certificate that [`write_certificate`] has written.
pub fn certificate(dir: &Path) -> Option<String> {
    let text = fs::read_to_string(dir.join(CERTIFICATE)).ok()?;
    let line = text.lines().find(|line| !line.starts_with('#'));
    line.map(str::to_owned)
}

/// Writes the parts of these files, and tells sshd if it has to know.
fn apply(
    dir: &Path,
    parts: impl Iterator<Item = (&'static str, Part)>,
    must_reload: &AtomicBool,
) -> io::Result<()> {
    let written = write_parts(dir, parts, must_reload);
    // In tests, the directory is not that of sshd.
    if must_reload.load(Ordering::Relaxed) && dir == Path::new(DIR) {
        reload()?;
    }
    must_reload.store(false, Ordering::Relaxed);
    written
}

fn all_files() -> impl Iterator<Item = &'static str> {
    FILES.into_iter().chain(CERTIFICATE_FILES)
}

/// Whether this daemon has written to any of the files.
pub fn has_parts(dir: &Path) -> bool {
    let files = all_files().map(|file| dir.join(file));
    let mut texts =
        files.flat_map(|path| [fs::read_to_string(aside(&path)), fs::read_to_string(path)]);
    texts.any(|text| text.is_ok_and(|text| text.contains(BEGIN)))
}

/// Removes what this daemon has written.
///
/// # Errors
/// When a file cannot be written.
pub fn clear(dir: &Path) -> io::Result<()> {
    let must_reload = AtomicBool::new(false);
    let cleared = write_parts(
        dir,
        all_files().map(|file| (file, Part::new())),
        &must_reload,
    );
    // Without the files, the old settings of sshd let nobody in.
    if must_reload.into_inner()
        && dir == Path::new(DIR)
        && let Err(e) = reload()
    {
        tracing::warn!("{e}");
    }
    cleared
}

fn write_parts(
    dir: &Path,
    parts: impl Iterator<Item = (&'static str, Part)>,
    must_reload: &AtomicBool,
) -> io::Result<()> {
    let mut result = Ok(());
    for (file, part) in parts {
        let path = dir.join(file);
        let was_there = path.exists();
        let replaced = replace(&path, &part);
        let has_changed = match &replaced {
            Ok(has_changed) => *has_changed,
            // It may have another name now.
            Err(_) => was_there && !path.exists(),
        };
        if NEED_RELOAD.contains(&file) && has_changed {
            must_reload.store(true, Ordering::Relaxed);
        }
        result = result.and(replaced.map(drop));
    }
    result
}

/// The name of a file that could not be written.
fn aside(path: &Path) -> PathBuf {
    path.with_extension("unum-old")
}

/// Replaces the part of this daemon in a file, and returns whether the file has changed. A file without any other lines is
/// deleted when the part ends. If the file cannot be written, for example because the disk is full, it gets another name
/// until it can: sshd must not go on to trust a node that was revoked.
fn replace(path: &Path, part: &str) -> io::Result<bool> {
    let aside = aside(path);
    let read = |path: &Path| match fs::read_to_string(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    };
    let present = read(path)?;
    let old = match &present {
        Some(text) => text.clone(),
        None => read(&aside)?.unwrap_or_default(),
    };
    if part.is_empty() && !old.contains(BEGIN) && present.is_some() {
        return Ok(false);
    }
    let new = with_part(&old, part);
    let is_there = present.is_some();
    if new == present.unwrap_or_default() {
        remove(&aside)?;
        return Ok(false);
    }
    let replaced = match new.is_empty() {
        true => remove(path),
        false => write_beside(path, &new),
    };
    if let Err(e) = replaced {
        if is_there {
            fs::rename(path, aside)?;
        }
        return Err(e);
    }
    remove(&aside)?;
    Ok(true)
}

/// Replaces a file atomically: somebody may log in at this moment.
fn write_beside(path: &Path, text: &str) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    // The name does not end in `.conf`.
    let beside = path.with_extension("unum-new");
    let written = fs::write(&beside, text).and_then(|()| File::open(&beside)?.sync_all());
    if let Err(e) = written {
        remove(&beside)?;
        return Err(e);
    }
    fs::rename(&beside, path)
}

/// The public host keys in `dir`.
pub fn host_keys(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let keys = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let is_key = name.starts_with("ssh_host_") && name.ends_with("_key.pub");
        let text = is_key.then(|| fs::read_to_string(entry.path()).ok())??;
        let mut words = text.split_whitespace();
        Some(format!("{} {}", words.next()?, words.next()?))
    });
    let mut keys: Vec<String> = keys.collect();
    keys.sort_unstable();
    keys
}

/// Has sshd read its settings again. Logins that are open stay.
fn reload() -> io::Result<()> {
    if ![SYSTEMD, SSHD].iter().all(|path| Path::new(path).exists()) {
        tracing::debug!("sshd is not told of its new settings: systemd does not run it");
        return Ok(());
    }
    let reload = "systemctl try-reload-or-restart ssh && echo done";
    let said = command::output([RELOAD_S, "sh", "-c", reload])?;
    match said.trim_ascii() == b"done" {
        true => Ok(()),
        false => Err(io::Error::other(
            "sshd does not know its new settings yet: `systemctl reload ssh` fails",
        )),
    }
}

#[cfg(test)]
mod tests {
    use unum_state::accounts::Command as Change;
    use unum_state::testing::{of_nodes, user};
    use unum_state::{Command, Outcome, ssh::Host};

    use super::*;

    fn state() -> State {
        let mut state = of_nodes(2);
        let (name, user) = ("anna".to_owned(), user(20_000));
        let mut commands = vec![
            Command::SetSshLogins { on: true },
            Command::Account(Change::AddUser { name, user }),
        ];
        // The second node does not know of the user yet.
        for (users_added, (node, member)) in [1, 0].into_iter().zip(&state.nodes) {
            commands.push(Command::SetSshHost {
                node: *node,
                since: member.epoch,
                host: Host {
                    keys: vec![format!("ssh-ed25519 KEY{node}")],
                    users_added,
                    ..Host::default()
                },
            });
        }
        for command in commands {
            assert_eq!(state.apply(&command), Outcome::Done);
        }
        state
    }

    fn id(node: u16) -> NodeId {
        NodeId::new(node).unwrap()
    }

    fn address(state: &State, node: u16) -> String {
        state.nodes[&id(node)].addr.ip().to_string()
    }

    #[test]
    fn the_files_follow_the_cluster() {
        let state = state();
        let (one, two) = (address(&state, 1), address(&state, 2));
        let [hosts, keys, client, server] = parts(&state, id(1));
        assert!(server.contains("Match User anna\n"), "{server}");
        assert!(client.contains(&format!("    HostName {two}\n")));
        assert_eq!(hosts, format!("{one}\n"));
        let known = format!(",{two} ssh-ed25519 KEYn2\n");
        assert!(keys.starts_with("n1,") && keys.ends_with(&known), "{keys}");
        let off = State {
            ssh_logins: false,
            ..state
        };
        assert!(parts(&off, id(1)).iter().all(String::is_empty));
    }

    #[test]
    fn a_node_offers_nothing_to_users_whom_it_does_not_know() {
        let state = state();
        assert!(parts(&state, id(2)).iter().all(String::is_empty));
        assert!(parts(&state, id(3)).iter().all(String::is_empty), "gone");
    }

    #[test]
    fn strangers_are_refused_and_others_stay() {
        let mut state = state();
        let (one, two) = (address(&state, 1), address(&state, 2));
        let node = state.nodes.get_mut(&id(2)).unwrap();
        node.ssh.users_added = 1;
        let (name, user) = ("ben".to_owned(), user(20_001));
        let add = Command::Account(Change::AddUser { name, user });
        assert_eq!(state.apply(&add), Outcome::Done);
        // Ben is new for all, which ends nothing for Anna.
        let [hosts, _, _, server] = parts(&state, id(1));
        assert_eq!(hosts, format!("{one} -ben\n{one}\n{two} -ben\n{two}\n"));
        assert!(server.contains("Match User anna\n"), "{server}");
        for node in state.nodes.values_mut() {
            node.ssh.users_added = 2;
        }
        let node = state.nodes.get_mut(&id(2)).unwrap();
        node.ssh.strangers.insert("anna".to_owned());
        let [hosts, ..] = parts(&state, id(1));
        assert_eq!(hosts, format!("{one}\n{two} -anna\n{two}\n"));
        let [hosts, _, _, server] = parts(&state, id(2));
        assert_eq!(hosts, format!("{one} -anna\n{one}\n{two} -anna\n{two}\n"));
        assert!(server.contains("Match User ben\n"), "{server}");
    }

    #[test]
    fn only_the_key_of_a_node_that_was_removed_is_revoked() {
        for (why, is_revoked) in [
            (unum_state::Why::Removed, true),
            (unum_state::Why::Left, false),
        ] {
            let mut state = state();
            state.apply(&Command::Remove {
                node: id(2),
                since: state.nodes[&id(2)].epoch,
                why,
                now_ms: 0,
            });
            let [_, keys, ..] = parts(&state, id(1));
            let lines: Vec<&str> = keys.lines().filter(|l| l.contains("KEYn2")).collect();
            let wanted = is_revoked.then_some("@revoked * ssh-ed25519 KEYn2");
            assert_eq!(lines, wanted.as_slice());
        }
    }

    #[test]
    fn a_key_of_two_nodes_is_not_trusted() {
        let mut state = state();
        let key = state.nodes[&id(1)].ssh.keys[0].clone();
        state.nodes.get_mut(&id(2)).unwrap().ssh.keys.push(key);
        let [_, keys, ..] = parts(&state, id(1));
        assert!(!keys.contains("KEYn1") && keys.contains("KEYn2"), "{keys}");
    }

    fn write_to(dir: &Path) -> io::Result<()> {
        write(dir, &state(), id(1), &AtomicBool::new(false))
    }

    #[test]
    fn lines_of_others_stay() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::write(dir.join(HOSTS), "other.example\n").unwrap();
        write_to(dir).unwrap();
        write_to(dir).unwrap();
        let hosts = fs::read_to_string(dir.join(HOSTS)).unwrap();
        assert!(
            hosts.starts_with("other.example\n# Made by") && hosts.ends_with(&format!("{END}\n"))
        );
        assert_eq!(hosts.matches(BEGIN).count(), 1);
        clear(dir).unwrap();
        let hosts = fs::read_to_string(dir.join(HOSTS)).unwrap();
        assert_eq!(hosts, "other.example\n");
        assert!(
            [SERVER, CLIENT, KEYS]
                .iter()
                .all(|file| !dir.join(file).exists())
        );
    }

    #[test]
    fn a_file_that_cannot_be_written_is_not_believed() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::write(dir.join(HOSTS), "other.example\n").unwrap();
        write_to(dir).unwrap();
        // A directory is in the way of the new file.
        let beside = dir.join(HOSTS).with_extension("unum-new");
        fs::create_dir(&beside).unwrap();
        let mut changed = state();
        changed.nodes.get_mut(&id(2)).unwrap().ssh.users_added = 1;
        let write = || write(dir, &changed, id(1), &AtomicBool::new(false));
        assert!(write().is_err());
        assert!(!dir.join(HOSTS).exists());
        fs::remove_dir(&beside).unwrap();
        write().unwrap();
        let hosts = fs::read_to_string(dir.join(HOSTS)).unwrap();
        assert!(hosts.starts_with("other.example\n"), "{hosts}");
        assert!(hosts.contains(&address(&changed, 2)), "{hosts}");
        assert!(!dir.join(HOSTS).with_extension("unum-old").exists());
    }

    #[test]
    fn sshd_is_told_of_a_certificate_when_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let needs_reload = |line: &str| {
            let must_reload = AtomicBool::new(false);
            let parts = [(CERTIFICATE, format!("{line}\n"))];
            write_parts(dir, parts.into_iter(), &must_reload).unwrap();
            must_reload.into_inner()
        };
        write_certificate(dir, Some("one"), &AtomicBool::new(false)).unwrap();
        assert_eq!(certificate(dir).as_deref(), Some("one"));
        assert!(dir.join(PRESENT).exists() && has_parts(dir));
        assert!(!needs_reload("one") && needs_reload("two"));
        clear(dir).unwrap();
        assert!(all_files().all(|file| !dir.join(file).exists()));
    }

    #[test]
    fn the_comment_of_a_key_is_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        write("ssh_host_ed25519_key.pub", "ssh-ed25519 AAAA root@n1\n");
        write("ssh_host_ed25519_key", "secret\n");
        assert_eq!(host_keys(dir.path()), ["ssh-ed25519 AAAA"]);
    }
}

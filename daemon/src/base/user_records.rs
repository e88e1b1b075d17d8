// SPDX-License-Identifier: MIT OR Apache-2.0

//! The accounts of the cluster as files, from which the programs of this machine learn of them.
//!
//! The files are systemd's JSON user records (<https://systemd.io/USER_RECORD>). The C library reads them through
//! nss-systemd(8), so an account works also while the daemon does not run. Other files in the directory are left alone:
//! a list beside them says which ones this daemon has written.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown, symlink};
use std::path::Path;

use serde_json::{Value, json};
use unum_state::Unique;
use unum_state::accounts::{Accounts as OfCluster, User};

use crate::base::accounts::{Accounts, Kind, group_id};
use crate::base::command;
use crate::base::files::remove;
use crate::base::record_list::{self, OWN_FILES, files_of_others, kept_files, own_files};

/// Readable for everybody, like passwd(5).
const PUBLIC: u32 = 0o644;
/// Readable for root only, and for [`SHADOW`] if that group exists.
const SECRET: u32 = 0o600;
/// Readable for the group as well.
const FOR_SHADOW: u32 = 0o640;
/// The group of the programs that check the passwords of those who run them.
const SHADOW: &str = "shadow";
/// End of the names of the files with the hashes of passwords.
const SECRET_SUFFIX: &str = ".user-privileged";
/// What stands for the hash of a password if there is none. No password has this hash.
const NO_PASSWORD: &str = "*";
/// Longest time in which a home directory is made, in seconds.
const MAKE_HOME_S: &str = "30";
/// systemd gives a mount up after 90 s.
const MOUNT_S: &str = "120";

/// An entry of the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Entry {
    File { text: String, mode: u32 },
    Link { to: String },
}

/// An account of the cluster that this machine does not have, because another one here has its name or number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOut {
    /// Whether it is a user or a group.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// Its number.
    pub id: u32,
}

impl std::fmt::Display for LeftOut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} ({})", self.kind, self.name, self.id)
    }
}

/// Entries by name.
type Entries = BTreeMap<String, Entry>;

/// What became of the accounts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// The users who had no record here before.
    pub new_users: Vec<String>,
    /// The accounts without a record.
    pub left_out: Vec<LeftOut>,
}

/// The files among `kept` that belong to accounts of this cluster: those with the same names and numbers.
fn of_same_accounts(kept: BTreeSet<String>, accounts: &OfCluster) -> BTreeSet<String> {
    let users = accounts.users().iter();
    let of_users = users.map(|(name, user)| (Kind::User, name, user.uid));
    let groups = accounts.all_groups();
    let groups = groups.map(|(name, gid)| (Kind::Group, name, gid));
    let mut same = BTreeSet::new();
    for (kind, name, id) in of_users.chain(groups) {
        let suffix = kind.suffix();
        let files = [format!("{name}{suffix}"), format!("{id}{suffix}")];
        if !files.iter().all(|file| kept.contains(file)) {
            continue;
        }
        same.extend(files);
        if kind == Kind::User {
            let secrets = [name.clone(), id.to_string()].map(|n| format!("{n}{SECRET_SUFFIX}"));
            let member = format!("{name}:");
            let rest = kept
                .iter()
                .filter(|f| f.starts_with(&member) || secrets.contains(f));
            same.extend(rest.cloned());
        }
    }
    same
}

/// Makes the records in `dir` those of the accounts of a cluster. Another account of this machine keeps its name and
/// number.
///
/// # Errors
/// When a file cannot be read or written, or a directory service does not answer. The records of accounts that the
/// cluster does not have any more are gone all the same.
pub fn write(dir: &Path, cluster: Unique, accounts: &OfCluster) -> io::Result<Written> {
    record_list::follow(dir, cluster)?;
    let mut before = own_files(dir);
    if accounts.is_unused() && before.is_empty() {
        return Ok(Written::default());
    }
    // This needs neither room on the disk nor an answer of anybody.
    let (possible, _) = entries(accounts, &Machine::default());
    remove_others(dir, &before, &possible)?;
    let same = of_same_accounts(kept_files(dir), accounts);
    let with_same = before.union(&same).cloned().collect();
    list_files(dir, cluster, &before, &with_same)?;
    before = with_same;
    let machine = Machine {
        accounts: Accounts::without_cluster(dir).with_directories(accounts)?,
        files: files_of_others(dir, &before),
    };
    let (wanted, left_out) = entries(accounts, &machine);
    remove_others(dir, &before, &wanted)?;
    fs::create_dir_all(dir)?;
    // The list names each file before it is there, so none is forgotten if this is interrupted.
    let all: BTreeSet<String> = wanted.keys().cloned().chain(before.clone()).collect();
    list_files(dir, cluster, &before, &all)?;
    // The secret part of a record comes first: without it, the user would have no password for a moment.
    let (secret, public): (Vec<_>, Vec<_>) = wanted
        .iter()
        .partition(|(_, entry)| matches!(entry, Entry::File { mode: SECRET, .. }));
    let shadow = group_id(SHADOW)?;
    for (name, entry) in secret.into_iter().chain(public) {
        replace(dir, name, entry, shadow)?;
    }
    list_files(dir, cluster, &all, &wanted.keys().cloned().collect())?;
    let is_new = |(_, user): &(&String, &User)| {
        // Somebody else may have had the name before.
        let file = format!("{}.user", user.uid);
        wanted.contains_key(&file) && !before.contains(&file)
    };
    let new_users = accounts.users().iter().filter(is_new);
    Ok(Written {
        new_users: new_users.map(|(name, _)| name.clone()).collect(),
        left_out,
    })
}

/// Removes the files among `ours` that are not wanted.
fn remove_others(dir: &Path, ours: &BTreeSet<String>, wanted: &Entries) -> io::Result<()> {
    let mut others = ours.iter().filter(|name| !wanted.contains_key(*name));
    others.try_for_each(|name| remove(&dir.join(name)))
}

/// Removes the records of the cluster.
///
/// # Errors
/// When a file cannot be removed.
pub fn clear(dir: &Path) -> io::Result<()> {
    remove_others(dir, &own_files(dir), &Entries::new())?;
    remove(&dir.join(OWN_FILES))
}

/// The files for all accounts by name, and the accounts that get none.
fn entries(accounts: &OfCluster, machine: &Machine) -> (Entries, Vec<LeftOut>) {
    let (mut all, mut left_out) = (Entries::new(), Vec::new());
    let leave_out = |kind, name: &str, id| LeftOut {
        kind,
        name: name.to_owned(),
        id,
    };
    let mut add = |kind: Kind, name: &str, id: u32, fields: Value| {
        let suffix = kind.suffix();
        let file = format!("{name}{suffix}");
        all.insert(format!("{id}{suffix}"), Entry::Link { to: file.clone() });
        let text = format!("{fields}\n");
        all.insert(file, Entry::File { text, mode: PUBLIC });
    };
    let mut strange_groups = BTreeSet::new();
    for (name, gid) in accounts.groups() {
        match machine.place(Kind::Group, name, *gid) {
            Place::Free => add(Kind::Group, name, *gid, group_record(name, *gid)),
            Place::Same => {}
            Place::Taken => {
                left_out.push(leave_out(Kind::Group, name, *gid));
                strange_groups.insert(name);
            }
        }
    }
    let mut secrets = Vec::new();
    let mut members = Vec::new();
    for (name, user) in accounts.users() {
        let group = user.first_group.as_ref().unwrap_or(name);
        let places = [
            machine.place(Kind::User, name, user.uid),
            machine.place(Kind::Group, group, user.gid),
        ];
        if places.contains(&Place::Taken) {
            left_out.push(leave_out(Kind::User, name, user.uid));
            continue;
        }
        if places[0] == Place::Free {
            add(Kind::User, name, user.uid, user_record(name, user));
            secrets.push((name, user));
        }
        if places[1] == Place::Free && user.first_group.is_none() {
            add(Kind::Group, name, user.gid, group_record(name, user.gid));
        }
        let groups = user.groups.iter().filter(|g| !strange_groups.contains(g));
        members.extend(groups.map(|group| format!("{name}:{group}.membership")));
    }
    for (name, user) in secrets {
        let hash = user.password.as_ref().map_or(NO_PASSWORD, |hash| &hash.0);
        let text = json!({ "privileged": { "hashedPassword": [hash] } });
        let file = format!("{name}{SECRET_SUFFIX}");
        let link = Entry::Link { to: file.clone() };
        all.insert(format!("{}{SECRET_SUFFIX}", user.uid), link);
        let text = format!("{text}\n");
        all.insert(file, Entry::File { text, mode: SECRET });
    }
    // systemd ignores empty files.
    let member = || Entry::File {
        text: "{}\n".to_owned(),
        mode: PUBLIC,
    };
    all.extend(members.into_iter().map(|file| (file, member())));
    // Only memberships can be left: the accounts of such files are taken.
    all.retain(|file, _| !machine.files.contains(file));
    (all, left_out)
}

fn user_record(name: &str, user: &User) -> Value {
    json!({
        "userName": name,
        "realName": user.real_name,
        "uid": user.uid,
        "gid": user.gid,
        "homeDirectory": user.home,
        "shell": user.shell,
        "disposition": "regular",
    })
}

fn group_record(name: &str, gid: u32) -> Value {
    json!({ "groupName": name, "gid": gid, "disposition": "regular" })
}

/// Whether the name and the number of an account are free on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Free,
    /// This machine has the same account.
    Same,
    /// This machine has another account with that name or number.
    Taken,
}

/// What this machine has without the cluster.
#[derive(Debug, Default)]
struct Machine {
    accounts: Accounts,
    /// Files among the records that this daemon has not written.
    files: BTreeSet<String>,
}

impl Machine {
    fn place(&self, kind: Kind, name: &str, id: u32) -> Place {
        let own = match kind {
            Kind::User => &self.accounts.users,
            Kind::Group => &self.accounts.groups,
        };
        match own.get(&id) {
            Some(account) if account.name == name => Place::Same,
            None if !own.values().any(|account| account.name == name)
                && !self.has_file(kind, name, id) =>
            {
                Place::Free
            }
            _ => Place::Taken,
        }
    }

    /// Whether there is a file with the name of a part of this account.
    fn has_file(&self, kind: Kind, name: &str, id: u32) -> bool {
        let suffixes: &[&str] = match kind {
            Kind::User => &[kind.suffix(), SECRET_SUFFIX],
            Kind::Group => &[kind.suffix()],
        };
        let has = |suffix: &&str| {
            let files = [format!("{name}{suffix}"), format!("{id}{suffix}")];
            files.iter().any(|file| self.files.contains(file))
        };
        suffixes.iter().any(has)
    }
}

/// Writes the list of own files if it changes.
fn list_files(
    dir: &Path,
    cluster: Unique,
    is: &BTreeSet<String>,
    wanted: &BTreeSet<String>,
) -> io::Result<()> {
    if is == wanted {
        return Ok(());
    }
    let text = record_list::text(cluster, wanted);
    replace(dir, OWN_FILES, &Entry::File { text, mode: PUBLIC }, None)
}

/// Replaces an entry atomically, unless it is as wanted already. `shadow` is the number of [`SHADOW`].
fn replace(dir: &Path, name: &str, entry: &Entry, shadow: Option<u32>) -> io::Result<()> {
    let (path, next) = (dir.join(name), dir.join(".unum-new"));
    match entry {
        Entry::Link { to } => {
            if fs::read_link(&path).is_ok_and(|is| is == Path::new(to)) {
                return Ok(());
            }
            remove(&next)?;
            symlink(to, &next)?;
        }
        Entry::File { text, mode } => {
            if fs::read_to_string(&path).is_ok_and(|is| is == *text) {
                return Ok(());
            }
            remove(&next)?;
            let mut options = OpenOptions::new();
            options.write(true).create_new(true).mode(*mode);
            let mut file: File = options.open(&next)?;
            // Screen lockers check passwords as a member of this group. Only root can give it a file.
            if *mode == SECRET
                && let Some(group) = shadow
                && fchown(&file, None, Some(group)).is_ok()
            {
                file.set_permissions(Permissions::from_mode(FOR_SHADOW))?;
            }
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
        }
    }
    fs::rename(&next, &path)
}

/// Waits until this machine has mounted the file systems of others, on which homes may be, or has given that up.
pub fn wait_for_mounts() {
    wait_for_start("remote-fs.target");
}

/// The same for any unit that systemd is about to start.
pub fn wait_for_start(unit: &str) {
    let script = "while systemctl list-jobs | grep -q \"$0.*start\"; do sleep 1; done; echo done";
    drop(command::output([MOUNT_S, "sh", "-c", script, unit]));
}

/// Makes the home directory of a user with the files of `/etc/skel`, unless it is there. Returns its owner, or nothing if
/// it is not there. A file system that hangs ends the attempt.
pub fn make_home(name: &str, home: &str) -> Option<u32> {
    // mkhomedir_helper belongs to PAM. Only the server of a volume can make a directory there as root.
    let script = r#"for engine in "$2"/*/engine; do bash "$engine" make_home "$0" "$1" && is_made=yes; done >&2
        [ "$is_made" ] || [ -e "$1" ] || mkhomedir_helper "$0" 0077 >&2; stat -L -c %u "$1""#;
    let made = [
        "--signal=KILL",
        MAKE_HOME_S,
        "sh",
        "-c",
        script,
        name,
        home,
        unum_volume::DIRECTORY,
    ];
    let owner = String::from_utf8(command::output(made).ok()?).ok()?;
    owner.trim().parse().ok()
}

#[cfg(test)]
mod tests;

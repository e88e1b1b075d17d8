// SPDX-License-Identifier: MIT OR Apache-2.0

//! The accounts of this node, and how they differ from those of another node.
//!
//! Processes keep the numbers of their user and groups when they move. The same number can belong to somebody else on
//! another node, so the nodes also tell each other the names. A number counts as the same user or group only if it has
//! the same name on both nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use unum_state::accounts::{Accounts as OfCluster, is_number};

use crate::base::command;
use crate::base::name_service;
use crate::base::record_list;

/// Members of this group have the same rights as root.
pub const ADMINISTRATORS: &str = "ssi";
/// Accounts of one kind that are compared between nodes. Accounts with higher numbers are left out.
pub const MAX_ACCOUNTS: usize = 6000;
/// Longest name that is compared. The tools of Debian allow 32 characters.
pub const MAX_NAME_BYTES: usize = 64;
/// Longest wait for a directory service.
const LOOK_UP_IN: Duration = Duration::from_secs(5);
/// Longest wait for a directory service that is asked for all accounts of the cluster.
const CHECK_IN: Duration = Duration::from_secs(30);

/// Whether `name` can be the name of an account. Names come from other nodes, and are shown to people.
pub fn is_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.chars().any(char::is_control)
}

/// One of the two kinds of accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Users.
    User,
    /// Groups.
    Group,
}

impl Kind {
    fn file(self) -> &'static str {
        match self {
            Kind::User => "/etc/passwd",
            Kind::Group => "/etc/group",
        }
    }

    /// End of the names of the files with user records.
    pub fn suffix(self) -> &'static str {
        match self {
            Kind::User => ".user",
            Kind::Group => ".group",
        }
    }

    /// Name of the database for getent(1).
    fn database(self) -> &'static str {
        match self {
            Kind::User => "passwd",
            Kind::Group => "group",
        }
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Kind::User => "user",
            Kind::Group => "group",
        })
    }
}

/// An account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// Its name.
    pub name: String,
    /// Whether it matters to people: it is a person's, or a group that has members.
    pub is_for_people: bool,
}

/// Accounts of one kind, by number.
pub type List = BTreeMap<u32, Account>;

/// The accounts in the files of a node, which include those of the cluster. Those of directory services are common to its
/// nodes anyway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accounts {
    /// The users.
    pub users: List,
    /// The groups.
    pub groups: List,
}

impl Accounts {
    /// The accounts in the files of this node.
    pub fn here() -> Self {
        Self {
            users: in_files(Kind::User),
            groups: in_files(Kind::Group),
        }
    }

    /// The accounts that this node has of its own: those in its files without the ones of the cluster, which this daemon has
    /// written to the directory `records`.
    pub fn without_cluster(records: &Path) -> Self {
        let own = |kind| {
            let mut all = in_file(kind);
            let listed = record_list::listed(records, kind.suffix()).into_iter();
            add_records(&mut all, listed.filter(|(_, _, is_written)| !is_written));
            all
        };
        Self {
            users: own(Kind::User),
            groups: own(Kind::Group),
        }
    }

    /// Adds the accounts of directory services that have the name or number of an account of the cluster. This may take
    /// seconds.
    ///
    /// # Errors
    /// When a directory service does not answer.
    pub fn with_directories(mut self, of_cluster: &OfCluster) -> io::Result<Self> {
        let users = of_cluster.users().iter();
        let keys = |all: &mut dyn Iterator<Item = (&String, u32)>| -> Vec<String> {
            all.flat_map(|(name, id)| [name.clone(), id.to_string()])
                .collect()
        };
        for (kind, own, keys) in [
            (
                Kind::User,
                &mut self.users,
                keys(&mut users.map(|(name, user)| (name, user.uid))),
            ),
            (
                Kind::Group,
                &mut self.groups,
                keys(&mut of_cluster.all_groups()),
            ),
        ] {
            let services = name_service::directories(kind.database());
            if services.is_empty() || keys.is_empty() {
                continue;
            }
            let answer = look_up(kind, &services, keys, CHECK_IN).map_err(io::Error::other)?;
            for (id, account) in parse(kind, &answer) {
                own.entry(id).or_insert(account);
            }
        }
        Ok(self)
    }

    /// The user IDs that belong to other people on the two nodes.
    pub fn strangers(&self, there: &Accounts) -> BTreeSet<u32> {
        let others = self.users.iter().filter(|(id, here)| {
            let there = there.users.get(id);
            **id != 0 && there.is_some_and(|there| there.name != here.name)
        });
        others.map(|(id, _)| *id).collect()
    }

    /// What differs between the accounts of this node and those of another node, as far as it matters to people.
    pub fn differences(&self, there: &Accounts) -> Vec<String> {
        let users = differences(Kind::User, &self.users, &there.users);
        let groups = differences(Kind::Group, &self.groups, &there.groups);
        users.into_iter().chain(groups).collect()
    }
}

/// A number that changes with the files of this node's accounts. It is never 0.
pub fn version() -> u64 {
    let mut hasher = DefaultHasher::new();
    for path in [
        Kind::User.file(),
        Kind::Group.file(),
        record_list::DIR,
        name_service::FILE,
    ] {
        if let Ok(file) = fs::metadata(path) {
            (file.ino(), file.size(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
        }
    }
    hasher.finish().max(1)
}

fn in_file(kind: Kind) -> List {
    // Names may contain bytes that are not UTF-8.
    let text = fs::read(kind.file()).unwrap_or_default();
    parse(kind, &String::from_utf8_lossy(&text))
}

/// The accounts in the files and user records of this node.
fn in_files(kind: Kind) -> List {
    let mut all = in_file(kind);
    let records = record_list::listed(Path::new(record_list::DIR), kind.suffix());
    add_records(&mut all, records.into_iter());
    all
}

/// Adds accounts that have user records. The C library looks for them last.
fn add_records(all: &mut List, records: impl Iterator<Item = (u32, String, bool)>) {
    for (id, name, _) in records.filter(|(_, name, _)| is_name(name)) {
        let is_for_people = is_number(id);
        all.entry(id).or_insert(Account {
            name,
            is_for_people,
        });
    }
    while all.len() > MAX_ACCOUNTS {
        all.pop_last();
    }
}

/// Parses the format of passwd(5) and group(5). Of several accounts with one number, the first one counts, as in
/// getpwuid(3).
fn parse(kind: Kind, text: &str) -> List {
    let mut all = List::new();
    for line in text.lines() {
        let mut fields = line.split(':');
        let (Some(name), Some(id)) = (fields.next(), fields.nth(1)) else {
            continue;
        };
        let Ok(id) = id.parse() else { continue };
        if !is_name(name) {
            continue;
        }
        let members = fields.next().is_some_and(|m| !m.trim().is_empty());
        let is_for_people =
            is_number(id) || kind == Kind::Group && (members || name == ADMINISTRATORS);
        all.entry(id).or_insert_with(|| Account {
            name: name.to_owned(),
            is_for_people,
        });
    }
    while all.len() > MAX_ACCOUNTS {
        all.pop_last();
    }
    all
}

fn differences(kind: Kind, here: &List, there: &List) -> Vec<String> {
    let numbers: BTreeMap<&str, u32> = there.iter().map(|(id, a)| (&*a.name, *id)).collect();
    let mut all = Vec::new();
    for (id, account) in here {
        let name = &account.name;
        let other = there.get(id).filter(|a| a.name != *name);
        let number = numbers.get(&**name).filter(|n| *n != id);
        if !account.is_for_people && !other.is_some_and(|a| a.is_for_people) {
            continue;
        }
        if let Some(other) = other {
            all.push(format!("{kind} {id} is {name} here, {} there", other.name));
        } else if let Some(number) = number {
            all.push(format!("{kind} {name} is {id} here, {number} there"));
        }
    }
    all
}

/// The names of accounts, by number. A number without an account has no entry.
pub type Names = BTreeMap<u32, String>;

/// Finds the names of accounts on this node, also those of directory services. This may take seconds.
///
/// # Errors
/// When a directory service does not answer.
pub fn names(kind: Kind, ids: &[u32]) -> Result<Names, String> {
    let local = in_files(kind);
    let mut found = Names::new();
    let mut missing = BTreeSet::new();
    for id in ids {
        match local.get(id) {
            Some(account) => drop(found.insert(*id, account.name.clone())),
            None => drop(missing.insert(*id)),
        }
    }
    if !missing.is_empty() {
        let answer = look_up(kind, &[], missing.iter().map(u32::to_string), LOOK_UP_IN)?;
        let answer = parse(kind, &answer).into_iter();
        found.extend(
            answer
                .filter(|(id, _)| missing.contains(id))
                .map(|(id, a)| (id, a.name)),
        );
    }
    Ok(found)
}

/// The groups of the account with this name, or with this `+UID`, its own first. None if they cannot be looked up. Blocks.
pub fn groups_of(user: &str) -> Vec<u32> {
    let listed = command::output(["20", "id", "-G", "--", user]).unwrap_or_default();
    let listed = String::from_utf8_lossy(&listed);
    Vec::from_iter(listed.split_whitespace().filter_map(|id| id.parse().ok()))
}

/// Those of these users whose shell allows no login. This may take seconds. Users who cannot be looked up are left out.
pub fn without_login(uids: &BTreeSet<u32>) -> BTreeSet<u32> {
    if uids.is_empty() {
        return BTreeSet::new();
    }
    let lines =
        look_up(Kind::User, &[], uids.iter().map(u32::to_string), LOOK_UP_IN).unwrap_or_default();
    let barred = lines
        .lines()
        .filter(|line| line.ends_with("/nologin") || line.ends_with("/false"));
    barred
        .filter_map(|line| line.split(':').nth(2)?.parse().ok())
        .collect()
}

/// Finds the number of a group on this node, also of one of a directory service. This may take seconds.
///
/// # Errors
/// When a directory service does not answer in time. One that fails at once seems to have no such group.
pub fn group_id(name: &str) -> io::Result<Option<u32>> {
    let file = fs::read(Kind::Group.file()).unwrap_or_default();
    group_id_from(
        name,
        &String::from_utf8_lossy(&file),
        || match name_service::has_only_file(Kind::Group.database()) {
            true => Ok(String::new()),
            false => look_up(Kind::Group, &[], [name.to_owned()], LOOK_UP_IN),
        },
    )
}

/// Looks in the file first, so that a group of this machine needs no process and no directory service, and then asks all services.
fn group_id_from(
    name: &str,
    file: &str,
    ask: impl FnOnce() -> Result<String, String>,
) -> io::Result<Option<u32>> {
    let id_in = |text: &str| parse(Kind::Group, text).into_keys().next();
    let has_name = |line: &&str| line.trim_start().split(':').next() == Some(name);
    match file.lines().filter(has_name).find_map(id_in) {
        None => Ok(id_in(&ask().map_err(io::Error::other)?)),
        found => Ok(found),
    }
}

/// Asks the name services of this node for accounts with these names or numbers, or only the named services. The daemon is
/// linked statically, so it cannot load their libraries.
fn look_up(
    kind: Kind,
    services: &[String],
    keys: impl IntoIterator<Item = String>,
    within: Duration,
) -> Result<String, String> {
    let failed = |what: &dyn std::fmt::Display| format!("cannot look up a {kind}: {what}");
    let mut arguments = vec![within.as_secs().to_string(), "getent".to_owned()];
    if !services.is_empty() {
        arguments.push(format!(
            "--service={}:{}",
            kind.database(),
            services.join(" ")
        ));
    }
    arguments.push(kind.database().to_owned());
    arguments.extend(keys);
    let start = Instant::now();
    let text = match command::output(arguments) {
        Ok(text) => text,
        // A machine without these programs has no directory services either.
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(String::new()),
        Err(e) => return Err(failed(&e)),
    };
    if start.elapsed() >= within {
        return Err(failed(&"the directory service does not answer"));
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The groups of one process that are among those that count for its family. With `None`, all do.
pub fn among(mut groups: Vec<u32>, counting: Option<&[u32]>) -> Vec<u32> {
    groups.retain(|id| counting.is_none_or(|all| all.contains(id)));
    groups
}

/// The owner of a process that wants to run on this node, with the names that the numbers have where it comes from.
#[derive(Clone, Debug, Default)]
pub struct Owner {
    /// Its user IDs.
    pub uids: Vec<u32>,
    /// Its group IDs, without the supplementary groups.
    pub gids: Vec<u32>,
    /// Its supplementary groups.
    pub groups: Vec<u32>,
    /// The names of the users.
    pub users: Names,
    /// The names of the groups.
    pub group_names: Names,
}

impl Owner {
    /// Adds the names that the numbers have on this node. This may take seconds.
    ///
    /// # Errors
    /// When a directory service does not answer.
    pub async fn named_here(mut self) -> Result<Self, String> {
        let find = move || {
            self.users = names(Kind::User, &self.uids)?;
            let groups: Vec<u32> = self.gids.iter().chain(&self.groups).copied().collect();
            self.group_names = names(Kind::Group, &groups)?;
            Ok(self)
        };
        let found = spawn_blocking(find).await;
        found.unwrap_or_else(|e| Err(e.to_string()))
    }

    /// As [`Self::admit`], with the names of this node. This may take seconds.
    ///
    /// # Errors
    /// As for [`Self::named_here`] and [`Self::admit`].
    pub async fn admit_here(&self) -> Result<Vec<u32>, String> {
        let here = self.clone().named_here().await?;
        self.admit(&here.users, &here.group_names)
    }

    /// Whether a process may come home. It may have got other numbers while it was away. Those without an account there are the
    /// ones that it has brought along. This may take seconds.
    ///
    /// # Errors
    /// As for [`Self::admit_here`].
    pub async fn admit_home(mut self) -> Result<(), String> {
        self.gids.append(&mut self.groups);
        self.gids.retain(|id| self.group_names.contains_key(id));
        self.uids.retain(|id| self.users.contains_key(id));
        self.admit_here().await.map(drop)
    }

    /// Whether the numbers belong to the same accounts on this node, where `users` and `groups` are their names.
    /// Returns the supplementary groups that count here.
    ///
    /// # Errors
    /// A description for people, when a number belongs to somebody else here.
    pub fn admit(&self, users: &Names, groups: &Names) -> Result<Vec<u32>, String> {
        for (kind, ids, there, here) in [
            (Kind::User, &self.uids, &self.users, users),
            (Kind::Group, &self.gids, &self.group_names, groups),
        ] {
            for id in ids.iter().filter(|id| **id != 0) {
                // A number without an account here belongs to nobody else.
                let (Some(here), there) = (here.get(id), there.get(id)) else {
                    continue;
                };
                if there != Some(here) {
                    let there = there.map_or("nobody", |name| name);
                    return Err(format!(
                        "{kind} {id} is {here} there, and {there} on the node of the process"
                    ));
                }
            }
        }
        let same = |id: &&u32| self.group_names.get(id) == groups.get(id);
        Ok(self.groups.iter().filter(same).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/bash\n_apt:x:42:65534::/nonexistent:/usr/sbin/nologin\n\
        anna:x:1000:1000:Anna,,,:/home/anna:/bin/bash\nben:x:1001:1001::/home/ben:/bin/sh\n+::::::\n";
    const GROUP: &str = "root:x:0:\nssi:x:991:\ndocker:x:995:anna\nrender:x:993:\nanna:x:1000:\n";

    fn accounts(passwd: &str, group: &str) -> Accounts {
        Accounts {
            users: parse(Kind::User, passwd),
            groups: parse(Kind::Group, group),
        }
    }

    fn names(list: &[(u32, &str)]) -> Names {
        list.iter().map(|(id, n)| (*id, (*n).to_owned())).collect()
    }

    #[test]
    fn equal_accounts_do_not_differ() {
        let here = accounts(PASSWD, GROUP);
        assert_eq!(here.users.len(), 4);
        assert_eq!(here.differences(&here), [""; 0]);
        assert!(here.strangers(&here).is_empty());
    }

    #[test]
    fn a_number_of_somebody_else_is_found() {
        let here = accounts(PASSWD, GROUP);
        let there = accounts(
            "toor:x:0:0\n_ssh:x:42:1\ncarol:x:1000:1000\nben:x:1002:1002\n",
            "ssi:x:992:\nrender:x:991:\nwireshark:x:995:\naudio:x:993:\n",
        );
        assert_eq!(here.strangers(&there), BTreeSet::from([42, 1000]));
        let want = [
            "user 1000 is anna here, carol there",
            "user ben is 1001 here, 1002 there",
            "group 991 is ssi here, render there",
            "group 995 is docker here, wireshark there",
        ];
        assert_eq!(here.differences(&there), want);
    }

    #[test]
    fn of_two_accounts_with_one_number_the_first_counts() {
        let two = parse(Kind::User, "anna:x:1000:1\nalias:x:1000:1\n");
        assert_eq!(two[&1000].name, "anna");
    }

    #[test]
    fn long_lists_have_an_end() {
        let long: String = (0..20_000).map(|n| format!("u{n}:x:{n}:1\n")).collect();
        let all = parse(Kind::User, &long);
        assert_eq!(all.len(), MAX_ACCOUNTS);
        assert!(all.contains_key(&0) && !all.contains_key(&19_999));
    }

    #[test]
    fn only_who_is_the_same_here_may_come() {
        let owner = Owner {
            uids: vec![1000; 4],
            gids: vec![1000; 4],
            groups: vec![995, 1000, 2000, 3000],
            users: names(&[(1000, "anna")]),
            group_names: names(&[(1000, "anna"), (995, "wireshark"), (2000, "lab")]),
        };
        let (users, groups) = (names(&[(1000, "anna")]), names(&[(1000, "anna")]));
        let docker = names(&[(995, "docker"), (1000, "anna"), (2000, "lab")]);
        assert_eq!(owner.admit(&users, &docker), Ok(vec![1000, 2000, 3000]));
        assert_eq!(owner.admit(&Names::new(), &groups), Ok(vec![1000, 3000]));
        let carol = owner.admit(&names(&[(1000, "carol")]), &groups);
        let text = "user 1000 is carol there, and anna on the node of the process";
        assert_eq!(carol, Err(text.to_owned()));
        assert!(owner.admit(&users, &names(&[(1000, "users")])).is_err());
        let nameless = Owner {
            users: Names::new(),
            ..owner
        };
        assert!(nameless.admit(&users, &groups).is_err());
        let root = Owner {
            uids: vec![0],
            ..Owner::default()
        };
        assert_eq!(root.admit(&names(&[(0, "root")]), &groups), Ok(vec![]));
    }

    #[test]
    fn accounts_of_this_machine_are_found() {
        assert_eq!(
            super::names(Kind::User, &[0, 4_000_000_001]),
            Ok(names(&[(0, "root")]))
        );
        assert_eq!(super::names(Kind::Group, &[0]), Ok(names(&[(0, "root")])));
        assert_eq!(group_id("root").unwrap(), Some(0));
        assert_eq!(group_id("no-such-group").unwrap(), None);
    }

    #[test]
    fn a_group_in_the_files_needs_no_directory() {
        let find = |files: &str, all: Result<&str, &str>| {
            group_id_from("ssi", files, || {
                all.map(str::to_owned).map_err(str::to_owned)
            })
        };
        let similar = "#ssi:x:5:\nssid:x:6:ssi\nalias:x:7:\nssi:x:7:\nssi:x:3:\n";
        assert_eq!(find(similar, Err("silent")).unwrap(), Some(7));
        assert_eq!(find("ssi:x:991:\n", Err("silent")).unwrap(), Some(991));
        assert_eq!(find("", Ok("ssi:x:4242:\n")).unwrap(), Some(4242));
        assert!(find("", Err("silent")).is_err());
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl user import`: makes the accounts of this machine accounts of the cluster, with their names and numbers.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use clap::Args;
use unum_api::account::{
    AccountsReply, AddGroupParameters, AddUserParameters, AddedReply, PasswordHash,
    SetMemberParameters, is_person,
};

use crate::fail::{Fail, printable};
use crate::{ask, out};

const SYSTEM_UID: &str = "its UID is one of those for the system (below 1000, or from 61184 to 65534); `usermod -u` changes it";

/// Whether a UID or GID is neither one of the system, nor that of `nobody`.
fn is_of_people(id: &str) -> bool {
    id.parse().is_ok_and(is_person)
}

/// The text of an account file. A real name that is not UTF-8 is taken as Latin-1, which older systems wrote. In other fields,
/// such bytes become U+FFFD.
fn decode(bytes: &[u8]) -> String {
    const REAL_NAME: usize = 4;
    let field = |(place, field): (usize, &[u8])| match str::from_utf8(field) {
        Err(_) if place == REAL_NAME => field.iter().copied().map(char::from).collect(),
        _ => String::from_utf8_lossy(field).into_owned(),
    };
    let line = |line: &[u8]| {
        Vec::from_iter(line.split(|byte| *byte == b':').enumerate().map(field)).join(":")
    };
    Vec::from_iter(bytes.split(|byte| *byte == b'\n').map(line)).join("\n")
}

/// `ssictl user import`.
#[derive(Args, Debug)]
pub(crate) struct UserImport {
    /// Names of the users (default: all people in /etc/passwd)
    pub(crate) names: Vec<String>,
}

/// The contents of passwd(5), group(5) and shadow(5).
struct Files<'a> {
    passwd: &'a str,
    group: &'a str,
    shadow: &'a str,
}

/// Adds each user to the cluster, and the groups of people that the user is in. Prints what became of them, and what
/// to do about those who were refused.
pub(crate) fn import(socket: &Path, a: &UserImport) -> Result<(), Fail> {
    let read = |path: &str| {
        let bytes = fs::read(path).map_err(|e| Fail::unreadable(path, &e));
        bytes.map(|bytes| decode(&bytes))
    };
    let (passwd, group) = (read("/etc/passwd")?, read("/etc/group")?);
    let shadow = read("/etc/shadow")?;
    let files = Files {
        passwd: &passwd,
        group: &group,
        shadow: &shadow,
    };
    take_over(socket, &files, &a.names)
}

/// As [`import`], for the users in `files` with these names, or for all.
fn take_over(socket: &Path, files: &Files<'_>, names: &[String]) -> Result<(), Fail> {
    let users = users(files, today());
    let cluster: AccountsReply = ask::once(socket, "Accounts", &serde_json::json!({}))?;
    if let Some(name) = names.iter().find(|name| !users.contains_key(*name)) {
        let text = format!("/etc/passwd has no user {name}, or {SYSTEM_UID}");
        return Err(Fail::said(text, ""));
    }
    for name in people_with_system_uids(files).filter(|_| names.is_empty()) {
        out::line(&format!("{} stays as it is: {SYSTEM_UID}", printable(name)))?;
    }
    let mut refused = 0;
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    // A first group may be that of another user, who must come first.
    let mut users = Vec::from_iter(users);
    users.sort_by_key(|(name, _)| !has_own_group(files, name));
    for (name, user) in users {
        if !names.is_empty() && !names.contains(&name) {
            continue;
        }
        let uid = number_of(files.passwd, &name).and_then(|uid| uid.parse().ok());
        if !report(&name, add_user(socket, files, &cluster, &name, uid, user))? {
            refused += 1;
            continue;
        }
        for group in groups_of(files, &name).0 {
            groups.entry(group).or_default().push(name.clone());
        }
    }
    for (name, members) in groups {
        let gid = number_of(files.group, &name).and_then(|gid| gid.parse().ok());
        let added = add_group(socket, &cluster, &name, gid);
        if !report(&format!("group {name}"), added)? {
            // A membership goes by name, so it would count for another group of that name.
            refused += 1;
            continue;
        }
        for user in members {
            let parameters = SetMemberParameters {
                user,
                group: name.clone(),
                member: true,
            };
            if let Err(fail) = ask::order(socket, "SetMember", &parameters) {
                report(&format!("{} in {name}", parameters.user), Err(fail))?;
                refused += 1;
            }
        }
    }
    match refused {
        0 => Ok(()),
        n => Err(Fail::said(
            format!("{n} accounts were not taken over; nothing about them has changed"),
            "",
        )),
    }
}

/// Adds a user, without further groups, unless the cluster has that one. Returns what there is to say about the user.
fn add_user(
    socket: &Path,
    files: &Files<'_>,
    cluster: &AccountsReply,
    name: &str,
    uid: Option<u32>,
    user: Result<Found, Fail>,
) -> Result<String, Fail> {
    if let Some(known) = cluster.users.iter().find(|known| known.name == name) {
        return compare("user", known.uid, uid);
    }
    let user = user?;
    if let Some(group) = &user.parameters.first_group
        && user.parameters.gid.is_some_and(is_person)
        && !has_own_group(files, group)
    {
        add_group(socket, cluster, group, user.parameters.gid)?;
    }
    let reply: AddedReply = ask::once(socket, "AddUser", &user.parameters)?;
    let but = match user.only_here.is_empty() {
        true => String::new(),
        false => format!(", but {} only here", user.only_here.join(", and ")),
    };
    let group = user.parameters.first_group;
    let group = group.map_or(String::new(), |name| {
        format!(" with the first group {name}")
    });
    Ok(format!(
        "({}) exists on all nodes{group}{but}",
        reply.number
    ))
}

/// As [`add_user`], for a group.
fn add_group(
    socket: &Path,
    cluster: &AccountsReply,
    name: &str,
    gid: Option<u32>,
) -> Result<String, Fail> {
    if let Some(known) = cluster.groups.iter().find(|known| known.name == name) {
        return compare("group", known.gid, gid);
    }
    let name = name.to_owned();
    let reply: AddedReply = ask::once(socket, "AddGroup", &AddGroupParameters { name, gid })?;
    Ok(format!("({}) exists on all nodes", reply.number))
}

/// Compares the numbers of two accounts with one name.
fn compare(kind: &str, in_cluster: u32, here: Option<u32>) -> Result<String, Fail> {
    if here == Some(in_cluster) {
        return Ok("is in the cluster already".to_owned());
    }
    let text = format!("the cluster has another {kind} of that name, with the ID {in_cluster}");
    Err(Fail::refused("account-exists", text))
}

/// Prints what became of an account, and returns whether the cluster has it.
///
/// # Errors
/// A failure other than a refusal, after which it is of no use to go on.
fn report(account: &str, added: Result<String, Fail>) -> Result<bool, Fail> {
    let fail = match added {
        Ok(text) => return out::line(&format!("{account} {text}")).map(|()| true),
        Err(fail) if fail.reason().is_some() => fail,
        Err(fail) => return Err(fail),
    };
    let account = printable(account);
    out::line(&format!("{account} stays as it is: {}", advice(&fail)))?;
    Ok(false)
}

/// A refusal with the way out. The hints of the daemon are for new accounts, whose names and numbers are free to choose.
fn advice(fail: &Fail) -> String {
    let way_out = match fail.reason() {
        Some("exists-on-node") => {
            "if that is the same account, give it the ID of this one there (`usermod -u`, `groupmod -g`, then `chown` \
             its files); if not, rename one of them (`usermod -l`, `groupmod -n`)"
        }
        Some("account-exists") => {
            "if that is the same account, give it this ID here (`usermod -u`, `groupmod -g`, then `chown` its files); \
             if not, rename it here (`usermod -l`, `groupmod -n`)"
        }
        Some("number-taken-on-node" | "account-number-taken") => {
            "give it an ID here that no node uses (`usermod -u`, `groupmod -g`, then `chown` its files)"
        }
        _ => return fail.advice(),
    };
    format!("{}; {way_out}", printable(fail.message()))
}

/// A user who can be taken over.
#[derive(Debug)]
struct Found {
    parameters: AddUserParameters,
    /// What the cluster does not take over, as in "has a password".
    only_here: Vec<String>,
}

/// Number of days since 1970, as in shadow(5).
fn today() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| (since.as_secs() / 86_400).cast_signed())
}

/// The people among the users, by name.
fn users(files: &Files<'_>, today: i64) -> BTreeMap<String, Result<Found, Fail>> {
    let lines = files.passwd.lines().map(|l| l.split(':').collect());
    let found = lines.filter_map(|fields: Vec<&str>| {
        let (name, uid) = (
            *fields.first()?,
            fields.get(2).filter(|id| is_of_people(id))?,
        );
        let unfit = |code, text| Some((name.to_owned(), Err(Fail::refused(code, text))));
        let (&[_, _, _, gid, real_name, home, shell], Ok(uid)) = (&fields[..], uid.parse()) else {
            return unfit(
                "bad-request",
                "its line in /etc/passwd does not have seven fields",
            );
        };
        if [home, shell]
            .iter()
            .any(|path| path.contains(char::REPLACEMENT_CHARACTER))
        {
            return unfit("path-invalid", "the path of its home or shell is not UTF-8");
        }
        let first_group = match first_group(files, name, gid) {
            Ok(group) => group,
            Err(fail) => return Some((name.to_owned(), Err(fail))),
        };
        if let Some(limit) = limit(files.shadow, name, today) {
            return Some((name.to_owned(), Err(Fail::refused("limited", limit))));
        }
        let parameters = AddUserParameters {
            name: name.to_owned(),
            uid: Some(uid),
            gid: gid.parse().ok(),
            first_group,
            // The room and telephone numbers that adduser(8) asks for are not taken over.
            real_name: real_name.split(',').next().map(str::to_owned),
            home: Some(home.to_owned()),
            shell: Some(shell.to_owned()),
            groups: None,
            password: hash_of(files.shadow, name),
        };
        let found = Found {
            parameters,
            only_here: only_here(files, name),
        };
        Some((name.to_owned(), Ok(found)))
    });
    found.collect()
}

/// The users other than root who look like people, by a password or by a shell and a home, and have no UID of people.
fn people_with_system_uids<'a>(files: &Files<'a>) -> impl Iterator<Item = &'a str> {
    files.passwd.lines().filter_map(|line| {
        let [name, _, uid, _, _, home, shell] = Vec::from_iter(line.split(':'))[..] else {
            return None;
        };
        let logs_in = home.starts_with("/home/") && shell.ends_with("sh")
            || password_of(files.shadow, name).is_some();
        (logs_in && uid != "0" && !is_of_people(uid)).then_some(name)
    })
}

/// What a user has only on this machine after an import.
fn only_here(files: &Files<'_>, user: &str) -> Vec<String> {
    /// From so many days on, chage(1) says that a password never expires.
    const NEVER: i64 = 10_000;
    let (groups, password) = (groups_of(files, user).1, password_of(files.shadow, user));
    let longest = shadow_field(files.shadow, user, 4).and_then(|days| days.parse().ok());
    // Such groups give rights like those of `sudo`, which a user of one machine must not get on all.
    let groups = (!groups.is_empty()).then(|| format!("is in {}", groups.join(", ")));
    let password = password.and_then(|_| match hash_of(files.shadow, user) {
        None => Some("has a password (its hash is outdated: `ssictl user passwd`)"),
        Some(_) => longest
            .filter(|days| (0..NEVER).contains(days))
            .map(|_| "has to change the password regularly"),
    });
    Vec::from_iter(groups.into_iter().chain(password.map(str::to_owned)))
}

fn shadow_field<'a>(shadow: &'a str, user: &str, place: usize) -> Option<&'a str> {
    let mut lines = shadow.lines().map(|line| line.split(':'));
    lines.find_map(|mut fields| (fields.next() == Some(user)).then(|| fields.nth(place - 1))?)
}

/// The limit of an account that it would lose as one of the cluster, and how to end it.
fn limit(shadow: &str, user: &str, today: i64) -> Option<String> {
    let number = |place| shadow_field(shadow, user, place)?.parse::<i64>().ok();
    let (changed, longest, end) = (number(2), number(4), number(7));
    if end.is_some_and(|end| end >= 0) {
        return Some(format!(
            "the account has a last day, which the cluster cannot keep: `chage -E -1 {user}` takes it away"
        ));
    }
    let is_old = changed
        .zip(longest)
        .is_some_and(|(changed, longest)| longest >= 0 && changed.saturating_add(longest) < today);
    (changed == Some(0) || is_old)
        .then(|| format!("{user} has to change the password first, at the next login here"))
}

/// The number of an account in passwd(5) or group(5).
fn number_of<'a>(file: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = file.lines().map(|line| line.split(':'));
    lines.find_map(|mut fields| (fields.next() == Some(name)).then(|| fields.nth(1))?)
}

/// Whether there is a user with this name, whose first group has the same name.
fn has_own_group(files: &Files<'_>, name: &str) -> bool {
    let mut lines = files.passwd.lines().map(|line| line.split(':'));
    let gid = lines.find_map(|mut fields| (fields.next() == Some(name)).then(|| fields.nth(2))?);
    gid.is_some_and(|gid| number_of(files.group, name) == Some(gid) && is_of_people(gid))
}

/// Groups of Debian whose members can become root, or read what only root may.
const MIGHTY_GROUPS: [&str; 10] = [
    "adm",
    "disk",
    "docker",
    "kmem",
    "libvirt",
    "lxd",
    "shadow",
    "ssi",
    "sudo",
    "systemd-journal",
];

/// The name of the first group of a user who has none of their own.
fn first_group(files: &Files<'_>, user: &str, gid: &str) -> Result<Option<String>, Fail> {
    if has_own_group(files, user) {
        return Ok(None);
    }
    let mut lines = files.group.lines().map(|line| line.split(':'));
    let name = lines.find_map(|mut fields| fields.next().filter(|_| fields.nth(1) == Some(gid)));
    let is_harmless = |name: &&str| gid != "0" && !MIGHTY_GROUPS.contains(name);
    let name = name.filter(is_harmless).ok_or_else(|| {
        let text = format!(
            "its first group would give rights of root on all nodes, or has no name. To change that: `groupadd {user}; usermod -g {user} {user}`"
        );
        Fail::refused("other-group", text)
    })?;
    Ok(Some(name.to_owned()))
}

/// The further groups of a user: those that can be taken over, and those of the system or of other users.
fn groups_of(files: &Files<'_>, user: &str) -> (Vec<String>, Vec<String>) {
    let (mut people, mut system) = (Vec::new(), Vec::new());
    for line in files.group.lines() {
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, gid, members] = fields[..] else {
            continue;
        };
        let is_own = || has_own_group(files, name);
        if !members.split(',').any(|member| member == user) || name == user && is_own() {
            continue;
        }
        let list = if is_of_people(gid) && !is_own() {
            &mut people
        } else {
            &mut system
        };
        list.push(name.to_owned());
    }
    (people, system)
}

/// The hash of a password that is not locked.
fn password_of<'a>(shadow: &'a str, user: &str) -> Option<&'a str> {
    shadow_field(shadow, user, 1).filter(|hash| hash.len() > 1 && !hash.starts_with(['!', '*']))
}

/// The same, unless it is one of DES, which the cluster does not take.
fn hash_of(shadow: &str, user: &str) -> Option<PasswordHash> {
    let hash = password_of(shadow, user).filter(|hash| hash.starts_with('$'));
    hash.map(|hash| PasswordHash(hash.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;
    use std::sync::mpsc;
    use std::thread;

    use serde_json::{Value, json};
    use unum_api::INTERFACE;
    use unum_api::account::User;

    use super::*;

    #[test]
    fn no_first_group_makes_root_of_a_user() {
        let files = Files {
            passwd: "",
            group: "sudo:x:27:\nusers:x:100:\n",
            shadow: "",
        };
        assert!(first_group(&files, "ops", "27").is_err());
        assert!(first_group(&files, "ops", "100").is_ok_and(|name| name.is_some()));
    }

    /// Plays a cluster that has the users ben and carol, and a node with another group `lab`. Tells each membership that
    /// it is asked for.
    fn daemon(listener: &UnixListener, memberships: &mpsc::Sender<String>) {
        let users = [("ben", 1001), ("carol", 2000)].map(|(name, uid)| User {
            name: name.to_owned(),
            uid,
            ..User::default()
        });
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let call = BufReader::new(&stream).split(0).next().unwrap().unwrap();
            let call: Value = serde_json::from_slice(&call).unwrap();
            let p = &call["parameters"];
            let tell = |user: &Value, group: &Value| {
                let [user, group] = [user, group].map(|name| name.as_str().unwrap());
                memberships.send(format!("{user} in {group}")).unwrap();
            };
            for group in p["groups"].as_array().into_iter().flatten() {
                tell(&p["name"], group);
            }
            let reply = match call["method"].as_str().unwrap().rsplit('.').next() {
                Some("Accounts") => json!({"parameters": {"users": users, "groups": []}}),
                Some("SetMember") => {
                    tell(&p["user"], &p["group"]);
                    json!({"parameters": {}})
                }
                _ if p["name"] == "lab" => json!({
                    "error": format!("{INTERFACE}.Refused"),
                    "parameters": {"message": "taken", "reason": "exists-on-node"},
                }),
                _ => json!({"parameters": AddedReply::default()}),
            };
            write!(stream, "{reply}\0").unwrap();
        }
    }

    #[test]
    fn people_join_only_the_groups_that_were_taken_over() {
        let files = Files {
            passwd: "anna:x:1000:1000::/a:/bin/sh\nben:x:1001:1001::/b:/bin/sh\ncarol:x:1002:100::/c:/bin/sh\n",
            group: "anna:x:1000:\nben:x:1001:\nlab:x:1005:anna,ben\nteam:x:1006:anna,ben,carol\n",
            shadow: "",
        };
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        let (tell, memberships) = mpsc::channel();
        thread::spawn(move || daemon(&listener, &tell));
        let fail = take_over(&socket, &files, &[]).unwrap_err();
        assert!(fail.message().starts_with("2 accounts"), "{fail:?}");
        let memberships: Vec<String> = memberships.try_iter().collect();
        assert_eq!(memberships, ["anna in team", "ben in team"]);
    }

    #[test]
    fn people_are_found_with_their_groups_and_passwords() {
        let files = Files {
            passwd: "root:x:0:0:root:/root:/bin/bash\nanna:x:1000:1001:Anna,7,,:/home/anna:/bin/sh\n\
                ben:x:1001:100::/home/ben:/bin/sh\nshort:x:1002\nnobody:x:65534:65534::/:/bin/false\n",
            group: "root:x:0:\nsudo:x:27:ben,anna\nusers:x:100:\nanna:x:1001:anna\nlab:x:1005:annabel\n\
                team:x:1006:anna\nben:x:1007:anna\n",
            shadow: "root:*:1::::::\nanna:$y$hash:1:0:::::\nben:!$y$hash:1::::::\n",
        };
        let mut all = users(&files, 20_000);
        assert_eq!(all.keys().collect::<Vec<_>>(), ["anna", "ben", "short"]);
        assert!(all["short"].is_err());
        let Found {
            parameters: anna,
            only_here,
        } = all.remove("anna").unwrap().unwrap();
        assert_eq!((anna.uid, anna.gid), (Some(1000), Some(1001)));
        assert_eq!(anna.real_name.as_deref(), Some("Anna"));
        assert_eq!(groups_of(&files, "anna").0, ["team", "ben"]);
        assert_eq!(only_here, ["is in sudo"]);
        assert_eq!(anna.password, Some(PasswordHash("$y$hash".to_owned())));
        let ben = all.remove("ben").unwrap().unwrap().parameters;
        assert_eq!(ben.first_group.as_deref(), Some("users"));
        assert_eq!(hash_of(files.shadow, "ben"), None);
    }

    #[test]
    fn what_is_not_taken_over_is_named() {
        let files = Files {
            passwd: "root:x:0:0::/root:/bin/sh\npostgres:x:105:105::/var/lib/postgresql:/bin/bash\n\
                old:x:600:100::/u/old:/bin/csh\nkeyed:x:62000:100::/home/keyed:/bin/bash\n",
            group: "",
            shadow: "root:$y$h:1::::::\npostgres:!:1::::::\nold:abJnggxhB/yWI:1::::::\n\
                aging:$y$h:1:0:90:7:::\nusual:$y$h:1:0:99999:7:::\n",
        };
        assert!(people_with_system_uids(&files).eq(["old", "keyed"]));
        assert!(only_here(&files, "old")[0].contains("its hash is outdated"));
        assert!(only_here(&files, "aging")[0].contains("regularly"));
        assert!(only_here(&files, "usual").is_empty());
    }

    #[test]
    fn only_a_real_name_is_read_as_latin_1() {
        let files = Files {
            passwd: &decode(b"a:x:1000:100:M\xfcller:/a:/s\nb:x:1001:100:\xc3\x84:/b:/s\nc:x:1002:100::/\xfc:/s\n"),
            group: "users:x:100:\n",
            shadow: "",
        };
        let all = users(&files, 0).into_values();
        let names = all.map(|user| user.ok()?.parameters.real_name);
        assert!(names.eq([Some("Müller".into()), Some("Ä".into()), None]));
    }

    #[test]
    fn each_collision_has_a_way_out() {
        assert!(compare("user", 1000, Some(1000)).is_ok());
        let other = compare("user", 1000, Some(1001)).unwrap_err();
        assert!(advice(&other).contains("ID 1000; if that is the same"));
        for reason in [
            "exists-on-node",
            "number-taken-on-node",
            "account-number-taken",
        ] {
            let said = advice(&Fail::refused(reason, "taken"));
            assert!(
                said.starts_with("taken; ") && said.contains("usermod -u"),
                "{said}"
            );
        }
    }

    #[test]
    fn people_whose_access_is_limited_are_not_revived() {
        for (fields, is_limited) in [
            ("$y$h:19000:0:99999:7:::", false),
            ("$y$h:19000::::::", false),
            ("$y$h:19000:0:99999:7::-1:", false),
            ("$y$h:19000:0:99999:7::1:", true),
            ("$y$h:19000:0:99999:7::30000:", true),
            ("$y$h:0:0:99999:7:::", true),
            ("$y$h:19000:0:90:7:::", true),
            ("$y$h:19950:0:90:7:::", false),
        ] {
            let shadow = format!("root:*:1::::::\nanna:{fields}\n");
            let limit = limit(&shadow, "anna", 20_000);
            assert_eq!(limit.is_some(), is_limited, "{fields}: {limit:?}");
        }
        assert_eq!(limit("", "anna", 20_000), None);
    }
}

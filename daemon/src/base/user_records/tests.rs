// SPDX-License-Identifier: MIT OR Apache-2.0

use std::os::unix::fs::PermissionsExt;

use unum_state::accounts::{Command as Change, PasswordHash};

use super::*;
use crate::base::accounts::Account;
use crate::base::record_list::{keep, were_written};

fn user(uid: u32, groups: &[&str]) -> User {
    User {
        uid,
        gid: uid,
        first_group: None,
        real_name: "Anna \"A\" Ö".to_owned(),
        home: "/home/anna".to_owned(),
        shell: "/bin/sh".to_owned(),
        password: None,
        groups: groups.iter().map(|&g| g.to_owned()).collect(),
    }
}

fn change(accounts: &mut OfCluster, change: Change) {
    assert_eq!(accounts.apply(unum_state::Format::NEWEST, &change), Ok(()));
}

fn add(name: &str, user: User) -> Change {
    let name = name.to_owned();
    Change::AddUser { name, user }
}

fn accounts() -> OfCluster {
    let mut all = OfCluster::default();
    let (name, gid) = ("lab".to_owned(), 20_001);
    change(&mut all, Change::AddGroup { name, gid });
    change(&mut all, add("anna", user(20_002, &["lab", "sudo"])));
    change(&mut all, add("ben", user(20_003, &[])));
    all
}

const CLUSTER: Unique = Unique(7);

fn write(dir: &Path, accounts: &OfCluster) -> io::Result<Written> {
    super::write(dir, CLUSTER, accounts)
}

fn machine(users: &[(u32, &str)], groups: &[(u32, &str)]) -> Machine {
    let list = |all: &[(u32, &str)]| {
        let account = |name: &str| Account {
            name: name.to_owned(),
            is_for_people: true,
        };
        all.iter().map(|(id, name)| (*id, account(name))).collect()
    };
    let accounts = Accounts {
        users: list(users),
        groups: list(groups),
    };
    Machine {
        accounts,
        files: BTreeSet::new(),
    }
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names = entries.map(|e| e.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.filter(|n| !n.starts_with('.')).collect();
    names.sort_unstable();
    names
}

#[test]
fn each_account_has_its_files() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let written = write(dir, &accounts()).unwrap();
    assert_eq!(written.new_users, ["anna", "ben"]);
    assert!(written.left_out.is_empty());
    let want = [
        "20001.group",
        "20002.group",
        "20002.user",
        "20002.user-privileged",
        "20003.group",
        "20003.user",
        "20003.user-privileged",
        "anna.group",
        "anna.user",
        "anna.user-privileged",
        "anna:lab.membership",
        "anna:sudo.membership",
        "ben.group",
        "ben.user",
        "ben.user-privileged",
        "lab.group",
    ];
    assert_eq!(names(dir), want);
    let record: Value = serde_json::from_slice(&fs::read(dir.join("20002.user")).unwrap()).unwrap();
    assert_eq!(record["userName"], "anna");
    assert_eq!(record["realName"], "Anna \"A\" Ö");
    let listed = record_list::listed(dir, Kind::Group.suffix());
    assert!(listed.contains(&(20_001, "lab".to_owned(), true)));
    assert_eq!(listed.len(), 3);
}

#[test]
fn hashes_are_secret_and_follow_their_user() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut all = accounts();
    write(dir, &all).unwrap();
    let secret = dir.join("anna.user-privileged");
    assert!(fs::read_to_string(&secret).unwrap().contains("[\"*\"]"));
    let set = Change::SetPassword {
        name: "anna".to_owned(),
        uid: 20_002,
        password: Some(PasswordHash("$y$hash".to_owned())),
    };
    change(&mut all, set);
    assert_eq!(write(dir, &all).unwrap(), Written::default());
    assert!(fs::read_to_string(&secret).unwrap().contains("$y$hash"));
    let mode = fs::metadata(&secret).unwrap().permissions().mode();
    assert!([SECRET, FOR_SHADOW].contains(&(mode & 0o777)), "{mode:o}");
    let public = fs::read_to_string(dir.join("anna.user")).unwrap();
    assert!(!public.contains("$y$"));
    let (name, uid) = ("anna".to_owned(), 20_002);
    change(&mut all, Change::RemoveUser { name, uid });
    write(dir, &all).unwrap();
    assert!(names(dir).iter().all(|name| !name.contains("anna")));
}

#[test]
fn an_account_of_the_machine_keeps_its_name_and_number() {
    for (machine, left_out) in [
        (machine(&[(1000, "anna")], &[]), "user anna (20002)"),
        (machine(&[(20_002, "carl")], &[]), "user anna (20002)"),
        (machine(&[], &[(20_002, "carl")]), "user anna (20002)"),
        (machine(&[], &[(1000, "anna")]), "user anna (20002)"),
        (machine(&[], &[(1000, "lab")]), "group lab (20001)"),
    ] {
        let (files, out) = entries(&accounts(), &machine);
        let out: Vec<String> = out.iter().map(LeftOut::to_string).collect();
        assert_eq!(out, [left_out]);
        // Another account must not get the rights of the one that was meant.
        assert!(!files.contains_key("anna:lab.membership"), "{machine:?}");
        assert!(files.contains_key("ben.user"));
    }
    // The same account on the machine has its own record, but the groups of the cluster.
    let same = machine(&[(20_002, "anna")], &[(20_002, "anna")]);
    let (files, out) = entries(&accounts(), &same);
    assert!(out.is_empty() && files.contains_key("anna:lab.membership"));
    assert!(!files.contains_key("anna.user") && !files.contains_key("anna.user-privileged"));
}

#[test]
fn files_of_others_stay() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert!(!were_written(dir));
    assert_eq!(
        write(dir, &OfCluster::default()).unwrap(),
        Written::default()
    );
    assert!(fs::read_dir(dir).unwrap().next().is_none());
    fs::write(dir.join("carl.user"), "{}").unwrap();
    symlink("carl.user", dir.join("1005.user")).unwrap();
    // Records without a number are found by the name.
    fs::write(dir.join("dora.user"), "{}").unwrap();
    fs::write(dir.join("ben:lab.membership"), "{}").unwrap();
    assert!(write(dir, &accounts()).unwrap().left_out.is_empty());
    let mut with_others = accounts();
    change(&mut with_others, add("carl", user(20_004, &[])));
    change(&mut with_others, add("dora", user(20_005, &["lab"])));
    let member = Change::SetMember {
        user: "ben".to_owned(),
        group: "lab".to_owned(),
        is_member: true,
    };
    change(&mut with_others, member);
    let written = write(dir, &with_others).unwrap();
    let names_left_out: Vec<_> = written.left_out.iter().map(|a| &*a.name).collect();
    assert_eq!(names_left_out, ["carl", "dora"]);
    write(dir, &accounts()).unwrap();
    let own = Accounts::without_cluster(dir);
    assert_eq!(own.users[&1005].name, "carl");
    assert!(!own.users.contains_key(&20_002));
    clear(dir).unwrap();
    let others = ["1005.user", "ben:lab.membership", "carl.user", "dora.user"];
    assert_eq!(names(dir), others);
}

#[test]
fn a_machine_that_comes_back_has_the_rights_that_the_cluster_gives() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut all = accounts();
    write(dir, &all).unwrap();
    let files = names(dir);
    keep(dir).unwrap();
    assert!(were_written(dir));
    assert_eq!(names(dir), files);
    // In another cluster, they are accounts of the machine.
    let other = OfCluster::default();
    let written = super::write(dir, Unique(8), &other).unwrap();
    assert_eq!(written, Written::default());
    assert_eq!(names(dir), files);
    assert_eq!(Accounts::without_cluster(dir).users[&20_002].name, "anna");
    // Meanwhile, Anna has lost a right, and Ben his account.
    let (user, group) = ("anna".to_owned(), "sudo".to_owned());
    let is_member = false;
    change(
        &mut all,
        Change::SetMember {
            user,
            group,
            is_member,
        },
    );
    let (name, uid) = ("ben".to_owned(), 20_003);
    change(&mut all, Change::RemoveUser { name, uid });
    assert!(write(dir, &all).unwrap().left_out.is_empty());
    let files = names(dir);
    assert!(files.contains(&"anna:lab.membership".to_owned()));
    assert!(!files.contains(&"anna:sudo.membership".to_owned()));
    assert!(!files.contains(&"ben.user".to_owned()), "{files:?}");
    clear(dir).unwrap();
    assert_eq!(names(dir), [""; 0]);
}

#[test]
fn another_cluster_can_have_the_same_accounts() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    write(dir, &accounts()).unwrap();
    keep(dir).unwrap();
    let mut other = OfCluster::default();
    change(&mut other, add("anna", user(20_002, &["lab"])));
    change(&mut other, add("ben", user(20_009, &[])));
    let written = super::write(dir, Unique(8), &other).unwrap();
    // The number says that this is another Ben.
    let left_out: Vec<String> = written.left_out.iter().map(LeftOut::to_string).collect();
    assert_eq!(left_out, ["user ben (20009)"]);
    assert!(written.new_users.is_empty());
    let files = names(dir);
    assert!(files.contains(&"anna:lab.membership".to_owned()));
    assert!(!files.contains(&"anna:sudo.membership".to_owned()));
    clear(dir).unwrap();
    let rest = Accounts::without_cluster(dir);
    assert_eq!(rest.users[&20_003].name, "ben");
    assert!(!rest.users.contains_key(&20_002));
}

#[test]
fn what_the_cluster_no_longer_has_goes_first() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut all = accounts();
    write(dir, &all).unwrap();
    // A directory is in the way of each new file, as if the disk were full.
    fs::create_dir(dir.join(".unum-new")).unwrap();
    let (name, uid) = ("ben".to_owned(), 20_003);
    change(&mut all, Change::RemoveUser { name, uid });
    change(&mut all, add("carl", user(20_004, &[])));
    assert!(write(dir, &all).is_err());
    assert!(!dir.join("ben.user").exists() && dir.join("anna.user").exists());
}

#[test]
fn the_owner_of_a_home_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().to_str().unwrap();
    let owner = nix::unistd::getuid().as_raw();
    assert_eq!(make_home("nobody", home), Some(owner));
}

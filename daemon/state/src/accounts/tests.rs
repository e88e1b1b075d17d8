// SPDX-License-Identifier: MIT OR Apache-2.0

use super::*;
use crate::testing::of_nodes;
use crate::{Format, Outcome, State};

fn user(uid: u32) -> User {
    User {
        uid,
        gid: uid,
        first_group: None,
        real_name: String::new(),
        home: "/home/x".to_owned(),
        shell: "/bin/bash".to_owned(),
        password: None,
        groups: BTreeSet::new(),
    }
}

fn add(name: &str, user: User) -> Command {
    let name = name.to_owned();
    Command::AddUser { name, user }
}

fn add_group(name: &str, gid: u32) -> Command {
    let name = name.to_owned();
    Command::AddGroup { name, gid }
}

fn member(user: &str, group: &str, is_member: bool) -> Command {
    Command::SetMember {
        user: user.to_owned(),
        group: group.to_owned(),
        is_member,
    }
}

/// Two users and a group.
fn accounts() -> Accounts {
    let mut all = Accounts::default();
    for command in [
        add("anna", user(20_000)),
        add("ben", user(1001)),
        add_group("lab", 20_001),
    ] {
        assert_eq!(all.apply(Format::NEWEST, &command), Ok(()));
        let before = all.clone();
        assert_eq!(all.apply(Format::NEWEST, &command), Ok(()), "again");
        assert_eq!(all, before);
    }
    all
}

#[test]
fn names_and_numbers_belong_to_one_account() {
    let before = accounts();
    let with_gid = |gid| User { gid, ..user(3000) };
    for (command, refusal) in [
        (add("anna", user(3000)), Refusal::NameTaken),
        (add("lab", user(3000)), Refusal::NameTaken),
        (add("carl", user(20_000)), Refusal::NumberTaken),
        (add("carl", user(20_001)), Refusal::NumberTaken),
        (add("carl", with_gid(1001)), Refusal::NumberTaken),
        (add_group("ben", 3000), Refusal::NameTaken),
        (add_group("team", 1001), Refusal::NumberTaken),
        (add("carl", user(0)), Refusal::NumberInvalid),
        (add("carl", with_gid(27)), Refusal::NumberInvalid),
        (add_group("team", 60_000), Refusal::NumberInvalid),
    ] {
        let mut all = before.clone();
        assert_eq!(
            all.apply(Format::NEWEST, &command),
            Err(refusal),
            "{command:?}"
        );
        assert_eq!(all, before);
    }
}

#[test]
fn text_that_would_be_more_than_text_is_refused() {
    let long = "x".repeat(MAX_NAME_BYTES + 1);
    for name in [
        "", "a b", "a/b", "../a", "a:b", "7a", "-a", ".a", "é", "a\n", &long,
    ] {
        let result = accounts().apply(Format::NEWEST, &add(name, user(3000)));
        assert_eq!(result, Err(Refusal::NameInvalid), "{name:?}");
    }
    for path in [
        "",
        "/",
        "home",
        "/home/../root",
        "/a//b",
        "/a/",
        "/a:b",
        "/a\nb",
        "/./a",
    ] {
        let (home, shell) = (path.to_owned(), path.to_owned());
        let with_home = User { home, ..user(3000) };
        let with_shell = User {
            shell,
            ..user(3000)
        };
        for user in [with_home, with_shell] {
            let result = accounts().apply(Format::NEWEST, &add("carl", user));
            assert_eq!(result, Err(Refusal::PathInvalid), "{path:?}");
        }
    }
    let real_name = "Carl:0:0".to_owned();
    let named = User {
        real_name,
        ..user(3000)
    };
    let result = accounts().apply(Format::NEWEST, &add("carl", named));
    assert_eq!(result, Err(Refusal::RealNameInvalid));
    for hash in ["", "secret", "*", "$6$a:b", "$6$a b", "$6$a\n"] {
        let password = Some(PasswordHash(hash.to_owned()));
        let set = Command::SetPassword {
            name: "anna".to_owned(),
            uid: 20_000,
            password,
        };
        assert_eq!(
            accounts().apply(Format::NEWEST, &set),
            Err(Refusal::HashInvalid),
            "{hash}"
        );
    }
}

#[test]
fn a_password_belongs_to_the_user_that_was_meant() {
    let mut all = accounts();
    let hash = PasswordHash("$y$j9T$salt$hash".to_owned());
    let set = |uid| Command::SetPassword {
        name: "anna".to_owned(),
        uid,
        password: Some(hash.clone()),
    };
    assert_eq!(
        all.apply(Format::NEWEST, &set(20_005)),
        Err(Refusal::NoUser)
    );
    assert_eq!(all.apply(Format::NEWEST, &set(20_000)), Ok(()));
    assert_eq!(all.users()["anna"].password, Some(hash.clone()));
    assert!(!format!("{all:?} {:?}", set(20_000)).contains("salt"));
}

#[test]
fn members_leave_a_group_that_is_removed() {
    let mut all = accounts();
    for group in ["lab", "sudo"] {
        assert_eq!(
            all.apply(Format::NEWEST, &member("anna", group, true)),
            Ok(())
        );
    }
    for (user, group, refusal) in [
        ("carl", "lab", Refusal::NoUser),
        ("anna", "ben", Refusal::NoGroup),
        ("anna", "anna", Refusal::NoGroup),
        ("anna", "a/b", Refusal::NameInvalid),
    ] {
        assert_eq!(
            all.apply(Format::NEWEST, &member(user, group, true)),
            Err(refusal)
        );
    }
    let remove = |gid| Command::RemoveGroup {
        name: "lab".to_owned(),
        gid,
    };
    assert_eq!(all.apply(Format::NEWEST, &remove(7)), Err(Refusal::NoGroup));
    assert_eq!(all.apply(Format::NEWEST, &remove(20_001)), Ok(()));
    assert_eq!(all.apply(Format::NEWEST, &remove(20_001)), Ok(()), "again");
    assert_eq!(all.users()["anna"].groups, BTreeSet::from(["sudo".into()]));
    assert_eq!(
        all.apply(Format::NEWEST, &member("anna", "sudo", false)),
        Ok(())
    );
    assert!(all.users()["anna"].groups.is_empty());
}

#[test]
fn the_number_of_a_removed_account_is_not_given_again() {
    let mut all = accounts();
    assert_eq!(all.free_number(|_| false), Some(20_002));
    assert_eq!(all.free_number(|n| n < 20_007), Some(20_007));
    assert_eq!(
        all.apply(Format::NEWEST, &add("carl", user(20_002))),
        Ok(())
    );
    let remove = |uid| Command::RemoveUser {
        name: "carl".to_owned(),
        uid,
    };
    assert_eq!(all.apply(Format::NEWEST, &remove(1)), Err(Refusal::NoUser));
    assert_eq!(all.apply(Format::NEWEST, &remove(20_002)), Ok(()));
    assert_eq!(all.apply(Format::NEWEST, &remove(20_002)), Ok(()), "again");
    assert_eq!(all.free_number(|_| false), Some(20_003));
    // Neither a lower number nor the end of the range changes that.
    let last = *NEW_NUMBERS.end();
    assert_eq!(all.apply(Format::NEWEST, &add("dora", user(last))), Ok(()));
    let remove_group = Command::RemoveGroup {
        name: "lab".to_owned(),
        gid: 20_001,
    };
    assert_eq!(all.apply(Format::NEWEST, &remove_group), Ok(()));
    assert_eq!(all.free_number(|_| false), Some(20_003));
    assert_eq!(all.free_number(|n| n > 20_002), None);
}

#[test]
fn there_is_a_limit_of_users() {
    let mut all = Accounts::default();
    for n in 0..1000 {
        assert_eq!(
            all.apply(Format::NEWEST, &add(&format!("u{n}"), user(1000 + n))),
            Ok(())
        );
    }
    assert_eq!(
        all.apply(Format::NEWEST, &add("more", user(9000))),
        Err(Refusal::Full)
    );
}

#[test]
fn a_state_without_accounts_is_written_as_before() {
    let mut state: State = of_nodes(2);
    let text = serde_json::to_string(&state).unwrap();
    assert!(!text.contains("accounts"), "{text}");
    let command = crate::Command::Account(add("anna", user(20_000)));
    assert_eq!(command.format(), Format::THIRD);
    assert_eq!(state.apply(&command), Outcome::Done);
    let text = serde_json::to_string(&state).unwrap();
    assert_eq!(serde_json::from_str::<State>(&text).unwrap(), state);
    let refused = state.apply(&crate::Command::Account(add("anna", user(20_001))));
    let refusal = crate::Refusal::Account(Refusal::NameTaken);
    assert_eq!(refused, Outcome::Refused(refusal));
}

#[test]
fn a_member_can_leave_a_group_that_became_that_of_a_user() {
    let mut all = accounts();
    assert_eq!(
        all.apply(Format::NEWEST, &member("anna", "carl", true)),
        Ok(())
    );
    assert_eq!(all.apply(Format::NEWEST, &add("carl", user(3000))), Ok(()));
    assert_eq!(
        all.apply(Format::NEWEST, &member("anna", "carl", false)),
        Ok(())
    );
    let again = all.apply(Format::NEWEST, &member("anna", "carl", true));
    assert_eq!(again, Err(Refusal::NoGroup));
    assert!(all.users()["anna"].groups.is_empty());
}

#[test]
fn a_user_who_is_added_again_is_new() {
    let mut all = accounts();
    let seen = all.users_added();
    assert_eq!(all.added_after(seen).count(), 0);
    assert_eq!(all.added_after(0).collect::<Vec<_>>(), ["anna", "ben"]);
    let (name, uid) = ("anna".to_owned(), 20_000);
    assert_eq!(
        all.apply(Format::NEWEST, &Command::RemoveUser { name, uid }),
        Ok(())
    );
    assert_eq!(
        all.apply(Format::NEWEST, &add("anna", user(20_005))),
        Ok(())
    );
    assert_eq!(all.added_after(seen).collect::<Vec<_>>(), ["anna"]);
}

fn with_first_group(uid: u32, group: &str, gid: u32) -> User {
    User {
        gid,
        first_group: Some(group.to_owned()),
        ..user(uid)
    }
}

#[test]
fn what_useradd_makes_needs_the_fourth_format() {
    let shifted = User {
        gid: 3000,
        ..user(20_001)
    };
    for command in [
        add("carl", shifted),
        add("John.Doe", user(3000)),
        add("carl", user(100_234)),
        add("carl", with_first_group(3000, "users", 100)),
        add("lab", with_first_group(3000, "lab", 20_001)),
        add("carl", with_first_group(3000, "ben", 1001)),
    ] {
        assert!(accounts().apply(Format::THIRD, &command).is_err());
        assert_eq!(accounts().apply(Format::FOURTH, &command), Ok(()));
    }
}

#[test]
fn a_first_group_exists_for_as_long_as_its_users() {
    let mut all = accounts();
    let mut apply = |command| all.apply(Format::NEWEST, &command);
    for (group, gid) in [("root", 0), ("lab", 100), ("team", 3000), ("x", u32::MAX)] {
        let result = apply(add("carl", with_first_group(3000, group, gid)));
        assert_eq!(result, Err(Refusal::NoGroup), "{group}");
    }
    apply(add("carl", with_first_group(3000, "lab", 20_001))).unwrap();
    apply(add("dora", with_first_group(3001, "ben", 1001))).unwrap();
    let (name, gid) = ("lab".to_owned(), 20_001);
    let removed = apply(Command::RemoveGroup { name, gid });
    assert_eq!(removed, Err(Refusal::GroupInUse));
    let (name, uid) = ("ben".to_owned(), 1001);
    let removed = apply(Command::RemoveUser { name, uid });
    assert_eq!(removed, Err(Refusal::GroupInUse));
}

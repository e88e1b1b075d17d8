// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the name services say about one user now. Blocks.

use std::fs;

use unum_api::failure::Failure;

use super::clock::now_ms;
use super::command;

/// One of the [`closures`].
pub(crate) const LOCKED: &str = "is locked";
const DAY_MS: u64 = 86_400_000;

/// The entry of a user in a database, whose field `key` has this value.
fn entry(database: &str, key: usize, value: &str) -> Vec<String> {
    let find = |bytes: Vec<u8>| {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        text.lines()
            .map(|line| line.split(':').map(str::to_owned).collect::<Vec<_>>())
            .find(|fields| fields.get(key).is_some_and(|field| field == value))
    };
    let local = fs::read(format!("/etc/{database}")).ok().and_then(find);
    local
        .or_else(|| find(command::output(["20", "getent", "--", database, value]).ok()?))
        .unwrap_or_default()
}

/// In which ways an account is closed. Some people have never had a password or a shell, so only a new way counts.
pub(crate) fn closures(uid: u32) -> Vec<String> {
    let user = entry("passwd", 2, &uid.to_string());
    let shadow = user
        .first()
        .map(|name| entry("shadow", 0, name))
        .unwrap_or_default();
    let ways = [
        (
            "has no shell",
            user.get(6)
                .is_some_and(|shell| shell.ends_with("/nologin") || shell.ends_with("/false")),
        ),
        (
            LOCKED,
            shadow
                .get(1)
                .is_some_and(|password| password.starts_with('!')),
        ),
        (
            "has expired",
            shadow
                .get(7)
                .and_then(|day| day.parse::<u64>().ok())
                .is_some_and(|day| day <= now_ms() / DAY_MS),
        ),
    ];
    ways.into_iter()
        .filter(|way| way.1)
        .map(|way| way.0.to_owned())
        .collect()
}

/// The names of his groups. There are none if he cannot be looked up.
pub(crate) fn groups(uid: u32) -> Vec<String> {
    let names = command::output(["10", "id", "-Gnz", &format!("+{uid}")]).unwrap_or_default();
    String::from_utf8_lossy(&names)
        .split_terminator('\0')
        .map(str::to_owned)
        .collect()
}

pub(crate) fn user_id(name: &str) -> Result<u32, Failure> {
    let uid = entry("passwd", 0, name)
        .get(2)
        .and_then(|uid| uid.parse().ok());
    uid.ok_or_else(|| Failure::declined("no-user", format!("there is no user {name}")))
}

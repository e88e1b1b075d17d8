// SPDX-License-Identifier: MIT OR Apache-2.0

//! Looks up users and groups with getent(1). A static program crashes when it loads the modules of the name service itself.

use std::process::Command;

/// A field of the entry with this name or number.
fn field(database: &str, key: &str, index: usize) -> Option<String> {
    let found = Command::new("getent").args([database, "--", key]).output();
    let entry = String::from_utf8_lossy(&found.ok()?.stdout).into_owned();
    let field = entry.split(':').nth(index).filter(|text| !text.is_empty());
    field.map(str::to_owned)
}

/// The name of a user.
pub(crate) fn of_user(uid: u32) -> Option<String> {
    field("passwd", &uid.to_string(), 0)
}

/// The name of a user, or else his number.
pub(crate) fn user_or_number(uid: u32) -> String {
    of_user(uid).unwrap_or_else(|| uid.to_string())
}

/// The ID that a name has in the database `passwd` or `group`. A number stands for itself.
pub(crate) fn id_of(database: &str, name: &str) -> Result<u32, &'static str> {
    let look_up = || field(database, name, 2)?.parse().ok();
    let id = name.parse().ok().or_else(look_up);
    id.ok_or("this name is unknown")
}

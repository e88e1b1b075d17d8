// SPDX-License-Identifier: MIT OR Apache-2.0

//! Names and numbers of users. getent(1) knows those of all sources that the machine has, also for static programs.

use std::path::Path;
use std::process::{Command, Stdio};

/// The fields of a user in passwd(5).
fn find(key: &str) -> Option<Vec<String>> {
    let found = Command::new("getent")
        .args(["passwd", "--", key])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output();
    let text = String::from_utf8(found.ok()?.stdout).ok()?;
    let fields: Vec<String> = text.lines().next()?.split(':').map(str::to_owned).collect();
    (fields.len() >= 6).then_some(fields)
}

/// The number of the user with this name.
pub fn number(name: &str) -> Option<u32> {
    let fields = find(name)?;
    // getent also takes a number for a name.
    (fields[0] == name).then(|| fields[2].parse().ok())?
}

/// The name of the user with this number; the number itself if there is none.
pub fn name(uid: u32) -> String {
    find(&uid.to_string()).map_or_else(|| uid.to_string(), |mut fields| fields.swap_remove(0))
}

/// The name that somebody has typed as `~USER/NAME`, and of which the shell has made a path.
pub fn unexpanded(path: &str) -> Option<String> {
    let mut homes = Path::new(path).ancestors().skip(1);
    homes.find_map(|home| {
        let user = match home.file_name()?.to_str()? {
            name if Path::new(&find(name)?[5]) == home => name.to_owned(),
            _ => return None,
        };
        let name = Path::new(path).strip_prefix(home).ok()?.to_str()?;
        Some(format!("~{user}/{name}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_found_in_all_ways() {
        assert_eq!((number("root"), name(0)), (Some(0), "root".to_owned()));
        assert_eq!((number("0"), number("")), (None, None));
        assert_eq!(name(4_000_000_000), "4000000000");
        assert_eq!(unexpanded("/root/a/b").as_deref(), Some("~root/a/b"));
        assert_eq!(unexpanded("/etc/passwd"), None);
        assert_eq!(unexpanded("/"), None);
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Hides processes in the lists of the cluster from those from whom the option `hidepid` of `/proc` hides them.

use std::os::unix::fs::MetadataExt;

use super::{mounts, proc};
use crate::transport::messages::{Hiding, Visibility};

/// What the `/proc` of this machine hides. Blocks.
pub fn of_machine() -> Option<Hiding> {
    let mut all = mounts::of(1).into_iter();
    parse(&all.rfind(|m| m.path == b"/proc")?.options)
}

fn parse(options: &str) -> Option<Hiding> {
    let value = |name| options.split(',').find_map(|one| one.strip_prefix(name));
    // The kernel leaves the option out if it is off.
    let has_group = value("hidepid=")? != "ptraceable";
    let gid = value("gid=").and_then(|gid| gid.parse().ok());
    Some(Hiding {
        gid: gid.filter(|_| has_group),
    })
}

/// Who may see a process of this machine, which has this `hiding`. Blocks.
pub fn visibility(pid: u32, hiding: Option<Hiding>) -> Visibility {
    let uid = proc::directory(pid)
        .metadata()
        .ok()
        .map(|found| found.uid());
    Visibility { uid, hiding }
}

/// Whether a user sees a process. That takes the consent of its node, and of the user's own, which hides `here`.
pub fn shows(
    process: Option<Visibility>,
    here: Option<Hiding>,
    uid: u32,
    is_member: impl Fn(u32) -> bool,
) -> bool {
    let process = process.unwrap_or_default();
    let mut hidings = here.into_iter().chain(process.hiding);
    process.uid == Some(uid) || hidings.all(|hiding| hiding.gid.is_some_and(&is_member))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stranger_needs_the_consent_of_both_nodes() {
        let sees = |uid, there, here| {
            let process = Visibility {
                uid: Some(1000),
                hiding: parse(there),
            };
            shows(Some(process), parse(here), uid, |gid| gid == 4)
        };
        for hidden in [
            "rw,hidepid=invisible",
            "rw,gid=5,hidepid=noaccess",
            "gid=4,hidepid=ptraceable",
        ] {
            assert!(
                sees(1000, hidden, hidden)
                    && !sees(1001, hidden, "rw")
                    && !sees(1001, "rw", hidden)
            );
        }
        assert!(sees(1001, "rw", "rw") && sees(1001, "rw,gid=4,hidepid=invisible", "rw"));
        // A node of an older release names no owner.
        assert!(
            shows(None, None, 1000, |_| false)
                && !shows(None, parse("hidepid=invisible"), 1000, |_| false)
        );
    }
}

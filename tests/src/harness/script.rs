// SPDX-License-Identifier: MIT OR Apache-2.0

//! Shell scripts as tests.

use std::time::Duration;

use anyhow::{Context, Result};

use super::cluster::{Cluster, Node};
use super::host::eventually;
use super::members::ok;

const LONGEST: Duration = Duration::from_mins(10);
/// Longer than a death and the grace period of NFS.
pub(crate) const SETTLED: Duration = Duration::from_mins(4);

/// `refused TEXT COMMAND...` fails unless the command does, with that text. `lacks PATTERN COMMAND...` fails unless the command
/// succeeds, and prints no line that matches.
const SHELL: &str = r#"set -e; cd /; trap 'echo "failed: $BASH_COMMAND" >&2' ERR
refused() { local said; if said=$("${@:2}" 2>&1) || [[ $said != *$1* ]]; then echo "${*:2}: $said" >&2; return 1; fi; }
lacks() { local said; said=$("${@:2}" 2>&1) && ! grep -qE -- "$1" <<<"$said" || { echo "${*:2}: $said" >&2; return 1; }; }
user() { setpriv --reuid 1000 --regid 1000 --clear-groups "$@"; }
remove_images() {
    ssictl checkpoint ls | awk '$1 ~ /^[0-9]/ { print $1 }' | xargs -r ssictl checkpoint rm
    lacks '^ *[0-9]' ssictl checkpoint ls
}
"#;

/// Runs a script, all of whose commands must succeed.
pub fn sh(cluster: &Cluster, on: Node, script: &str) -> Result<String> {
    ok(cluster.exec_with(
        on,
        &["bash", "-c", &format!("{SHELL}{script}")],
        b"",
        LONGEST,
    )?)
    .with_context(|| format!("on {on}"))
}

pub(crate) fn until(cluster: &Cluster, on: Node, script: &str) -> Result<()> {
    eventually(SETTLED, || {
        Ok(sh(cluster, on, script).err().map(|e| format!("{e:#}")))
    })
}

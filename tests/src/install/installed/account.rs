// SPDX-License-Identifier: MIT OR Apache-2.0

//! One `ssictl user add` makes an account that works on three machines, also while no daemon runs.

use anyhow::{Context, Result, ensure};

use super::setup::{FILES, SERVER, TYPED, installed, join, purge, set_up, type_script};
use crate::cluster::accounts::{NEW_KEYS, OLD_KEYS};
use crate::harness::cluster::{Cluster, N1};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok, whole};
use crate::harness::packages;

const PASSWORD: &str = "correct horse";
const CERTIFICATE: &str = "/etc/ssh/unum-host-cert.pub";
/// Lets ssh take the password from a program, in place of a terminal.
const ASKS: &str = "/home/user/password";

/// Runs a script in a login of Anna on the file server, for which she gives her password. Nothing else can ask her: she has no
/// terminal.
fn as_anna(cluster: &Cluster, script: &str) -> Result<String> {
    let asks = format!("SSH_ASKPASS={ASKS}");
    let words = [
        "env",
        &asks,
        "SSH_ASKPASS_REQUIRE=force",
        "ssh",
        "-oPreferredAuthentications=password",
        &format!("anna@{SERVER}"),
        script,
    ];
    ok(cluster.exec_as_user(SERVER, &words, TYPED)?).with_context(|| format!("as anna: {script}"))
}

pub(super) fn everywhere(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    let nodes = cluster.nodes();
    let release = packages::default_release()?;
    packages::bring(cluster, SERVER, FILES, release)?;
    set_up(cluster, SERVER)?;
    // The machines are copies of one, but need different keys here.
    cluster.on_all(&nodes, |on| cluster.sh(on, NEW_KEYS))?;
    join(
        cluster,
        SERVER,
        &cluster.sh(N1, "ssictl cluster token create")?,
    )?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;

    let add = format!(
        "ssictl user add anna --group sudo && echo '{PASSWORD}' | ssictl user passwd anna && ssictl ssh on"
    );
    type_script(cluster, N1, &add)?;
    for &on in &nodes {
        eventually(SOON, || {
            let look = format!(
                "test -d /home/anna -a -e {CERTIFICATE} && id anna
                cut -sd , -f 1 /etc/ssh/ssh_known_hosts2 | grep '^n' | uniq | wc -l"
            );
            let said = cluster.sh(on, &look)?;
            let is_ready = said.contains("(sudo)") && said.ends_with("\n3");
            Ok((!is_ready).then(|| format!("{on} says {said}")))
        })?;
    }
    cluster.on_all(&nodes, |on| cluster.stop_daemon(on))?;
    let asks = format!("#!/bin/sh\necho '{PASSWORD}'\n");
    cluster.write(SERVER, ASKS, 0o755, asks.as_bytes())?;

    let id = "uid=20000(anna) gid=20000(anna) groups=20000(anna),27(sudo)";
    let each = format!(
        "hostname; id; echo {PASSWORD} | sudo -S -p \"\" id -un
        echo \"* * * * * id >cron.$(hostname)\" | crontab -; crontab -l"
    );
    let said = as_anna(
        cluster,
        &format!("set -e; ssh n1 '{each}'; ssh n2 '{each}'; {each}"),
    )?;
    let wanted = nodes
        .iter()
        .map(|on| format!("{on}\n{id}\nroot\n* * * * * id >cron.{on}"));
    ensure!(said == wanted.collect::<Vec<_>>().join("\n"), "{said}");
    let said = as_anna(
        cluster,
        "mpirun --host n1,n2,n3 sh -c 'echo $USER@$(hostname)' | sort",
    )?;
    ensure!(said == "anna@n1\nanna@n2\nanna@n3", "mpirun says {said}");
    for &on in &nodes {
        eventually(TYPED, || {
            let said = cluster.read(SERVER, &format!("/home/anna/cron.{on}"))?;
            let is_right = said.as_deref().map(str::trim_end) == Some(id);
            Ok((!is_right).then(|| format!("the cron job on {on} has written {said:?}")))
        })?;
    }

    cluster.on_all(&nodes, |on| {
        cluster.sh(on, "crontab -r -u anna")?;
        cluster.start_daemon(on)
    })?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    type_script(cluster, N1, "ssictl user rm anna")?;
    type_script(
        cluster,
        SERVER,
        "ssictl node leave --remove-accounts; rm -r /home/anna",
    )?;
    cluster.sh(SERVER, &format!("! test -e {CERTIFICATE}"))?;
    purge(cluster, SERVER)?;
    whole(cluster, N1, &["n1", "n2"])?;
    let known = cluster.sh(N1, "ssictl ssh authority && ssictl ssh off")?;
    ensure!(known.contains(",n2,") && !known.contains(",n3,"), "{known}");
    cluster
        .on_all(&nodes, |on| cluster.sh(on, OLD_KEYS))
        .map(drop)
}

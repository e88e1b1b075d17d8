// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl check` finds what is wrong with real machines.

use anyhow::{Context, Result, ensure};

use super::{end_jobs, job, must_say, remove_leftovers, room};
use crate::harness::cluster::{COMMAND, Cluster, N1, N2, N3, REFUSED};
use crate::harness::members::whole;

/// Runs the check on n2. It must exit with `status`, and say each of `parts` in its lines of result, check and text.
pub(crate) fn must_find(cluster: &Cluster, status: i32, parts: &[&str]) -> Result<()> {
    let reply: serde_json::Value =
        serde_json::from_str(&must_say(cluster, "check --json", status, &[])?)?;
    let mut said = String::new();
    for line in reply["checks"].as_array().context("no checks")? {
        ensure!(
            line["result"] == "ok" || line["remedy"].is_string(),
            "{line}"
        );
        said += "\n";
        said += &["result", "check", "text"]
            .map(|key| line[key].as_str().unwrap_or_default())
            .join(" ");
    }
    let missing = Vec::from_iter(parts.iter().filter(|part| !said.contains(**part)));
    ensure!(missing.is_empty(), "no {missing:#?} in:{said}");
    Ok(())
}

/// n1 gets another module, and then a kernel without one.
pub(super) fn kernel(cluster: &Cluster) -> Result<()> {
    const MODULE: &str = "/lib/modules/$(uname -r)/ssi.ko";
    let metrics = |expected: &str| {
        let get = "busybox wget -qO- http://127.0.0.1:7401/metrics |
            awk '/^unum_(kernel_outdated|reboot_required|next_kernel_unusable) / { printf $2 }'";
        let found = cluster.sh(N1, get)?;
        ensure!(
            found == expected,
            "outdated, required and unusable are {found}, not {expected}"
        );
        Ok(())
    };
    let install = format!(
        "set -e; mount -t tmpfs boot /boot; touch /boot/vmlinuz-$(uname -r)
        ln -s /opt/unum/ssi.ko {MODULE}; echo ssi.ko: >>/lib/modules/$(uname -r)/modules.dep"
    );
    cluster.sh(N1, &install)?;
    metrics("000")?;
    cluster.sh(N1, &format!("ln -sf /opt/unum/ssi_proc.ko {MODULE}"))?;
    metrics("010")?;
    cluster.sh(N1, "touch /boot/vmlinuz-99.1-amd64")?;
    metrics("111")?;
    let why = "Linux 99.1-amd64 boots next, and has no module ssi";
    must_say(
        cluster,
        "cluster status",
        0,
        &[
            "although a newer kernel is installed",
            "n1 needs a reboot",
            why,
        ],
    )?;
    must_say(
        cluster,
        "check",
        1,
        &[
            why,
            "remedy: install unum-modules-99.1-amd64",
            "is not ready",
        ],
    )?;
    remove_leftovers(cluster, N1)?;
    let moved = format!("{} job (user 1000) moved", job(cluster, "", "")?);
    must_say(cluster, "drain n1 --strict", REFUSED, &[why])?;
    let last = must_say(cluster, "drain n1", 0, &[&moved])?;
    ensure!(
        last.starts_with("n1 is empty, but") && last.contains(why),
        "{last}"
    );
    // A caller that wants only one answer gets the verdict, too.
    let ask = r#"python3 -ISc 'import _socket
s = _socket.socket(_socket.AF_UNIX); s.connect("/run/ssid/io.unum.Cluster")
s.send(b"{\"method\":\"io.unum.Cluster.Drain\",\"parameters\":{}}\0"); print(s.recv(999))'"#;
    let answer = cluster.sh(N1, ask)?;
    ensure!(answer.contains(r#""verdict":"warnings""#), "{answer}");
    cluster.sh(
        N1,
        &format!("umount /boot && rm {MODULE} && sed -i '$d' /lib/modules/$(uname -r)/modules.dep"),
    )?;
    end_jobs(cluster)
}

/// Several things are wrong at once. All machines have the same host keys, because they are copies of one disk.
pub(super) fn setup(cluster: &Cluster) -> Result<()> {
    let good = [
        "ok nodes",
        "ok packages",
        "ok cpu",
        "ok clocks",
        "ok ports",
        "ok mounts",
        "ok room",
    ];
    must_find(cluster, 0, &good)?;
    must_say(cluster, "check --service typo", REFUSED, &["no node runs"])?;
    let refused = cluster.exec_as_user(N1, &["ssictl", "check"], COMMAND)?;
    ensure!(refused.status == 4, "{}", refused.evidence());
    must_say(
        cluster,
        "ssh on",
        0,
        &[
            "warning: n1 has the same host key as n2, n3",
            "ssh-keygen -A",
        ],
    )?;
    let large = job(cluster, &room::pool(cluster, 200)?, "")?;
    let bound = job(cluster, "os.unshare(os.CLONE_NEWUSER)", "")?;
    cluster.sh(N2, "echo twice:x:3001:100::/: >>/etc/passwd")?;
    let spoil = "set -e; echo twice:x:3002:100::/: >>/etc/passwd; mount -t tmpfs local /home
        sed -i.good '/^Package: bc$/,/^$/s/^Version: .*/Version: 99/' /var/lib/dpkg/status
        ip rule add ipproto tcp dport 7402 prohibit; date -s '+9 seconds'";
    cluster.sh(N3, spoil)?;
    let found = must_find(
        cluster,
        1,
        &[
            "warning packages n3 has bc 99 (n1: ",
            "failed clocks the clock of n3",
            "ports n3 cannot reach TCP port 7402 of n1",
            "failed mounts n3 has not mounted home on /home",
            "failed accounts n3 (here) differs from n2 (there): user twice is 3002 here, 3001 there",
            "warning accounts n1 lacks users",
            "failed host-keys n3 has the same host key as n1, n2",
            &format!("failed room on n1, {large} job"),
            &format!("failed programs on n1, {bound} job"),
        ],
    );
    let mend = "set -e; date -s '-9 seconds'; ip rule del ipproto tcp dport 7402 prohibit
        mv /var/lib/dpkg/status{.good,}; umount /home; ssictl ssh off";
    cluster.sh(N3, mend)?;
    cluster.on_all(&[N2, N3], |on| {
        cluster.sh(on, "sed -i /^twice:/d /etc/passwd")
    })?;
    found.and(end_jobs(cluster))
}

/// The kernel of n3 requires signatures, which only a reboot ends. In between, n3 does not answer.
pub(super) fn signature(cluster: &Cluster) -> Result<()> {
    let enforce =
        "set -e; touch /boot/vmlinuz-$(uname -r); cd /lib/modules/$(uname -r); cp /opt/unum/ssi.ko .
        echo ssi.ko: >>modules.dep; echo Y >/sys/module/module/parameters/sig_enforce; sync";
    cluster.sh(N3, enforce)?;
    must_find(
        cluster,
        1,
        &["failed secure-boot on n3, Linux", "which is not signed"],
    )?;
    cluster.kill(N3)?;
    must_find(
        cluster,
        1,
        &[
            "failed nodes n3 ",
            "unknown kernel not examined: n3",
            "unknown room not examined: n3",
        ],
    )?;
    must_say(cluster, "check --service of-n3", 1, &["not examined: n3"])?;
    crate::moves::fail::bring_back(cluster, N3)?;
    whole(cluster, N1, &["n1", "n2", "n3"])
}

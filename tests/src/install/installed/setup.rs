// SPDX-License-Identifier: MIT OR Apache-2.0

//! Prepares the machines, installs Unum on them with the commands of the guide, and reboots them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{AT_HOME, Cluster, N1, N2, N3, Node};
use crate::harness::guide;
use crate::harness::host::eventually;
use crate::harness::members::{join_line, ok, whole};
use crate::harness::packages;
use crate::harness::place::Doing;
use crate::harness::proc::{Proc, Start};
use crate::harness::script;
use crate::moves::hop;

/// The machines that get Unum.
pub(super) const NODES: [Node; 2] = [N1, N2];
/// The machine from which they have `/home`, by NFS.
pub(super) const SERVER: Node = N3;
/// Longest duration of a command of the guide, on a busy host.
pub(crate) const TYPED: Duration = Duration::from_secs(600);
/// Longest duration of a boot.
const BOOT: Duration = Duration::from_secs(900);
/// The directory in which the commands of the guide are typed.
pub(crate) const FILES: &str = "/root/unum";
/// The list of what a machine had before Unum was installed.
pub(super) const BEFORE: &str = "/root/before";
/// Prints what an administrator could find of a program: the names of all files, directories with configuration or data,
/// and the configuration with its content. Left out are what the machine writes by itself, and what the guide says that
/// stays: the kernel, its archive, accounts of the cluster, and the group `ssi`.
pub(super) const LIST: &str = "{ find /usr /opt /srv /boot -xdev ! -type d
    find /etc /var -xdev |
        grep -vE '^/var/(backups|cache|log|tmp|lib/(apt|dpkg|nfs|systemd/timers))/|^/etc/((group|gshadow)-?$|userdb)'
    find /var/lib/dpkg/info /var/lib/systemd -name '*ssi*' -o -name '*unum*'
    find /etc -xdev -type f -exec sha256sum {} + | grep -vE ' /etc/((group|gshadow)-?$|userdb)'
    grep -o '^ssi[^ ]*' /proc/modules; } | grep -vE 'linux-image|/modules.order$' | sort";

/// Emulated machines may be silent for longer than others, so systemd gives their `ssid` more time. Machines with hardware
/// acceleration keep the times that are shipped. systemd reads the file when the unit is installed.
const WATCHDOG: &str = "if [ $(systemd-detect-virt) = qemu ]; then
    mkdir -p /usr/local/lib/systemd/system/ssid.service.d
    printf '[Service]\\nWatchdogSec=30\\n' >/usr/local/lib/systemd/system/ssid.service.d/emulated.conf; fi";
/// The same for the other nodes, which declare a silent one dead.
pub(super) const PATIENT: &str = "[ $(systemd-detect-virt) = qemu ] || exit 0
    mkdir -p /etc/ssid; echo 'peer_dead_after_s = 30' >>/etc/ssid/ssid.toml; systemctl restart ssid";

/// The machines have a BIOS. In a mount namespace of its own, apt sees the variable with which a firmware tells of Secure Boot.
const SECURE_BOOT: &str = "mount -t tmpfs firmware /sys/firmware && mkdir -p /sys/firmware/efi/efivars
    printf '\\6\\0\\0\\0\\1' >/sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";

/// Waits until a machine has booted. No unit may have failed.
pub fn booted(cluster: &Cluster, node: Node) -> Result<()> {
    let wait = "until systemctl is-system-running --wait | grep -E '^(running|degraded)$'; do sleep 3; done";
    let state = ok(cluster.exec_with(node, &["bash", "-c", wait], b"", BOOT)?)?;
    let failed = cluster.sh(node, "systemctl --failed --plain --no-legend")?;
    ensure!(
        state == "running" && failed.is_empty(),
        "{node} is {state}, these units have failed: {failed}"
    );
    Ok(())
}

/// Waits until a machine has shut down by itself.
pub(crate) fn wait_until_off(cluster: &Cluster, node: Node) -> Result<()> {
    eventually(TYPED, || {
        std::thread::sleep(Duration::from_secs(1));
        Ok((!cluster.is_off(node)?).then(|| format!("{node} runs")))
    })
}

pub(crate) fn reboot(cluster: &Cluster, node: Node) -> Result<()> {
    reboot_with(cluster, node, None)
}

/// Reboots a machine, with its previous kernel or the one of this release.
pub(crate) fn reboot_with(cluster: &Cluster, node: Node, release: Option<&str>) -> Result<()> {
    cluster.reboot(node, release.map(packages::series))?;
    booted(cluster, node)?;
    let runs = cluster.sh(node, "uname -r")?;
    ensure!(
        release.is_none_or(|wanted| runs == wanted),
        "{node} runs {runs}"
    );
    Ok(())
}

/// Types the commands in one indented block of the guide.
pub(super) fn type_in(
    cluster: &Cluster,
    node: Node,
    heading: &str,
    block: usize,
) -> Result<String> {
    let script = guide::whole_script(heading, block)?;
    // The guide has an example of an address.
    let script = script.replace("USER@10.0.0.2", &format!("root@{N2}"));
    type_script(cluster, node, &script)
}

fn in_files(script: &str) -> String {
    format!("mkdir -p {FILES} && cd {FILES}\n{script}")
}

pub(super) fn type_script(cluster: &Cluster, node: Node, script: &str) -> Result<String> {
    let output = cluster.exec_with(node, &["bash", "-c", &in_files(script)], b"", TYPED)?;
    ok(output).with_context(|| format!("on {node}: {script}"))
}

/// A script of the guide without the reboot at its end. [`Cluster::reboot`] does that, and waits for it.
pub(super) fn until_reboot(script: &str) -> Result<&str> {
    let script = script.strip_suffix("\nreboot");
    script.context("the last command is no reboot")
}

/// Installs the packages that are in [`FILES`], with compiled modules. Returns what apt has said.
pub(crate) fn install(cluster: &Cluster, node: Node) -> Result<String> {
    let script = guide::fenced_script("## Install the packages", 1)?;
    let script = packages::with_archive(&script);
    let script = format!("{SECURE_BOOT}\n{script}");
    let output = cluster.exec_with(
        node,
        &["unshare", "-m", "bash", "-c", &in_files(&script)],
        b"",
        TYPED,
    )?;
    ok(output).with_context(|| format!("on {node}: {script}"))
}

/// Installs them for the first time.
pub(crate) fn set_up(cluster: &Cluster, node: Node) -> Result<String> {
    type_script(cluster, node, WATCHDOG)?;
    let said = install(cluster, node)?;
    type_script(cluster, node, PATIENT)?;
    Ok(said)
}

/// Installs the packages on all machines, and makes them a cluster.
pub(crate) fn installed_cluster(cluster: &Cluster) -> Result<()> {
    install_on_all(cluster)?;
    form_cluster(cluster)
}

pub(super) fn form_cluster(cluster: &Cluster) -> Result<()> {
    let said = script::sh(cluster, N1, "ssictl cluster init")?;
    [N2, N3]
        .into_iter()
        .try_for_each(|on| join(cluster, on, &said))?;
    whole(cluster, N1, &["n1", "n2", "n3"])
}

/// Installs the packages on all machines.
pub fn install_on_all(cluster: &Cluster) -> Result<()> {
    cluster
        .on_all(&cluster.nodes(), |on| {
            booted(cluster, on)?;
            // These machines have their own accounts.
            script::sh(
                cluster,
                on,
                "sed -i -E '/^(passwd|group|shadow):/s/ sss//' /etc/nsswitch.conf",
            )?;
            packages::bring(cluster, on, FILES, &cluster.sh(on, "uname -r")?)?;
            set_up(cluster, on)
        })
        .map(drop)
}

/// The same, unless an earlier test has.
pub(crate) fn install_once(cluster: &Cluster) -> Result<()> {
    match cluster.sh(N1, "test -e /usr/sbin/ssid") {
        Ok(_) => Ok(()),
        Err(_) => install_on_all(cluster),
    }
}

/// Removes them.
pub(crate) fn purge(cluster: &Cluster, node: Node) -> Result<()> {
    let script = guide::fenced_script("## Remove Unum", 0)?;
    let script = packages::with_archive(until_reboot(&script)?);
    type_script(cluster, node, &script).map(drop)
}

/// A machine joins with the line that another one has printed.
pub(crate) fn join(cluster: &Cluster, node: Node, said: &str) -> Result<()> {
    ok(cluster.ssictl_within(node, &join_line(said)?, TYPED)?).map(drop)
}

/// Waits for the first boot, mounts `/home`, brings the packages, and notes what the machines have.
pub(super) fn prepared(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&cluster.nodes(), |on| booted(cluster, on))?;
    // These machines have their own accounts.
    let without_sssd = "sed -i -E '/^(passwd|group|shadow):/s/ sss//' /etc/nsswitch.conf";
    cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, without_sssd))?;
    // Root is nobody to the file server, and is to read what the user writes.
    let export = "chmod 755 /home/user
        echo '/home n1(rw,sync,no_subtree_check) n2(rw,sync,no_subtree_check)' >/etc/exports
        systemctl enable --now nfs-server && exportfs -ra";
    type_script(cluster, SERVER, export)?;
    cluster.on_all(&NODES, |on| {
        packages::bring(cluster, on, FILES, packages::default_release()?)?;
        let mount = format!(
            "set -e; grep -q {SERVER}:/home /etc/fstab || echo '{SERVER}:/home /home nfs defaults 0 0' >>/etc/fstab
            systemctl daemon-reload; mountpoint -q /home || mount /home"
        );
        type_script(cluster, on, &mount)?;
        type_script(cluster, on, &format!("{WATCHDOG}; {LIST} >{BEFORE}"))
    })?;
    Ok(())
}

/// Lets a machine that has Unum boot this kernel, unless it runs that.
pub(super) fn change_kernel(cluster: &Cluster, node: Node, release: &str) -> Result<()> {
    if cluster.sh(node, "uname -r")? != release {
        packages::bring(cluster, node, FILES, release)?;
        install(cluster, node)?;
        reboot_with(cluster, node, Some(release))?;
    }
    Ok(())
}

/// Installs the packages on both machines and makes them a cluster, if no earlier test has done that. They run the default kernel.
pub(super) fn installed(cluster: &Cluster) -> Result<()> {
    let release = packages::default_release()?;
    if cluster.ssictl(N1, &["node", "ls"])?.status == 0 {
        for on in NODES {
            change_kernel(cluster, on, release)?;
        }
        return whole(cluster, N1, &["n1", "n2"]);
    }
    prepared(cluster)?;
    packages::bring_key(cluster, N2)?;
    cluster.on_all(&NODES, |on| {
        let said = set_up(cluster, on)?;
        // n2 has a key. n1 is told how to make one.
        let is_told = said.contains("mokutil --import /root/mok.der");
        ensure!(is_told == (on == N1), "apt says on {on}: {said}");
        if cluster.sh(on, "uname -r")? != release {
            reboot_with(cluster, on, Some(release))?;
        }
        let end = cluster.sh(on, "tail -c 28 $(modinfo -n ssi) | head -c 27")?;
        let is_signed = end == "~Module signature appended~";
        ensure!(
            is_signed == (on == N2),
            "the module on {on} ends with {end:?}"
        );
        Ok(())
    })?;
    join(
        cluster,
        N2,
        &type_in(cluster, N1, "## Make the cluster", 0)?,
    )?;
    whole(cluster, N1, &["n1", "n2"])
}

/// Both nodes are there, and a user moves programs in both directions. One program is in his `/home`.
pub(super) fn healthy(cluster: &Cluster) -> Result<()> {
    whole(cluster, N1, &["n1", "n2"])?;
    whole(cluster, N2, &["n1", "n2"])?;
    for (start, there) in [
        (Start::guest("count 20"), N2),
        (Start::guest("count 20").home(N2).place(AT_HOME), N1),
    ] {
        let mut proc = Proc::start(cluster, &start)?;
        proc.ready()?;
        hop(&proc, "count", Doing::Sleeping, there)?;
        hop(&proc, "count", Doing::Sleeping, start.home)?;
        proc.must_pass()?;
    }
    Ok(())
}

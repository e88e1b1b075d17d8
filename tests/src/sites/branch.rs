// SPDX-License-Identifier: MIT OR Apache-2.0

//! Installed machines. n1 is the gateway and serves `/home`, n2 is a laptop with `NetworkManager`, and n3 a server behind NAT.

use anyhow::Result;

use super::guests::steps;
use super::{sh, until};
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::suite::{Leg, Test};
use crate::install::installed::setup;

pub(super) fn tests() -> [Test; 4] {
    [
        Test::new("volume", volume),
        Test::new("screen", screen),
        Test::new("sleep", sleeps),
        Test::new("shutdown", shutdown),
    ]
    .map(|test| test.on(Leg::Branch))
}

/// Makes that cluster.
pub fn prepare(c: &Cluster) -> Result<()> {
    setup::install_on_all(c)?;
    c.on_all(&c.nodes(), |on| sh(c, on, match on {
        N1 => "systemctl mask --now NetworkManager{,-wait-online}; systemctl restart systemd-networkd; soon 'ssictl cluster status || ssictl cluster init'; soon 'ssictl cluster status'; gateway; ssictl volume create home --mount /home",
        N2 => "systemctl mask --now systemd-networkd{.socket,,-wait-online}; nmcli connection add con-name cafe type ethernet ifname $wire ip4 192.0.2.2/24; nmcli connection up cafe",
        _ => "systemctl mask --now NetworkManager{,-wait-online} systemd-networkd{.socket,,-wait-online}; go_far; echo RUN=yes >>/etc/default/cachefilesd; systemctl restart cachefilesd || pidof cachefilesd",
    }))?;
    for (on, options, name) in [
        (N2, "--edge --users user", "laptop"),
        (N3, "--site lab", "n3"),
    ] {
        sh(
            c,
            on,
            &format!(
                "{} --name {name}",
                sh(c, N1, &format!("ssictl cluster token create {options}"))?
            ),
        )?;
    }
    until(c, N1, "has \"$(row laptop)\" up; ssictl cluster status")
}

fn volume(c: &Cluster) -> Result<()> {
    steps(c, &sh(c, N1, "user sh -c 'head -c 4M /dev/urandom >/home/user/data'; daemon user 'f = open(\"/home/user/log\", \"a\")'")?, &[
        (N3, "read_anew() { sync; echo 3 >/proc/sys/vm/drop_caches; user cat /home/user/data >/dev/null; sleep 3; }
            (($(mib read_anew) >= 4)); is $(mib read_anew) 0; is $(ping_nfs ,lowport) 28; is $(ping_nfs) 0"),
        (N2, "is $(ping_nfs ,lowport) 0; refused '' findmnt /home"),
        (N1, "user ssictl migrate $pid --to n3 --wait"),
        (N3, "is $(user stat -fLc %T /proc/$pid/fd/3) nfs; user sh -c 'echo far >/home/user/new'"),
        (N1, "soon 'is $(user cat /home/user/new) far'; kill $pid; systemctl restart unum-volume-home-gateway"),
        (N3, "user rm /home/user/new"),
        (N1, "ssictl volume create data --mount /data; ssictl volume rm data; refused '' systemctl cat unum-volume-data-gateway"),
    ])
}

fn screen(c: &Cluster) -> Result<()> {
    steps(
        c,
        &sh(
            c,
            N1,
            "login 'screen -dm R -q --vanilla'; soon 'pgrep -f exec/[R]' >&2; counts 1; pgrep -x screen",
        )?,
        &[(
            N2,
            "user ssictl migrate $pid --to laptop; counts 2; kill $pid",
        )],
    )
}

fn sleeps(c: &Cluster) -> Result<()> {
    let own = sh(c, N2, "sleeper user")?;
    steps(c, &sh(c, N1, "login desk")?, &[
        (N1, "user ssictl migrate $pid --to laptop"),
        // The kernel goes through all of it but the devices, and wakes up by itself.
        (N2, &format!("works n2; echo freezer >/sys/power/pm_test; systemctl suspend
            until dmesg | grep -q 'suspend exit' || ((SECONDS > 200)); do sleep 1; done
            dmesg | grep 'suspend exit'; test ! -e /proc/$pid; kill {own}; refused '' has \"$(systemd-inhibit)\" Unum")),
        (N1, "works 'n2 n1'; user tmux kill-server"),
    ])?;
    until(c, N2, "user ssictl ps")
}

/// One guest leaves. The other has opened a port, so it is parked.
fn shutdown(c: &Cluster) -> Result<()> {
    let stays = sh(c, N1, "login listens_later")?;
    let leaves = sh(c, N1, "login 'sleeper user'")?;
    sh(
        c,
        N1,
        &format!("for pid in {stays} {leaves}; do user ssictl migrate $pid --to laptop; done"),
    )?;
    sh(
        c,
        N2,
        &format!("kill -USR1 {stays}; soon 'ss -ltn | grep :8888'"),
    )?;
    c.reboot(N2, None)?;
    sh(c, N1, &format!("kill {leaves}"))?;
    until(c, N2, &format!("ss -ltn | grep :8888; kill {stays}"))
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Nodes that are far away, or come and go. n1 is the gateway of the main site, n3 a server behind NAT, and n4 a spare machine
//! beside it.

pub mod branch;
pub(crate) mod guests;

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::members::N4;
use crate::harness::script;
use crate::harness::suite::{Leg, Test};

const STEPS: &str = concat!(
    include_str!("access/common.sh"),
    include_str!("sites/steps.sh"),
    include_str!("sites/guests.sh")
);
/// Longer than a death and a fence.
const NIGHT: Duration = Duration::from_secs(30);

/// The tests.
pub fn tests() -> Vec<Test> {
    let all = [
        Test::new("sites-moves", |c| sh(c, N2, "moves").map(drop)),
        Test::new("sites-edge", edge),
        Test::new("sites-guests", guests::trips),
        Test::new("sites-guards", guests::guards),
        Test::new("sites-vanished", guests::vanished),
        Test::new("sites-deadlines", deadlines),
        Test::new("sites-sleep", sleeps),
        Test::new("sites-store", store),
        Test::new("sites-flapping", flapping),
        Test::new("sites-cut", cut),
        Test::new("sites-gateways", gateways),
    ];
    all.into_iter()
        .map(|test| test.on(Leg::Far))
        .chain(branch::tests())
        .collect()
}

/// Runs a script that can use the steps.
pub fn sh(c: &Cluster, on: Node, text: &str) -> Result<String> {
    script::sh(c, on, &format!("{STEPS}{text}"))
}

fn until(c: &Cluster, on: Node, text: &str) -> Result<()> {
    script::until(c, on, &format!("{STEPS}{text}"))
}

fn join(c: &Cluster, machine: Node, options: &str, name: &str) -> Result<String> {
    let line = sh(c, N1, &format!("ssictl cluster token create {options}"))?;
    sh(c, machine, &format!("{line} --name {name}"))?;
    // Each server connects by itself.
    for on in [N1, N2] {
        until(
            c,
            on,
            &format!("has \"$(row {name})\" up; ssictl cluster status"),
        )?;
    }
    Ok(line)
}

/// Forms the main site, and moves the other machines away.
pub fn prepare_main(c: &Cluster) -> Result<()> {
    sh(c, N2, &sh(c, N1, "ssictl cluster init | grep 'node join'")?)?;
    c.on_all(&[N3, N4], |on| sh(c, on, "go_far"))?;
    until(c, N1, "ssictl cluster status")
}

/// Has n3 join.
pub fn prepare_far(c: &Cluster) -> Result<()> {
    sh(
        c,
        N1,
        "refused 'no gateway' ssictl cluster token create --site lab; gateway",
    )?;
    join(c, N3, "--site lab", "n3").map(drop)
}

/// n4 boots, because it gets another number next time.
fn spare(c: &Cluster) -> Result<()> {
    sh(
        c,
        N4,
        "refused '' ip link show unum-sites; is \"$(nft list ruleset)\" ''",
    )?;
    c.kill(N4)?;
    c.start(N4)?;
    sh(c, N4, "go_far").map(drop)
}

fn edge(c: &Cluster) -> Result<()> {
    let line = sh(c, N1, "ssictl user add eva --real-name hers >&2; ssictl user add ben --real-name his >&2
        for name in eva ben; do echo long-enough-$name | ssictl user passwd $name >&2; done
        ssictl kv put shown 1 >&2; refused 'root is no' ssictl cluster token create --edge --users root
        ssictl cluster token create --edge --users user")?;
    sh(
        c,
        N4,
        &format!("refused 'for an edge node' {}", line.replace(" --edge", "")),
    )?;
    join(c, N4, "--edge --users user,eva", "laptop")?;
    let pids = sh(
        c,
        N1,
        "is \"$(row laptop)\" 'up edge'; echo $(sleeper user) $(sleeper env)",
    )?;
    sh(c, N4, &format!("edge {pids}"))?;
    guests::administrators(c)?;
    let number = sh(c, N4, "ssictl node ls | awk '/self/ { print $1 }'")?;
    let image = sh(
        c,
        N1,
        "ssictl suspend $(sleeper env) -o json | grep -Eo '[0-9]+-[0-9a-f]{8}'",
    )?;
    c.stop_daemon(N4)?;
    sh(
        c,
        N4,
        &format!(
            "python3 - {number} {image} <<'END'\n{}END",
            include_str!("sites/rogue.py")
        ),
    )?;
    c.start_daemon(N4)?;
    sh(
        c,
        N1,
        &format!(
            "kill {pids}; ssictl checkpoint rm {image}; ssictl user rm eva; ssictl user rm ben"
        ),
    )?;
    until(c, N1, "ssictl cluster ca rotate")?;
    until(
        c,
        N4,
        "ssictl node show laptop -o json | grep 'generation.: *1'; ssictl cluster status",
    )?;
    sh(c, N4, "ssictl node leave")?;
    spare(c)
}

fn sleeps(c: &Cluster) -> Result<()> {
    let line = join(c, N4, "--edge --users user", "laptop")?;
    let (pid, term) = (sh(c, N4, "sleeper user")?, sh(c, N1, "term")?);
    sh(c, N4, "line 100%")?;
    c.freeze(N4)?;
    sleep(NIGHT);
    sh(
        c,
        N1,
        "is \"$(row laptop)\" 'away edge'; ssictl cluster status; ssictl ps; refused 'is away' ssictl cluster ca rotate; ssictl user add cem; ssictl user rm cem",
    )?;
    c.thaw(N4)?;
    sh(c, N4, "date -s '8 hours'; roam 99; line 1%")?;
    until(c, N4, &format!("user ssictl lock u1000/a -- kill -0 {pid}"))?;
    sh(
        c,
        N1,
        &format!("has \"$(wg show unum-sites endpoints)\" 192.0.2.99; is \"$(term)\" '{term}'"),
    )?;

    // It is stolen.
    let key = sh(
        c,
        N4,
        "date -s '8 hours ago' >&2; line 100%; wg show unum-sites public-key",
    )?;
    sh(
        c,
        N1,
        &format!("ssictl node revoke laptop; soon '! wg show unum-sites peers | grep -F {key}'"),
    )?;
    let now = sh(c, N1, "date +@%s.%N")?;
    sh(c, N4, &format!("date -s {now}; roam 98; line 0%; refused 'timed out' socat -u /dev/null TCP:169.254.198.1:7400,connect-timeout=20
        refused 'no server' user ssictl ps; kill {pid}; ssictl node leave --force; refused 'used up' {line}"))?;
    spare(c)
}

fn store(c: &Cluster) -> Result<()> {
    join(c, N4, "--site lab", "second")?;
    let name = sh(
        c,
        N1,
        "head -c 4M /dev/urandom >/tmp/data; ssictl store put /tmp/data",
    )?;
    sh(
        c,
        N3,
        &format!(
            "is $(crossed {name}) 4; [[ $(ssictl run --near {name} -- cat /proc/sys/kernel/hostname) = n[12] ]]"
        ),
    )?;
    sh(
        c,
        N4,
        &format!(
            "is $(crossed {name}) 0; is $(ssictl run --near /etc -- cat /proc/sys/kernel/hostname) n4; ssictl node leave"
        ),
    )?;
    spare(c)
}

fn flapping(c: &Cluster) -> Result<()> {
    let (pid, term) = (sh(c, N2, "memory 8")?, sh(c, N1, "term")?);
    c.on_all(&[N2, N3], |on| match on {
        N3 => sh(c, on, "for _ in {1..8}; do line 100%; sleep 2; line 1%; sleep 4; done"),
        _ => sh(c, on, &format!("for node in n3 n2; do soon 'user ssictl migrate {pid} --to $node --wait || is $(where {pid}) $node'; done")),
    })?;
    sh(c, N3, &format!("test ! -e /proc/{pid}"))?;
    sh(
        c,
        N2,
        &format!("intact {pid}; is \"$(term)\" '{term}'; soon 'ssictl cluster status'"),
    )
    .map(drop)
}

/// A gap that would be a death within a site is none behind a satellite.
fn deadlines(c: &Cluster) -> Result<()> {
    let pid = sh(
        c,
        N1,
        "pid=$(sleeper user); ssictl migrate $pid --to n3 --wait >&2; echo $pid",
    )?;

    sh(c, N3, "line 0% 300; sleep 75")?;
    c.on_all(&[N1, N3], |on| match on {
        N3 => sh(
            c,
            on,
            "line 100% 300; sleep 6; line 0% 300; sleep 9; line 1%",
        ),
        _ => sh(c, on, "while ((SECONDS < 15)); do lacks dead row n3; done"),
    })?;
    sh(c, N1, &format!("ssictl migrate {pid} --to n1; kill {pid}")).map(drop)
}

/// The line fails when more has arrived than the source would have freed within a site.
fn cut(c: &Cluster) -> Result<()> {
    let pid = sh(c, N2, "memory 64")?;
    // The line takes more than a minute for these 26 MB.
    let cut = format!(
        "for kib in $(seq 2000 4000 26000); do soon '(($(ps -o rss= {pid}) > kib))'; done
        line 100%; soon '! test -e /proc/{pid}'; line 1%"
    );
    let migrate = format!("refused target-lost user ssictl migrate {pid} --to n3");
    c.on_all(&[N2, N3], |on| {
        sh(c, on, if on == N3 { &cut } else { &migrate })
    })?;
    until(c, N2, "ssictl cluster status")?;
    sh(c, N2, &format!("intact {pid}")).map(drop)
}

fn gateways(c: &Cluster) -> Result<()> {
    let pid = sh(c, N2, "sleeper user")?;
    sh(
        c,
        N1,
        &format!(
            "ssictl migrate {pid} --to n3 --wait; refused 'only gateway' ssictl drain n1; refused 'need a gateway' ssictl site close; refused 'need a gateway' ssictl node leave"
        ),
    )?;
    sh(
        c,
        N2,
        "gateway; soon 'ping -c 1 169.254.198.3'; soon 'ssictl cluster status'; ssictl drain n1",
    )?;
    c.kill(N1)?;
    sleep(NIGHT);
    sh(c, N2, &format!("ssictl migrate {pid} --to n2; kill {pid}"))?;
    c.start(N1)?;
    c.kill(N3)?;
    c.start(N3)?;
    sh(c, N1, "ip address add 192.0.2.1/24 dev eth0")?;
    sh(c, N3, "go_far")?;
    until(c, N3, "ssictl node uncordon n1; ssictl cluster status")?;
    sh(
        c,
        N2,
        "ssictl site close; soon '! wg show unum-sites allowed-ips | grep 198.3'",
    )?;
    until(c, N2, "ping -c 1 169.254.198.3; ssictl cluster status")
}

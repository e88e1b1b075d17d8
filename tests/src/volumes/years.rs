// SPDX-License-Identifier: MIT OR Apache-2.0

//! The life of a `/home` on machines that were installed one by one, from the tutorial until it is a local directory again.
//! Each test continues with the machines as the last one has left them.

use anyhow::{Result, ensure};

use super::failures::drain_and_reboot;
use super::writers::Writers;
use super::{healthy, must_be_clean, sh, shown, until};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::guide;
use crate::harness::suite::{Leg, Test};

pub(super) fn tests() -> [Test; 12] {
    [
        Test::new("refused", refused),
        Test::new("rights", rights),
        Test::new("groups", groups),
        Test::new("inodes", inodes),
        Test::new("unlinked", unlinked),
        Test::new("busy", busy),
        Test::new("unheard", unheard),
        Test::new("frozen", frozen),
        Test::new("damaged", damaged),
        Test::new("kept", kept),
        Test::new("restored", restored),
        Test::new("local", local),
    ]
    .map(|test| test.on(Leg::Years))
}

/// `as USER COMMAND...` runs it as a new login would. `metric LINE` looks for one.
const SHELL: &str = r#"as() { setpriv --reuid "$1" --regid "$(id -g "$1")" --init-groups "${@:2}"; }
metric() { busybox wget -qO- http://127.0.0.1:7401/metrics | grep -F "unum_volume_$1{volume=\"home\"} $2"; }
"#;
/// Holds wherever the files are.
const RIGHTS: &str = "as alice grep secret /home/alice/diary
    refused denied as bob cat /home/alice/diary
    lacks euid as bob /home/id
    refused 'not permitted' as alice sh -c 'echo more >>/home/alice/sealed'
    as bob grep listed /home/listed; refused denied as user cat /home/listed
    refused 'quota exceeded' as alice dd if=/dev/zero of=/home/alice/large bs=1M count=6 conv=fsync; as alice rm /home/alice/large";

fn run(cluster: &Cluster, on: Node, script: &str) -> Result<String> {
    sh(cluster, on, &format!("{SHELL}{script}"))
}

fn soon(cluster: &Cluster, on: Node, script: &str) -> Result<()> {
    until(cluster, on, &format!("{SHELL}{script}"))
}

/// n1 and n3 have a partition for `/home`. UID 1001 is Alice on n1, and Bob on n2. n3 has the host name of n2.
pub(crate) fn prepare(cluster: &Cluster) -> Result<()> {
    super::prepare(cluster)?;
    let partition = "mkfs.ext4 -qF -O quota -d /home /dev/vdb 200M
        echo '/dev/vdb /home ext4 nosuid,nodev,usrquota 0 2' >>/etc/fstab; systemctl daemon-reload; mount /home";
    cluster.on_all(&[N1, N3], |on| sh(cluster, on, partition))?;
    sh(cluster, N2, "useradd -mu 1001 bob")?;
    sh(cluster, N3, "hostname n2")?;
    run(cluster, N1, r#"useradd -mu 1001 alice; chmod 700 /home/alice
        as alice sh -c 'cd /home/alice; echo secret >diary; touch sealed'; chattr +i /home/alice/sealed
        install -o alice -m 4755 /usr/bin/id /home; (umask 77; echo listed >/home/listed); setfacl -m u:1002:r /home/listed
        python3 -IS -c 'import ctypes, struct
assert ctypes.CDLL(None).quotactl(ctypes.c_uint(0x80000800), b"/dev/vdb", 1001, struct.pack("8QI4x", 4096, *[0] * 7, 1)) == 0'"#)
    .map(drop)
}

fn give_bob_his_own_id(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N2,
        "groupmod -g 1002 bob; usermod -u 1002 bob 2>&1; ssictl user import bob",
    )?;
    sh(cluster, N1, "ssictl user import alice")?;
    cluster
        .on_all(&cluster.nodes(), |on| {
            until(cluster, on, "id alice; id bob; ls -d /home/{alice,bob}")
        })
        .map(drop)
}

/// Types the command of the tutorial, unless an earlier test has. Returns the server, and the node of the other copy.
fn shared(cluster: &Cluster) -> Result<[Node; 2]> {
    if shown(cluster, N1).is_err() {
        give_bob_his_own_id(cluster)?;
        sh(cluster, N1, &guide::fenced_script("## Share /home", 1)?)?;
        sh(cluster, N1, "ssictl user add anna --no-password 2>&1")?;
    }
    healthy(cluster)?;
    let home = shown(cluster, N3)?;
    let mut nodes = [0, 1].map(|k| {
        Node(
            home["copies"][k]["node"]
                .as_u64()
                .and_then(|n| n.try_into().ok())
                .unwrap_or(0),
        )
    });
    nodes.sort_by_key(|node| home["server"] != node.0);
    Ok(nodes)
}

fn on_all(cluster: &Cluster, script: &str) -> Result<()> {
    let script = format!("cd /root; {script}");
    cluster
        .on_all(&cluster.nodes(), |on| sh(cluster, on, &script))
        .map(drop)
}

fn back_up_cluster(cluster: &Cluster) -> Result<()> {
    on_all(cluster, "systemctl stop ssid")?;
    on_all(cluster, &guide::script("Back up", 0)?)?;
    healthy(cluster).map(drop)
}

fn restore_cluster(cluster: &Cluster) -> Result<()> {
    on_all(cluster, &guide::fenced_script("## Back up", 0)?)?;
    on_all(cluster, &guide::script("Back up", 1)?)
}

/// A clash, a dry run, the answer no, a node that cannot reach the server, and Ctrl-C all leave `/home` as it was.
fn refused(cluster: &Cluster) -> Result<()> {
    const CREATE: &str = "ssictl volume create home --mount /home --copies 2";
    let state = "findmnt -no SOURCE,OPTIONS /home || true; ls -A /home /home.local 2>&1 || true";
    sh(
        cluster,
        N1,
        &format!("refused 'user 1001 is alice on n1 and bob on n2' {CREATE}"),
    )?;
    give_bob_his_own_id(cluster)?;
    let before = cluster.on_all(&cluster.nodes(), |on| sh(cluster, on, state))?;
    let plan = sh(cluster, N1, &format!("{CREATE} --dry-run"))?;
    for part in [
        "nodev, nosuid",
        "goes to /home/.unum-disk",
        "1 files keep their ACLs",
        "1 owners keep their quotas",
    ] {
        ensure!(plan.contains(part), "{plan}");
    }
    sh(
        cluster,
        N1,
        &format!(
            "refused 'nodev, nosuid*Go on*nothing has changed' script -qec '{CREATE}' /dev/null <<<n"
        ),
    )?;
    let wall = "nft 'add table ip wall; add chain ip wall out { type filter hook output priority 0; }; add rule ip wall out tcp dport 2049 drop'";
    sh(cluster, N3, wall)?;
    sh(
        cluster,
        N1,
        &format!("refused 'n3: it cannot mount' {CREATE}"),
    )?;
    sh(cluster, N3, "nft delete table ip wall")?;
    must_be_clean(cluster)?;
    sh(cluster, N1, &format!("{CREATE} &>/tmp/said &
        until findmnt -O ro /home; do kill -0 $!; sleep 0.2; done; kill -INT $!; wait $! || grep cancelled /tmp/said"))?;
    must_be_clean(cluster)?;
    let after = cluster.on_all(&cluster.nodes(), |on| sh(cluster, on, state))?;
    ensure!(before == after, "it was {before:?}, and is {after:?}");
    Ok(())
}

/// Nobody may do more than before. The copy keeps its room on the partition.
fn rights(cluster: &Cluster) -> Result<()> {
    shared(cluster)?;
    for on in [N1, N2] {
        run(cluster, on, RIGHTS)?;
    }
    run(cluster, N3, "ssictl volume quota home | grep '^ *alice .* 4.00 MiB'
        refused 'no such user' ssictl volume quota home -- --help
        lacks reports as anna ssictl kv ls unum/
        ssictl volume quota home anna --files 20; refused 'quota exceeded' as anna touch /home/anna/{1..30}
        ssictl volume quota home anna --files 0; as anna touch /home/anna/{1..30}")?;
    until(
        cluster,
        N1,
        "test $(($(stat -c '%b * %B - %s' /var/lib/unum-volumes/home/partition/.unum-disk))) -ge 0",
    )
}

/// The server forgets the groups of a user when they change.
fn groups(cluster: &Cluster) -> Result<()> {
    let [server, _] = shared(cluster)?;
    sh(cluster, server, "for name in old new; do ssictl group add $name; ssictl volume exec home -- install -dm 770 -g $name $name; done
        ssictl group join old anna")?;
    soon(cluster, N3, "id anna | grep old")?;
    run(cluster, N3, "sleep 5; as anna touch /home/old/1; ssictl group join new anna; ssictl group leave old anna
        sleep 10; as anna touch /home/new/2; refused denied as anna touch /home/old/2")
    .map(drop)
}

/// A user takes all blocks and inodes. A program on another node keeps its lock through a change of server.
fn inodes(cluster: &Cluster) -> Result<()> {
    let [server, _] = shared(cluster)?;
    sh(
        cluster,
        N3,
        r#"user sh -c 'echo 0 >/home/user/held'; systemd-run -qu holder --uid 1000 python3 -IS -c '
import fcntl, itertools, os, time
held = os.open("/home/user/held", os.O_RDWR); fcntl.lockf(held, fcntl.LOCK_EX)
for n in itertools.count(): os.pwrite(held, b"%9d" % n, 0); os.fsync(held); time.sleep(1)'"#,
    )?;
    sh(
        cluster,
        server,
        r#"refused 'No space' ssictl volume exec home -- runuser -u anna -- python3 -IS -c '
import itertools, os
os.mkdir("anna/many")
for n in itertools.count(): os.mknod(f"anna/many/{n}")'
        refused 'No space' ssictl volume exec home -- runuser -u anna -- dd if=/dev/zero of=anna/1 bs=64k"#,
    )?;
    soon(
        cluster,
        N3,
        "ssictl cluster status | grep '100 % full, 100 % of its inodes'",
    )?;
    sh(cluster, N3, "ssictl volume move home; before=$(user cat /home/user/held)
        while [ $(user cat /home/user/held) -lt $((before + 25)) ]; do systemctl is-active holder; sleep 3; done
        systemctl stop holder; lacks 'lost . locks' dmesg")?;
    let [server, _] = shared(cluster)?;
    run(cluster, server, "metric keeps_locks 1; metric writable 1; ssictl volume exec home -- rm -r anna/many anna/1").map(drop)
}

/// A change of server would take a file from a program, so the drain and the move say that first.
fn unlinked(cluster: &Cluster) -> Result<()> {
    let [server, other] = shared(cluster)?;
    sh(
        cluster,
        N3,
        "user sh -c 'echo old >/home/user/lib.so'; systemd-run -qu reader --uid 1000 sh -c 'exec sleep 999 </home/user/lib.so'",
    )?;
    until(cluster, N3, "pgrep -xf 'sleep 999'")?;
    let drain = format!("ssictl drain {server} --dry-run");
    sh(
        cluster,
        N3,
        &format!(
            "lacks lib.so {drain}; {drain} 2>&1 | grep '{other} takes over as the server of volume home'"
        ),
    )?;
    sh(
        cluster,
        other,
        "user sh -c 'cd /home/user; echo new >new; mv new lib.so'",
    )?;
    sh(
        cluster,
        N3,
        &format!(
            "refused 'n3: * sleep would lose*lib.so' {drain} --strict
        ssictl volume move home --dry-run | grep lib.so; systemctl stop reader"
        ),
    )?;
    ensure!(shared(cluster)?[0] == server, "a dry run has moved it");
    Ok(())
}

/// While all nodes write, the volume fills up and grows. Its server loses its network card, reboots, and a copy is replaced.
fn busy(cluster: &Cluster) -> Result<()> {
    let ([server, other], mut writers) = (shared(cluster)?, Writers::start(cluster)?);
    back_up_cluster(cluster)?;
    run(
        cluster,
        N3,
        "as anna fallocate -l $(($(stat -fc '%a * %S' /home) - 2000000)) /home/anna/filler",
    )?;
    until(cluster, N3, "ssictl cluster status | grep '% full'")?;
    run(cluster, N3, "refused 'cannot shrink' ssictl volume resize home 50M; refused 'n1: * has room for' ssictl volume resize home 1G
        ssictl volume resize home 130M; as anna fallocate -l 15M /home/anna/more; as anna rm /home/anna/{filler,more}
        ssictl volume verify home | grep 'are equal'")?;
    writers.must_go_on(N3)?;
    sh(
        cluster,
        server,
        "cd /sys/bus/virtio/drivers/virtio_net; card=$(echo virtio*); echo $card >unbind; echo $card >bind",
    )?;
    writers.must_go_on(N3)?;
    let [now, _] = shared(cluster)?;
    ensure!(now == server || now == other, "{now} serves");
    drain_and_reboot(cluster, now, &mut writers)?;
    sh(
        cluster,
        N1,
        "ssictl volume move home --to n1; ssictl volume repair home --on n3 --force",
    )?;
    healthy(cluster)?;
    sh(
        cluster,
        N3,
        "test -s /var/lib/unum-volumes/home/partition/.unum-disk; ssictl volume move home --to n3",
    )?;
    writers.must_go_on(N2)?;
    writers.end()
}

/// The server runs, but no client reaches it.
fn unheard(cluster: &Cluster) -> Result<()> {
    let [server, other] = shared(cluster)?;
    sh(
        cluster,
        server,
        "nsenter -n -t $(cat /run/unum-volume-home/pid) nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }; add rule ip wall in iifname != lo drop'",
    )?;
    until(cluster, other, "test -e /run/unum-volume-home/pid")?;
    shared(cluster).map(drop)
}

/// A write that hangs is no health.
fn frozen(cluster: &Cluster) -> Result<()> {
    let [server, _] = shared(cluster)?;
    sh(cluster, server, "ssictl volume exec home -- fsfreeze -f .")?;
    until(cluster, server, "ssictl volume ls | grep 'has not ended'")?;
    sh(cluster, server, "ssictl volume exec home -- fsfreeze -u .")?;
    ensure!(shared(cluster)?[0] == server, "the server has changed");
    Ok(())
}

/// A block of one copy changes, and later ext4 meets an error. A copy grows while its node is off, as in a crash during a resize.
fn damaged(cluster: &Cluster) -> Result<()> {
    let [_, other] = shared(cluster)?;
    sh(cluster, other, "dd if=/dev/urandom of=/var/lib/unum-volumes/home/block bs=4k seek=15000 count=1 oflag=direct 2>&1
        refused 'differ in 4 KiB' ssictl volume verify home; refused 'copies differ' ssictl cluster status
        ssictl volume verify home --repair")?;
    let [server, other] = shared(cluster)?;
    sh(
        cluster,
        server,
        "ssictl volume verify home | grep 'are equal'; echo test >/sys/fs/ext4/drbd740/trigger_fs_error",
    )?;
    soon(
        cluster,
        other,
        "test -e /run/unum-volume-home/pid; metric ext4_errors 1; refused 'ext4 has met' ssictl cluster status",
    )?;
    sh(cluster, other, "refused 'stop home` first' ssictl volume fsck home; ssictl volume stop home | grep 'is stopped'
        drbdadm primary unum-home; debugfs -wR 'sif /files/listed links_count 5' /dev/drbd740 2>&1; sync; sleep 2; drbdadm secondary unum-home
        refused 'status 4' ssictl volume fsck home; ssictl volume fsck home --repair | grep corrected; ssictl volume fsck home")?;
    sh(cluster, server, "systemctl stop ssid-volume@home unum-volume-home-disk
        truncate -s +8M /var/lib/unum-volumes/home/device; systemctl start ssid-volume@home; ssictl volume start home")?;
    shared(cluster)?;
    run(cluster, N2, RIGHTS).map(drop)
}

/// A new copy does not come up, so the old one stays.
fn kept(cluster: &Cluster) -> Result<()> {
    let nodes = shared(cluster)?;
    let third = cluster
        .nodes()
        .into_iter()
        .find(|node| !nodes.contains(node))
        .unwrap_or(N3);
    sh(cluster, third, &format!("nft 'add table ip wall; add chain ip wall in {{ type filter hook input priority 0; }}; add rule ip wall in udp dport 570 drop'
        refused 'so {} keeps its copy' ssictl volume repair home --on {third}:/srv/third --force; nft delete table ip wall", nodes[1]))?;
    ensure!(shared(cluster)? == nodes, "the copies have changed");
    Ok(())
}

/// With the commands of the guide, the files come back from a copy, and the cluster from before the resize.
fn restored(cluster: &Cluster) -> Result<()> {
    if sh(cluster, N1, "test -e /root/ssid.tar").is_err() {
        busy(cluster)?;
    }
    let [server, _] = shared(cluster)?;
    let typed = |heading, block| {
        guide::whole_script(heading, block).map(|script| format!("cd /root; {script}"))
    };
    let list = "ssictl volume exec home -- sh -c 'find user listed -type f -exec md5sum {} + | sort; getfacl -R user listed | sort'";
    // The client keeps a delegation for this file.
    sh(
        cluster,
        N2,
        "user sh -c 'echo new >/home/user/latest; sync /home/user/latest'",
    )?;
    sh(cluster, server, &typed("## Volumes", 0)?)?;
    let before = sh(cluster, server, list)?;
    sh(
        cluster,
        server,
        "ssictl volume exec home -- sh -c 'chattr -i alice/sealed; rm -r *'",
    )?;
    restore_cluster(cluster)?;
    until(cluster, server, "ssictl volume ls | grep 'volume adopt'")?;
    sh(cluster, server, &typed("## Volumes", 2)?)?;
    ensure!(shared(cluster)?[0] == server, "the server has changed");
    sh(cluster, server, &typed("## Volumes", 1)?)?;
    sh(
        cluster,
        server,
        "ssictl volume exec home -- chattr +i alice/sealed",
    )?;
    let after = sh(cluster, server, list)?;
    ensure!(before == after, "it was {before}, and is {after}");
    Ok(())
}

/// n1 has the files as a plain `/home` again, and the others have their own. That holds although the daemon of the command dies,
/// and after the restore of a backup that has the volume.
fn local(cluster: &Cluster) -> Result<()> {
    shared(cluster)?;
    back_up_cluster(cluster)?;
    run(cluster, N3, "as anna mkdir -p /home/anna/cache; mkdir -p /srv/box
        systemd-run -qu box --uid anna unshare -Urm sh -c 'mount --bind /home/anna/cache /srv/box; exec sleep 998'
        until pgrep -xf 'sleep 998'; do systemctl is-active box; sleep 1; done
        refused 'mounted on /srv/box' ssictl volume rm home --to-local; systemctl stop box")?;
    let list = "find . -type f ! -path './.unum-*' -exec md5sum {} + | sort";
    let before = sh(
        cluster,
        N1,
        &format!("ssictl volume move home --to n1 >&2
            ssictl volume exec home -- sh -c 'cd anna/cache; chattr +d .; ln -s x link'; ssictl volume exec home -- {list}"),
    )?;
    sh(cluster, N1, "ssictl volume rm home --to-local &
        until compgen -G '/home/.unum-new-*'; do kill -0 $!; sleep 0.1; done; systemctl kill -s STOP ssid
        until test -e /var/lib/unum-volumes/home/is-local; do sleep 1; done; systemctl kill -s KILL ssid
        if wait $!; then false; fi; mkdir /home/user/since")?;
    until(cluster, N1, "ssictl volume ls")?;
    sh(
        cluster,
        N1,
        "ssictl volume rm home --to-local | grep 'stays in /home/.unum-disk'; test -d /home/user/since",
    )?;
    let is_local = || {
        let after = sh(
            cluster,
            N1,
            &format!("findmnt -t ext4 /home >&2; cd /home; {list}"),
        )?;
        ensure!(before == after, "it was {before}, and is {after}");
        run(cluster, N1, RIGHTS)?;
        let own = |on| format!("grep {on} /home/user/own; test ! -e /home/alice/diary");
        cluster.on_all(&[N2, N3], |on| sh(cluster, on, &own(on)))
    };
    is_local()?;
    restore_cluster(cluster)?;
    until(cluster, N1, "ssictl volume ls | grep 'it cannot mount'")?;
    is_local()?;
    sh(cluster, N1, "ssictl volume rm home --force")?;
    is_local().map(drop)
}

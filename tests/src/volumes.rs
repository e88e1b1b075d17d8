// SPDX-License-Identifier: MIT OR Apache-2.0

//! Directories that all nodes have, on installed machines; and files that never change.

mod failures;
mod store;
mod writers;
pub(crate) mod years;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use self::writers::Writers;
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::script::{SETTLED, sh, until};
use crate::harness::suite::{Leg, Test};
use crate::install::installed::setup;

/// The tests. Each continues with the machines as the last one has left them.
pub fn tests() -> Vec<Test> {
    let installed = [
        Test::new("refused", refused),
        Test::new("single", single),
        Test::new("missed", missed),
        Test::new("added", added),
        Test::new("partition", partition),
        Test::new("unmade", unmade),
        Test::new("moved", moved),
        Test::new("guards", guards),
        Test::new("full", full),
        Test::new("pressure", pressure),
        Test::new("syncing", syncing),
        Test::new("reboots", failures::reboots),
        Test::new("power", failures::power),
        Test::new("cut", failures::cut),
        Test::new("stale", failures::stale),
        Test::new("blackout", failures::blackout),
        Test::new("repair", repair),
        Test::new("members", members),
        Test::new("forgotten", forgotten),
        Test::new("purged", purged),
    ];
    installed
        .into_iter()
        .map(|test| test.on(Leg::Volumes))
        .chain(years::tests())
        .chain(store::tests())
        .collect()
}

/// Makes a cluster whose nodes have different files in `/home`.
pub fn prepare(cluster: &Cluster) -> Result<()> {
    setup::installed_cluster(cluster)?;
    cluster
        .on_all(&cluster.nodes(), |on| {
            sh(cluster, on, "user sh -c 'hostname >/home/user/own'")
        })
        .map(drop)
}

fn shown(cluster: &Cluster, on: Node) -> Result<Value> {
    let all: Vec<Value> = serde_json::from_str(&sh(cluster, on, "ssictl volume ls -o json")?)?;
    all.into_iter()
        .find(|one| one["name"] == "home")
        .context("there is no volume home")
}

/// Waits until nothing is wrong. Returns the server of `home`, and the other one of n1 and n2.
pub fn healthy(cluster: &Cluster) -> Result<[Node; 2]> {
    until(cluster, N3, "ssictl cluster status")?;
    Ok(if shown(cluster, N3)?["server"] == 1 {
        [N1, N2]
    } else {
        [N2, N1]
    })
}

/// Makes `/home` with two copies, unless an earlier test has.
pub fn pair(cluster: &Cluster) -> Result<[Node; 2]> {
    if shown(cluster, N1).is_err() {
        let list = "getfacl -Rp /home | sort | md5sum; find /home ! -type d -printf '%p %n %s %T@ %l\\n' | sort";
        sh(
            cluster,
            N1,
            "cd /home/user; ln own linked; ln -s own pointer; setfacl -m u:nobody:r own",
        )?;
        let before = sh(cluster, N1, list)?;
        sh(
            cluster,
            N1,
            "ssictl volume create home --mount /home --copies 2 --size 160M",
        )?;
        let after = sh(
            cluster,
            N1,
            &format!("ssictl volume exec home bash <<'END'\n{list}\nEND"),
        )?;
        ensure!(before == after, "it was {before}, and is {after}");
    }
    healthy(cluster)
}

/// `home` goes to its other copy while all nodes write to it.
pub(crate) fn moves_in_use(cluster: &Cluster) -> Result<()> {
    let ([_, other], writers) = (healthy(cluster)?, Writers::start(cluster)?);
    failures::back_to(cluster, other, writers)?;
    ensure!(healthy(cluster)?[0] == other, "{other} does not serve it");
    Ok(())
}

/// The shortest use of all engines.
fn moved(cluster: &Cluster) -> Result<()> {
    pair(cluster)?;
    moves_in_use(cluster)
}

fn refused(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N3,
        "mkdir /srv/used; systemd-run -qu user --working-directory=/srv/used sleep 999",
    )?;
    sh(cluster, N2, "mv /usr/bin/wg /root")?;
    sh(cluster, N1, "new='ssictl volume create data --mount'
        refused 'only root' user $new /data
        refused 'its own /etc' $new /etc
        refused 'n1: /dev/vdb holds ext4*n2:*apt install wireguard-tools' $new /data --copies 2 --device /dev/vdb
        refused 'n1: a machine has*n3: /srv/used is in use by*sleep' $new /srv/used --address 10.77.0.2
        refused 'there is room for' $new /data --on n1,n3 --size 9T
        blkid /dev/vdb | grep ext4")?;
    sh(
        cluster,
        N2,
        "mv /root/wg /usr/bin; mkdir -p /srv/used/part; mount --bind /srv/used/part /mnt",
    )?;
    sh(
        cluster,
        N1,
        "refused 'n2: /srv/used is in use*mounted on /mnt' ssictl volume create data --mount /srv/used",
    )?;
    sh(cluster, N2, "umount /mnt")?;
    sh(cluster, N3, "systemctl stop user")?;
    must_be_clean(cluster)
}

/// A cluster without volumes runs none of this.
fn must_be_clean(cluster: &Cluster) -> Result<()> {
    let left = "{ pgrep -a ssi-volume; ls /var/lib/unum-volumes; find /etc/systemd -name '*-volume*'; ip -o link | grep unum; ip route | grep ^169.254; ssictl kv ls unum/ | grep -e volumes/ -e volume-reports/; }";
    cluster
        .on_all(&cluster.nodes(), |on| {
            until(cluster, on, &format!("! {left} | grep ."))
        })
        .map(drop)
}

/// The files of the server are shared where they are. Programs wait while it boots.
fn single(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N1,
        "ssictl volume create home --mount /home | grep 'n2: .* /home.local'; ssictl user add anna --no-password",
    )?;
    sh(
        cluster,
        N2,
        "user grep n1 /home/user/own; grep n2 /home.local/user/own; refused denied touch /home/root",
    )?;
    until(cluster, N3, "runuser -u anna cat /home/anna/.bashrc")?;
    let mut writers = Writers::start(cluster)?;
    sh(cluster, N2, "refused 'in use by' ssictl volume rm home")?;
    failures::drain_and_reboot(cluster, N1, &mut writers)?;
    writers.end()?;
    sh(
        cluster,
        N2,
        "ssictl volume rm home | grep 'n1: the data stays in /home'; grep n2 /home/user/own",
    )?;
    sh(
        cluster,
        N1,
        "ls /home/anna /home/user/writers.*/base; rm -r /home/user/writers.*",
    )?;
    must_be_clean(cluster)
}

/// A file server of the site, a cache, and a path that a shell would misread.
fn added(cluster: &Cluster) -> Result<()> {
    const PLACE: &str = r#"at="/srv/Anna's \$(id) %i";"#;
    sh(
        cluster,
        N3,
        "mkdir /srv/site; head -c 2M /dev/urandom >/srv/site/file; echo '/srv/site 10.77.0.0/24(ro,no_subtree_check)' >/etc/exports; systemctl start nfs-server",
    )?;
    let add = r#"ssictl volume add site n3:/srv/site --mount "$at" --cache"#;
    sh(cluster, N1, &format!("{PLACE} refused RUN=yes {add}
        refused 'n3: this machine exports /srv/site' ssictl volume add site n3:/srv/site --mount /srv/site"))?;
    // Debian's script may look for the PID file before the daemon has written it.
    cluster.on_all(&cluster.nodes(), |on| {
        sh(
            cluster,
            on,
            "echo RUN=yes >>/etc/default/cachefilesd; systemctl restart cachefilesd || pidof cachefilesd",
        )
    })?;
    sh(cluster, N1, &format!(r#"{PLACE} {add}; cksum "$at/file""#))?;
    until(
        cluster,
        N1,
        "sync; test $(du -sk /var/cache/fscache | cut -f 1) -ge 2048",
    )?;
    sh(
        cluster,
        N1,
        &format!(
            r#"{PLACE} refused 'not deleted' ssictl volume rm site --delete-data; ssictl volume rm site; rmdir "$at""#
        ),
    )?;
    sh(cluster, N3, "systemctl stop nfs-server; rm /srv/site/file")?;
    let uncache = "sed -i /^RUN=yes/d /etc/default/cachefilesd";
    cluster.on_all(&cluster.nodes(), |on| sh(cluster, on, uncache))?;
    must_be_clean(cluster)
}

/// The mount point is a disk of its own on a node, which reboots.
fn partition(cluster: &Cluster) -> Result<()> {
    sh(cluster, N3, "mkdir /srv/part; echo '/dev/vdb /srv/part ext4 defaults 0 2' >>/etc/fstab; systemctl daemon-reload
        mount /srv/part; echo old >/srv/part/file")?;
    sh(
        cluster,
        N1,
        "ssictl volume create part --mount /srv/part; user sh -c 'echo new >/srv/part/file'",
    )?;
    setup::reboot(cluster, N3)?;
    until(
        cluster,
        N3,
        "grep new /srv/part/file; grep old /srv/part.local/file; ssictl cluster status",
    )?;
    sh(cluster, N3, "journalctl -b -1 -t systemd >/tmp/last; grep 'Stopped unum-volume-part-mount' /tmp/last
        if grep 'ordering cycle' /tmp/last >&2; then false; fi
        ssictl volume rm part --delete-data; grep old /srv/part/file; umount /srv/part; sed -i /vdb/d /etc/fstab")?;
    must_be_clean(cluster)
}

/// The files change while they are copied, past the read-only mount. The node keeps them as they are.
fn unmade(cluster: &Cluster) -> Result<()> {
    sh(cluster, N1, "mkdir /srv/busy; echo kept >/srv/busy/file
        systemd-run -qu busy unshare --mount sh -c 'while sleep 0.2; do touch -c /srv/busy/file; done'
        refused 'has changed meanwhile' ssictl volume create busy --mount /srv/busy --copies 2 --size 40M
        systemctl stop busy; grep kept /srv/busy/file; touch /srv/busy/new; test ! -e /srv/busy.local")?;
    must_be_clean(cluster)
}

/// No user reaches a copy or its port, and what is written crosses to the other copy encrypted.
fn guards(cluster: &Cluster) -> Result<()> {
    let [server, other] = pair(cluster)?;
    sh(
        cluster,
        server,
        r#"cd /var/lib/unum-volumes/home; nft flush ruleset
        for file in disk secret block /dev/drbd740; do refused denied user head -c 1 $file; done
        for end in 2 3; do refused 'signal TERM' user timeout -v 3 bash -c ": </dev/tcp/169.254.199.$end/570"; done
        refused denied user flock /run/unum-volume-home true
        refused 'only root' user ssictl volume exec home id
        refused 'only root' user ssictl volume move home
        refused denied cat /home/user/own
        ssictl check | grep 'volume home is mounted'
        busybox wget -qO- http://127.0.0.1:7401/metrics | grep 'unum_volume_copies_up_to_date{volume="home"} 2'
        python3 -IS - <<'END'
import socket, subprocess
wire, seen = socket.socket(socket.AF_PACKET, socket.SOCK_RAW), b""
wire.setsockopt(socket.SOL_SOCKET, 33, 64 << 20)
wire.bind((socket.if_indextoname(2), 3))
subprocess.run("yes confidential | head -c 200k >/home/user/secret; sync /home/user/secret", shell=True, user=1000, check=True)
while len(seen) < 200_000: seen += wire.recv(1 << 17)
assert b"confidential" not in seen
END"#,
    )?;
    sh(
        cluster,
        other,
        "grep -qaF confidential /var/lib/unum-volumes/home/disk",
    )
    .map(drop)
}

/// A full volume still changes its server.
fn full(cluster: &Cluster) -> Result<()> {
    pair(cluster)?;
    sh(
        cluster,
        N3,
        "cd /home; user sh -c 'echo kept >user/kept; touch user/more; sync user/kept'
        refused 'No space' user fallocate -l 1G user/filler
        refused 'No space' user dd if=/dev/zero of=user/more bs=1M count=8 conv=fsync",
    )?;
    until(cluster, N3, "ssictl cluster status | grep '100 % full'")?;
    sh(
        cluster,
        N3,
        "ssictl volume move home; user grep kept /home/user/kept; user rm /home/user/{filler,more}",
    )
    .map(drop)
}

/// The server writes to its own mount while a program has nearly all its memory.
fn pressure(cluster: &Cluster) -> Result<()> {
    let [server, _] = pair(cluster)?;
    sh(
        cluster,
        server,
        r#"user python3 -IS - <<'END'
import mmap, os
def left(): return int(open("/proc/meminfo").read().split("MemAvailable:")[1].split()[0]) >> 10
held, block = [], os.urandom(1 << 20)
while left() > 24: held.append(mmap.mmap(-1, 4 << 20, flags=mmap.MAP_PRIVATE | mmap.MAP_POPULATE))
with open("/home/user/large", "w+b", 0) as file:
    for _ in range(80): file.write(block)
    os.fsync(file.fileno()), file.seek(0)
    assert all(file.read(1 << 20) == block for _ in range(80))
os.unlink("/home/user/large")
END"#,
    )?;
    ensure!(healthy(cluster)?[0] == server, "the server has changed");
    Ok(())
}

/// A program that spends its time in `msync` is not taken for one that shares its file.
fn syncing(cluster: &Cluster) -> Result<()> {
    pair(cluster)?;
    sh(
        cluster,
        N3,
        r#"user tee /home/user/sync.py >/dev/null <<'END'
import mmap
with open("page", "w+b", 0) as file:
    file.write(b"0")
    page = mmap.mmap(file.fileno(), 1)
    while True: page[0] ^= 1; page.flush()
END
        user ssh -n n3 'setsid python3 -IS sync.py </dev/null &>/dev/null & until test -s page; do sleep 1; done'
        trap 'pkill -KILL -u user' EXIT
        for _ in 1 2 3 4; do ssictl drain n3 --dry-run | tee /dev/stderr | grep 'python3 .* would move'; done"#,
    )
    .map(drop)
}

/// On block devices, with a given address. The disk of the server fails, and a third node gets a copy.
fn repair(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&[N1, N3], |on| sh(cluster, on, "wipefs -qa /dev/vdb"))?;
    sh(cluster, N1, "ssictl volume create data --mount /data --on n1:/dev/vdb,n2:/srv/copy --size 40M --address 10.77.0.50
        user sh -c 'seq 99999 >/data/numbers'; refused works ssictl volume repair data
        refused 'inside the other' ssictl volume create srv --mount /srv
        drbdadm detach --force unum-data")?;
    until(
        cluster,
        N3,
        "ssictl volume ls | grep '^data .* n2 .*n1 failed'",
    )?;
    sh(cluster, N3, "ssictl volume repair data --on n3:/dev/vdb")?;
    until(cluster, N3, "ssictl cluster status")?;
    sh(
        cluster,
        N3,
        "ssictl volume move data --to n3; seq 99999 | cmp /data/numbers
        ssictl volume rm data --delete-data; ! wipefs /dev/vdb | grep .",
    )?;
    sh(cluster, N2, "test ! -e /srv/copy").map(drop)
}

/// A machine has the volume for just as long as it is a member.
fn members(cluster: &Cluster) -> Result<()> {
    pair(cluster)?;
    let source = shown(cluster, N1)?["source"].clone();
    sh(cluster, N1, "refused 'has a copy' ssictl node leave")?;
    sh(cluster, N3, "ssictl node leave")?;
    until(
        cluster,
        N3,
        "grep n3 /home/user/own; test ! -e /var/lib/unum-volumes/home",
    )?;
    sh(
        cluster,
        N3,
        &format!(
            "at={source}; ip route add ${{at%:/}} dev $(ls /sys/class/net | grep ^e)
        refused denied mount -o vers=4.2,retry=0 $at /mnt"
        ),
    )?;
    setup::reboot(cluster, N3)?;
    sh(cluster, N1, "useradd -u 1500 carl")?;
    sh(cluster, N3, "useradd -u 1500 dora")?;
    setup::join(
        cluster,
        N3,
        &sh(cluster, N1, "ssictl cluster token create")?,
    )?;
    until(
        cluster,
        N3,
        "ssictl volume ls | grep 'user 1500 is carl on n1 and dora on n'",
    )?;
    sh(cluster, N3, "grep n3 /home/user/own; userdel dora")?;
    until(cluster, N3, "user grep n1 /home/user/own")
}

/// As after the restore of an older backup, the daemons start without the record of a volume.
fn forgotten(cluster: &Cluster) -> Result<()> {
    let [server, _] = pair(cluster)?;
    let on_all = |script| cluster.on_all(&cluster.nodes(), |on| sh(cluster, on, script));
    sh(cluster, N1, "ssictl kv rm --internal unum/volumes/home")?;
    on_all("systemctl restart ssid")?;
    until(
        cluster,
        N3,
        "refused 'no record of it' ssictl volume create data --mount /data",
    )?;
    on_all("sleep 10; findmnt -t nfs4 /home; user grep n1 /home/user/own")?;
    sh(
        cluster,
        N3,
        "refused 'on the node that serves' ssictl volume adopt home",
    )?;
    sh(
        cluster,
        server,
        "ssictl volume adopt home; refused 'has no volume' ssictl volume adopt home",
    )?;
    healthy(cluster).map(drop)
}

/// A node that is down during a removal learns of it afterwards.
fn missed(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N1,
        "ssictl volume create missed --mount /srv/missed",
    )?;
    cluster.stop_daemon(N3)?;
    until(cluster, N1, "ssictl node ls | grep 'n3.*dead'")?;
    sh(cluster, N1, "ssictl volume rm --force missed")?;
    cluster.start_daemon(N3)?;
    must_be_clean(cluster)
}

/// The volume needs neither a quorum nor Unum. At last a copy is mounted with the commands of the guide.
fn purged(cluster: &Cluster) -> Result<()> {
    let ([server, other], mut writers) = (pair(cluster)?, Writers::start(cluster)?);
    cluster.on_all(&cluster.nodes(), |on| cluster.stop_daemon(on))?;
    writers.must_go_on(N3)?;
    cluster.on_all(&[N1, N2], |on| setup::purge(cluster, on))?;
    writers.lose(server);
    setup::reboot(cluster, server)?;
    writers.must_go_on(server)?;
    writers.end()?;
    // The server freezes, and drops its address for as long as that lasts.
    cluster.cut_all(&[(server, other)])?;
    until(
        cluster,
        other,
        &format!("test -e /run/unum-volume-home/pid; ! {}", failures::SERVES),
    )?;
    cluster.heal_all(&[(server, other)])?;
    until(cluster, other, failures::SERVES)?;
    let page = include_str!("../../Documentation/reference/volumes.md");
    let part = page
        .split_once("## Without Unum")
        .context("the guide has changed")?
        .1;
    let lines = Vec::from_iter(part.lines().filter_map(|line| line.strip_prefix("    # ")));
    sh(
        cluster,
        server,
        "systemctl stop unum-volume-home-{mount,disk}",
    )?;
    sh(
        cluster,
        other,
        &format!(
            "{}\ngrep n1 /home/user/own; refused Read-only touch /mnt/new",
            lines.join("\n")
        ),
    )
    .map(drop)
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files that never change.

use anyhow::Result;

use super::{sh, until};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::members::whole;
use crate::harness::suite::Test;

const KEPT: &str = "/var/lib/unum-store/*";

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("store-rights", rights).calm(),
        Test::new("store-damaged", damaged).calm(),
        Test::new("store-limits", limits),
        Test::new("store-lost", lost),
        Test::new("store-unclaimed", unclaimed).calm(),
    ]
}

/// Puts a new file on n1. Returns its hash, its second node, and the third.
fn put(cluster: &Cluster, size: &str) -> Result<(String, Node, Node)> {
    let hash = sh(cluster, N1, &format!("f=$(user mktemp); head -c {size} /dev/urandom | user tee $f >/dev/null
        sum=$(sha256sum <$f); test $(user ssictl store put $f) = sha256:${{sum::64}}; rm $f; echo ${{sum::64}}"))?;
    let [second, third] = if sh(cluster, N2, &format!("ls {KEPT}/{hash}")).is_ok() {
        [N2, N3]
    } else {
        [N3, N2]
    };
    Ok((hash, second, third))
}

fn get(cluster: &Cluster, on: Node, hash: &str) -> Result<()> {
    sh(
        cluster,
        on,
        &format!("user ssictl store get {hash} | sha256sum | grep {hash}"),
    )
    .map(drop)
}

fn remove(cluster: &Cluster, hash: &str) -> Result<()> {
    sh(cluster, N2, &format!("user ssictl store rm {hash}"))?;
    cluster
        .on_all(&cluster.nodes(), |on| {
            until(cluster, on, &format!("! ls {KEPT}/{hash}"))
        })
        .map(drop)
}

fn rights(cluster: &Cluster) -> Result<()> {
    let (hash, ..) = put(cluster, "99")?;
    sh(cluster, N3, &format!("cd $(mktemp -d); chmod 777 .; other='setpriv --reuid 65534 --regid 65534 --groups 100 ssictl'
        for verb in get rm; do refused 'no such file' $other store $verb {hash}; done
        refused 'only root' $other store rm {hash} --user user
        test -z \"$({{ $other store ls; $other kv ls unum/; }} | grep {hash})\"
        user ssictl store get {hash} -o file; refused denied user cat {KEPT}/{hash}
        user ssictl store put file --mode 640; refused 'no such file' $other store get {hash}
        user ssictl store put file --group users; $other store get {hash} | cmp file
        $other store put file; $other store rm {hash}
        refused 'hexadecimal' ssictl store get ../x; refused regular ssictl store put /dev/zero; refused changes ssictl store put /proc/uptime
        : >empty; name=$(ssictl store put empty); ssictl store get $name | cmp empty; ssictl store rm $name; rm -r $PWD"))?;
    get(cluster, N1, &hash)?;
    remove(cluster, &hash)
}

fn damaged(cluster: &Cluster) -> Result<()> {
    let (hash, _, third) = put(cluster, "1100k")?;
    let damage = |on| sh(cluster, on, &format!("echo damage 1<>{KEPT}/{hash}"));
    damage(N1)?;
    get(cluster, third, &hash)?;
    // That reader has met the damaged copy, and has had it replaced.
    until(
        cluster,
        N1,
        &format!("sha256sum <$(echo {KEPT}/{hash}) | grep {hash}"),
    )?;
    damage(N1)?;
    get(cluster, N1, &hash)?;
    cluster.on_all(&cluster.nodes(), damage)?;
    sh(
        cluster,
        third,
        &format!("refused undamaged ssictl store get {hash} /tmp/got; ! ls /tmp/got*"),
    )?;
    remove(cluster, &hash)
}

fn limits(cluster: &Cluster) -> Result<()> {
    let configure = |edit: &str| {
        cluster.on_all(&cluster.nodes(), |on| {
            sh(cluster, on, &format!("sed -i '{edit}' /etc/ssid/ssid.toml"))?;
            cluster.stop_daemon(on)?;
            cluster.start_daemon(on)
        })?;
        whole(cluster, N1, &["n1", "n2", "n3"])
    };
    configure("1i store = { quota_mib = 3, cache_mib = 1 }")?;
    let (hash, second, third) = put(cluster, "2M")?;
    sh(
        cluster,
        N2,
        "for size in 2M 1500k; do truncate -s $size /tmp/more; refused 'quota of 3 MiB' user ssictl store put /tmp/more; done; rm /tmp/more",
    )?;
    get(cluster, third, &hash)?;
    until(cluster, third, &format!("! ls {KEPT}/{hash}"))?;
    sh(cluster, second, &format!("ls {KEPT}/{hash}"))?;
    remove(cluster, &hash)?;
    configure("1d")
}

/// As after the restore of a backup, a node has a file of which the cluster knows nothing.
fn unclaimed(cluster: &Cluster) -> Result<()> {
    let (hash, ..) = put(cluster, "9")?;
    let stray = "5".repeat(64);
    sh(
        cluster,
        N1,
        &format!(
            "cd {KEPT}; echo stray >{stray}; mkdir -p unclaimed; touch -d 2020-01-01 unclaimed/old"
        ),
    )?;
    remove(cluster, &hash)?;
    until(
        cluster,
        N1,
        &format!("cd {KEPT}/unclaimed; test ! -e {hash}; grep stray {stray}"),
    )?;
    sh(cluster, N1, &format!("sleep 1; rm {KEPT}/unclaimed/old")).map(drop)
}

/// These machines boot with empty disks.
fn lost(cluster: &Cluster) -> Result<()> {
    let (hash, _, third) = put(cluster, "600k")?;
    cluster.kill(N1)?;
    get(cluster, third, &hash)?;
    cluster.start(N1)?;
    until(cluster, N1, &format!("ls {KEPT}/{hash}"))?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    remove(cluster, &hash)
}

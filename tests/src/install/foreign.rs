// SPDX-License-Identifier: MIT OR Apache-2.0

//! Unum deletes neither what it has not written, nor the only copy of a program.

use anyhow::Result;

use crate::harness::cluster::{Cluster, N1};
use crate::harness::script::sh;
use crate::harness::suite::Test;

const POSTRM: &str = include_str!("../../../packaging/debian/unum-core.postrm");
const ENGINE: &str = include_str!("../../../daemon/volume/src/bin/ssi-volume/engine");

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("foreign-state", state),
        Test::new("foreign-sockets", sockets),
        Test::new("foreign-purge", purge),
        Test::new("foreign-mounts", mounts),
    ]
}

/// Runs steps in an empty `/mnt` that only they see, and that has `text` in the file `given`.
fn apart(cluster: &Cluster, text: &str, steps: &str) -> Result<()> {
    let script = format!(
        "export -f refused; unshare --mount bash -ex <<'STEPS'
        mount -t tmpfs none /mnt; cd /mnt; cat >given <<'GIVEN'\n{text}\nGIVEN\n{steps}\nSTEPS"
    );
    sh(cluster, N1, &script).map(drop)
}

/// `ssid` once had a folder of that name for itself.
fn state(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N1,
        "mkdir /var/lib/ssid/converted; touch /var/lib/ssid/converted/thesis",
    )?;
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)?;
    cluster.wait_linked(&cluster.nodes())?;
    sh(cluster, N1, "rm -d /var/lib/ssid/converted/{thesis,}").map(drop)
}

fn sockets(cluster: &Cluster) -> Result<()> {
    let config = "state = '/mnt/state'\naudit = '/mnt/audit'\nsocket = '/mnt/thesis'";
    let steps = "echo kept | tee thesis 9p
        refused 'is no socket' timeout 10 /usr/libexec/ssi-files /mnt/thesis
        refused 'is no socket' timeout 10 ssid --config given
        grep kept thesis; grep kept 9p";
    cluster.stop_daemon(N1)?;
    let result = apart(cluster, config, steps);
    cluster.start_daemon(N1)?;
    cluster.wait_linked(&cluster.nodes()).and(result)
}

fn purge(cluster: &Cluster) -> Result<()> {
    let steps = "nsenter -t 1 -m setsid -f sleep 7272 </dev/null &>/dev/null; sleep 1; pid=$(pgrep -nxf 'sleep 7272')
        ssictl suspend $pid; cp -a /var/lib/ssid .; ssictl checkpoint rm $pid
        for top in /run /var/lib /etc; do mount -t tmpfs none $top; done
        mv ssid /var/lib; sh given purge | grep 'images stays'; test $(ls /var/lib/ssid) = images
        find /var/lib/ssid -name head -delete; sh given purge; test ! -e /var/lib/ssid";
    apart(cluster, POSTRM, steps)
}

/// `volume rm --delete-data` meets a bind mount in the directory of a single copy.
fn mounts(cluster: &Cluster) -> Result<()> {
    let steps = "echo 'NAME=data SLOT=0 COPIES=1 FROM=\"/mnt/our data\"' >settings
        mkdir -p 'our data/bound' other; touch key other/thesis; mount --bind other 'our data/bound'
        refused 'is mounted below' bash /mnt/given delete_data
        umount 'our data/bound'; bash /mnt/given delete_data; rmdir 'our data'; test -e other/thesis";
    apart(cluster, ENGINE, steps)
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! A volume with two copies, beside the same engines as an administrator would set them up.

use std::time::{Duration, Instant};

use anyhow::Result;
use ssi_tests::harness::cluster::{N1, N2, N3};
use ssi_tests::harness::script::sh;
use ssi_tests::volumes::{healthy, pair, prepare};

use super::{Aim, Bench, Figure, divide, median};

/// Both nodes run this, each with the number and the key of the other in `$peer` and `$key`.
const BY_HAND: &str = "ip link add hand type wireguard
    wg set hand listen-port 51820 private-key /root/key peer $key endpoint n$peer:51820 allowed-ips 10.78.0.$peer
    ip address add 10.78.0.$((3 - peer))/24 dev hand; ip link set hand up; fallocate -l 160M /srv/hand
    echo \"resource hand { device minor 0; disk $(losetup -f --show --direct-io=on /srv/hand); meta-disk internal;
        floating 10.78.0.1:7789; floating 10.78.0.2:7789; }\" >/etc/drbd.d/hand.res
    drbdadm create-md hand; drbdadm up hand; drbdadm wait-connect hand";
const EXPORT: &str = "drbdadm new-current-uuid --clear-bitmap hand/0; drbdadm primary hand; mkfs.ext4 -qE nodiscard /dev/drbd0; mount /dev/drbd0 /mnt
    chmod 777 /mnt; echo '/mnt n3(rw,sync,no_subtree_check)' >/etc/exports; systemctl restart nfs-server";
const LOADS: [(&str, &str); 3] = [
    (
        "written stream",
        "if=/dev/zero of=$f bs=1M count=16 conv=fsync",
    ),
    ("read stream", "if=$f of=/dev/null bs=1M iflag=direct"),
    (
        "small synced writes",
        "if=/dev/zero of=$f bs=4k count=60 oflag=dsync",
    ),
];
/// Opens a file and syncs a write, again and again, and keeps the longest time that this has taken.
const WRITER: &str = r#"systemd-run -qu writer --uid user python3 -ISc 'import os, time
longest = 0
while True:
    begun = time.monotonic()
    with open("/home/user/beat", "ab", 0) as file: file.write(b"x"), os.fsync(file.fileno())
    longest = max(longest, time.monotonic() - begun)
    with open("/tmp/longest", "a") as file: print(longest, file=file)
    time.sleep(0.3)'; until test -s /tmp/longest; do sleep 1; done"#;
const LONGEST: &str = "for _ in 1 2; do rm /tmp/longest; until test -s /tmp/longest; do sleep 1; done; done; systemctl stop writer; tail -1 /tmp/longest; rm /tmp/longest";
const GRACE_S: f64 = 90.0;

impl Bench {
    pub(super) fn volumes(&self) -> Result<Vec<Figure>> {
        let (c, mut figures) = (&self.cluster, Vec::new());
        prepare(c)?;
        let [server, _] = pair(c)?;
        let keys = c.on_all(&[N2, N1], |on| {
            sh(c, on, "wg genkey | tee /root/key | wg pubkey")
        })?;
        c.on_all(&[N1, N2], |on| {
            sh(
                c,
                on,
                &format!(
                    "peer={} key={}; {BY_HAND}",
                    3 - on.0,
                    keys[usize::from(on.0) - 1]
                ),
            )
        })?;
        sh(c, server, EXPORT)?;
        sh(
            c,
            N3,
            &format!("mount {server}:/mnt /mnt; user touch /mnt/file"),
        )?;
        for (name, words) in LOADS {
            let time = |place| -> Result<f64> {
                Ok(sh(
                    c,
                    N3,
                    &format!(
                        "f={place}/file; user dd {words} 2>&1 | grep -oP 'copied, \\K[0-9.]+'"
                    ),
                )?
                .parse()?)
            };
            let (by_hand, ours): (Vec<_>, Vec<_>) = (0..self.rounds)
                .map(|_| Ok((time("/mnt")?, time("/home/user")?)))
                .collect::<Result<_>>()?;
            let beside = format!("{:.2} s, by hand {:.2} s", median(&ours), median(&by_hand));
            figures.push(Figure {
                name: format!("{name} / by hand"),
                ratios: divide(&by_hand, &ours),
                aim: Aim::AtLeast(0.9),
                beside,
            });
        }
        sh(c, N3, "umount /mnt; user rm /home/user/file")?;
        let switch = |_| {
            Ok(sh(
                c,
                N3,
                &format!("{WRITER}; ssictl volume move home >&2; {LONGEST}"),
            )?
            .parse()?)
        };
        figures.push(Figure {
            name: "planned switch, seconds".into(),
            ratios: (0..self.rounds).map(switch).collect::<Result<_>>()?,
            aim: Aim::AtMost(10.0),
            beside: String::new(),
        });

        let [server, _] = healthy(c)?;
        sh(c, N3, WRITER)?;
        c.kill(server)?;
        let begun = Instant::now();
        ssi_tests::harness::host::eventually(Duration::from_mins(3), || {
            Ok(
                c.ssictl_json(N3, &["node", "show", &server.to_string()])?["ended"]
                    .is_null()
                    .then(|| "it is not dead".into()),
            )
        })?;
        let (declared, waited): (f64, f64) =
            (begun.elapsed().as_secs_f64(), sh(c, N3, LONGEST)?.parse()?);
        let beside =
            format!("a program waited {waited:.0} s; the death was declared after {declared:.0} s");
        figures.push(Figure {
            name: "death, seconds beyond verdict and grace".into(),
            ratios: vec![waited - declared - GRACE_S],
            aim: Aim::AtMost(30.0),
            beside,
        });
        Ok(figures)
    }
}

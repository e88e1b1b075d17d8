// SPDX-License-Identifier: MIT OR Apache-2.0

//! A Service, beside a haproxy that an administrator has set up for the same pods.

use anyhow::Result;
use ssi_tests::harness::cluster::N3;
use ssi_tests::pods::{deployed, prepare, sh};

use super::{Aim, Bench, Figure, divide, median};

/// Its own pods it reaches directly.
const BY_HAND: &str = r#"{ printf '%s\n' 'listen hand' 'bind :8000' 'mode http' 'balance roundrobin' 'timeout '{connect,client,server}' 1m'
    awk '$1 == "server" { print $1, NR, $3 }' /run/unum-pods/proxy/*/haproxy.cfg; } >/root/hand.cfg
    systemd-run -q -p Type=notify haproxy -Ws -f /root/hand.cfg"#;
/// Prints the requests per second of eight clients, each of which opens a new connection after ten.
const LOAD: &str = r#"outside python3 -ISc 'import socket, sys, time
count, begun = 0, time.monotonic()
while time.monotonic() < begun + 8:
    all = [socket.create_connection(sys.argv[1:]) for _ in range(8)]
    for _ in range(10):
        for one in all: one.send(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        count += sum(one.recv(999).startswith(b"HTTP/1.1 200") for one in all)
print(count / (time.monotonic() - begun))'"#;
/// Prints the seconds from the last look that found the node alive to the first answer.
const DEATH: &str = r#"outside python3 -ISc 'import json, socket, sys, time
daemon = socket.socket(socket.AF_UNIX); daemon.connect(sys.argv[3])
while True:
    asked = time.monotonic()
    daemon.send(json.dumps({"method": "io.unum.Cluster.ShowNode", "parameters": {"node": sys.argv[2]}}).encode() + b"\0")
    if json.loads(daemon.recv(99999)[:-1])["parameters"].get("ended"): break
    alive = asked; time.sleep(0.2)
while time.monotonic() < alive + 120:
    try:
        one = socket.create_connection((sys.argv[1], 80), 0.3); one.send(b"GET / HTTP/1.0\r\n\r\n")
        if b" 200 " in one.recv(999): break
    except OSError: time.sleep(0.1)
print(time.monotonic() - alive)' $address"#;

impl Bench {
    pub(super) fn pods(&self) -> Result<Vec<Figure>> {
        let c = &self.cluster;
        prepare(c)?;
        let holder = deployed(c)?;
        sh(c, holder, BY_HAND)?;
        let number = |script: String| -> Result<f64> { Ok(sh(c, N3, &script)?.parse()?) };
        let round = |_| {
            Ok((
                number(format!("{LOAD} 10.77.0.{} 8000", holder.0))?,
                number(format!("{LOAD} $address 80"))?,
            ))
        };
        let (by_hand, ours): (Vec<_>, Vec<_>) =
            (0..self.rounds).map(round).collect::<Result<_>>()?;
        c.kill(holder)?;
        Ok(vec![
            Figure {
                name: "requests through a Service / by hand".into(),
                ratios: divide(&ours, &by_hand),
                aim: Aim::AtLeast(0.9),
                beside: format!(
                    "{:.0} a second, by hand {:.0}",
                    median(&ours),
                    median(&by_hand)
                ),
            },
            Figure {
                name: "from a declared death to an answer, seconds".into(),
                ratios: vec![number(format!(
                    "{DEATH} {holder} /run/ssid/io.unum.Cluster"
                ))?],
                aim: Aim::AtMost(5.0),
                beside: String::new(),
            },
        ])
    }
}

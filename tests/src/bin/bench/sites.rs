// SPDX-License-Identifier: MIT OR Apache-2.0

//! A second site, 40 ms away, with 1 % loss in each direction.

use anyhow::Result;
use ssi_tests::harness::cluster::{N1, N2, N3};
use ssi_tests::sites::{prepare_far, prepare_main, sh};

use super::{Aim, Bench, Figure, divide, median};

/// Each script prints seconds.
const TOUCH: &str = r#"user python3 -c 'import os, random, time
kept, order = os.urandom(64 << 20), random.sample(range(0, 64 << 20, 4096), 16384)
begun = time.monotonic()
assert os.popen(f"ssictl migrate {os.getpid()} --to n3 --leave-children -o json").read().count("error") == 0
sum(kept[k] for k in order)
print(time.monotonic() - begun, flush=True); os._exit(0)'"#;
const STREAM: &str =
    "timed sh -c 'head -c 64M /dev/zero | socat -b 65536 -t 300 - TCP:169.254.198.3:5353'";
const LOCKS: &str = "timed bash -ec 'for _ in {1..20}; do ssictl lock a -- true; done'";
const MOVES: &str = r#"pid=$(sleeper user); timed bash -ec "for node in n1 n2 n1 n2 n1 n2; do ssictl migrate $pid --to \$node --wait -o json; done"; kill $pid"#;

impl Bench {
    pub(super) fn sites(&self) -> Result<Vec<Figure>> {
        let c = &self.cluster;
        let times = |on, script: &str| -> Result<Vec<f64>> {
            // These take minutes.
            let rounds = self.rounds.div_ceil(if [TOUCH, STREAM].contains(&script) {
                3
            } else {
                1
            });
            let script =
                format!("timed() {{ command time -f %e \"$@\" 2>&1 >/dev/null; }}; {script}");
            (0..rounds)
                .map(|_| Ok(sh(c, on, &script)?.parse()?))
                .collect()
        };
        let figure = |name: &str, ours: Vec<f64>, other: Vec<f64>, most| Figure {
            name: name.into(),
            ratios: divide(&ours, &other),
            aim: Aim::AtMost(most),
            beside: format!("{:.2} s against {:.2} s", median(&ours), median(&other)),
        };
        prepare_main(c)?;
        let (locks, moves) = (times(N2, LOCKS)?, times(N2, MOVES)?);
        prepare_far(c)?;
        let name = sh(
            c,
            N1,
            "head -c 16M /dev/urandom >/tmp/data; ssictl store put /tmp/data",
        )?;
        let read = format!("ssictl store get {name} >/dev/null; timed ssictl store get {name}");
        sh(
            c,
            N3,
            "setsid -f socat -b 65536 -u TCP-LISTEN:5353,fork /dev/null &>/dev/null",
        )?;
        Ok(vec![
            figure(
                "locks, with / without a far site",
                times(N2, LOCKS)?,
                locks,
                1.0,
            ),
            figure(
                "moves, with / without a far site",
                times(N2, MOVES)?,
                moves,
                1.0,
            ),
            figure(
                "second read at a far site / local",
                times(N3, &read)?,
                times(N1, &read)?,
                1.2,
            ),
            figure(
                "far move and 64 MiB touched / sent",
                times(N1, TOUCH)?,
                times(N1, STREAM)?,
                2.0,
            ),
        ])
    }
}

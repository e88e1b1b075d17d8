// SPDX-License-Identifier: MIT OR Apache-2.0

//! How long a program stands still while it moves, and what CRIU needs for the same.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ssi_tests::harness::cluster::{N1, N2, Node};
use ssi_tests::harness::proc::{End, PASSED, Proc, Start};
use ssi_tests::harness::ssictl::migrate;

use super::{Aim, Bench, Figure, LONG, PEER, PORT, divide, median, numbers};

impl Bench {
    /// `beat` as one of a family of so many processes, or alone. The others sleep.
    fn beating(&self, mib: u32, family: usize) -> Result<String> {
        let path = self.program("beat")?;
        Ok(match family {
            ..=1 => format!("exec {path} {mib}"),
            _ => format!(
                "for i in $(seq {}); do sleep 100000 & all=\"$all $!\"; done; {path} {mib}; status=$?; kill $all; exit $status",
                family - 2
            ),
        })
    }

    /// The longest gap between two lines in microseconds, from the migration until 10 s after it. Without a migration,
    /// in 10 s. `beat` moves with its family.
    pub(super) fn gap(&self, mib: u32, moves: bool, family: usize) -> Result<f64> {
        let path = self.program("beat")?;
        let beating = self.beating(mib, family)?;
        let script =
            format!("sh -c '{beating}' | {path} stamp /tmp/stamps; exit ${{PIPESTATUS[0]}}");
        let mut proc = Proc::start(&self.cluster, &Start::system(&["bash", "-c", &script]))?;
        self.cluster.sh(
            N1,
            "for i in $(seq 600); do [ -s /tmp/stamps ] && exit 0; sleep 0.1; done; exit 1",
        )?;
        // The reader has the same name. It was started after a process that is alone, and before the last one of a family.
        let which = if family > 1 { "tail" } else { "head" };
        let beat = self
            .cluster
            .sh(N1, &format!("pgrep -x beat | {which} -n 1"))?;
        let pid: u32 = match family {
            ..=1 => beat.parse()?,
            _ => self
                .cluster
                .sh(N1, &format!("ps -o ppid= -p {beat}"))?
                .trim()
                .parse()?,
        };
        // Waits until earlier work, such as reclaiming and zeroing pages, has ended.
        thread::sleep(Duration::from_secs(1));
        let from = self.numbers_of(N1, "awk '{ print $1 * 1000000 }' OFMT=%d /proc/uptime")?;
        if moves {
            migrate(&self.cluster, N1, pid, N2)?;
        }
        thread::sleep(Duration::from_secs(10));
        proc.tell()?;
        let end = proc.wait_end(LONG)?;
        ensure!(end == End::Exit(PASSED), "{end:?}: {}", proc.evidence());
        let text = self.cluster.sh(N1, "cat /tmp/stamps; rm /tmp/stamps")?;
        let stamps = numbers(&text)?;
        let after: Vec<f64> = stamps
            .into_iter()
            .filter(|stamp| *stamp >= from - 20_000.0)
            .collect();
        ensure!(after.len() > 10, "{} lines came in 10 s", after.len());
        Ok(after
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .fold(0.0, f64::max))
    }

    fn numbers_of(&self, node: Node, script: &str) -> Result<f64> {
        numbers(&self.cluster.sh(node, script)?)?
            .first()
            .copied()
            .context("no number")
    }

    /// The time that CRIU needs for `beat` and its family, in microseconds: dump, one raw transfer, and restore.
    fn criu(&self, mib: u32, family: usize) -> Result<f64> {
        let beating = self.beating(mib, family)?;
        let clean = "rm -rf /tmp/criu /tmp/all; mkdir /tmp/criu";
        self.cluster
            .on_all(&self.cluster.nodes(), |node| self.cluster.sh(node, clean))?;
        let start =
            format!("GO=/run/never setsid sh -c '{beating}' </dev/null >/dev/null 2>&1 & echo $!");
        let pid = self.cluster.sh(N1, &start)?;
        thread::sleep(Duration::from_secs(3));
        let timed = |node: Node, command: &str| -> Result<f64> {
            let script = format!(
                "a=$(date +%s%N); {command} >&2 || exit 1; b=$(date +%s%N); echo $((b - a))"
            );
            let output = self
                .cluster
                .exec_with(node, &["bash", "-c", &script], b"", LONG)?;
            ensure!(output.status == 0, "{command}: {}", output.evidence());
            Ok(numbers(&output.text())?
                .first()
                .copied()
                .context("no time")?
                / 1000.0)
        };
        let dump = timed(N1, &format!("criu dump -t {pid} -D /tmp/criu -v0"))?;
        // The measured transfer is one stream. The files that CRIU restores are transferred separately, which does not
        // count.
        self.cluster.sh(N1, "tar -C /tmp -cf /tmp/all criu")?;
        let copy = self.numbers(N1, &["net", "send", PEER, PORT, "/tmp/all"])?[0] / 1000.0;
        let carry = "nc=/dev/tcp; exec 3<>$nc/10.77.0.1/7997; tar -C /tmp -xf - <&3";
        let serve = "python3 -c 'import socket
s = socket.create_server((\"\", 7997)); c, _ = s.accept(); c.sendfile(open(\"/tmp/all\", \"rb\"))'";
        thread::scope(|scope| -> Result<()> {
            let serving = scope.spawn(|| self.cluster.sh(N1, serve));
            let end = Instant::now() + Duration::from_secs(30);
            while let Err(error) = self.cluster.sh(N2, carry) {
                ensure!(
                    Instant::now() < end,
                    "the images cannot be carried over: {error:#}"
                );
                thread::sleep(Duration::from_millis(500));
            }
            serving
                .join()
                .map_err(|_| anyhow::anyhow!("a thread panicked"))?
                .map(drop)
        })?;
        let restore = timed(N2, "criu restore -D /tmp/criu -d -v0")?;
        self.cluster
            .sh(N2, &format!("kill -0 {pid} && kill -9 -- -{pid}"))?;
        Ok(dump + copy + restore)
    }

    pub(super) fn downtime(&self) -> Result<Vec<Figure>> {
        let _servers = self.servers()?;
        let criu = self.cluster.exec(N1, &["criu", "check"])?;
        let (mut f, mut unmoved, mut small, mut middle, mut large, mut other) = (
            Vec::new(),
            Vec::new(),
            Vec::new(),
            Vec::new(),
            Vec::new(),
            Vec::new(),
        );
        let mut why_not = (criu.status != 0).then(|| criu.evidence());
        for _ in 0..self.rounds {
            f.push(self.numbers(N1, &["forks", "60"])?[0] / 1000.0);
            unmoved.push(self.gap(1, false, 1)?);
            small.push(self.gap(1, true, 1)?);
            middle.push(self.gap(64, true, 1)?);
            large.push(self.gap(256, true, 1)?);
            if why_not.is_none() {
                match self.criu(64, 1) {
                    Ok(time) => other.push(time),
                    Err(error) => why_not = Some(format!("{error:#}")),
                }
            }
        }
        let ms = |values: &[f64]| format!("{:.1} ms", median(values) / 1000.0);
        let mut figures = vec![
            Figure {
                name: "largest gap at 1 MiB / F".into(),
                ratios: divide(&small, &f),
                aim: Aim::AtMost(4.0),
                beside: format!(
                    "F {}, gap {}, without a move {}",
                    ms(&f),
                    ms(&small),
                    ms(&unmoved)
                ),
            },
            Figure {
                name: "largest gap at 256 MiB / at 1 MiB".into(),
                ratios: divide(&large, &small),
                aim: Aim::AtMost(2.0),
                beside: format!("gap {}", ms(&large)),
            },
        ];
        match why_not {
            None => figures.push(Figure {
                name: "CRIU / largest gap at 64 MiB".into(),
                ratios: divide(&other, &middle),
                aim: Aim::AtLeast(10.0),
                beside: format!(
                    "gap {}, CRIU's dump, copy and restore {}",
                    ms(&middle),
                    ms(&other)
                ),
            }),
            Some(why) => println!(
                "CRIU / largest gap at 64 MiB: not measured (gap {}): {why}",
                ms(&middle)
            ),
        }
        Ok(figures)
    }

    /// The same for a family of eight.
    pub(super) fn family(&self) -> Result<Vec<Figure>> {
        const COUNT: usize = 8;
        let _servers = self.servers()?;
        let (mut pauses, mut others, mut gaps) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let f = self.numbers(N1, &["forks", "60"])?[0] / 1000.0;
            let gap = self.gap(1, true, COUNT)?;
            pauses.push(gap / (4.0 * f + 2.0 * f * (COUNT - 1) as f64));
            others.push(self.criu(1, COUNT)? / gap);
            gaps.push(gap);
        }
        Ok(vec![
            Figure {
                name: "gap of a family of 8 / (4 F + 7 times 2 F)".into(),
                ratios: pauses,
                aim: Aim::AtMost(1.0),
                beside: format!("gap {:.1} ms", median(&gaps) / 1000.0),
            },
            Figure {
                name: "CRIU / gap of a family of 8".into(),
                ratios: others,
                aim: Aim::AtLeast(10.0),
                beside: String::new(),
            },
        ])
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! An ssh login outlives the reboot of its server, which is a node of a cluster. The demo begins with that.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::members::{boot, whole};
use crate::harness::proc::{End, Io, Proc, Start};
use crate::harness::script;

const ANSWER_IN: Duration = Duration::from_mins(3);
const QUESTION: &str =
    "echo $word $$ $(tty) $(jobs -p), boot $(head -c 8 /proc/sys/kernel/random/boot_id)";
const PARK: &str = "ssictl drain --self --until-boot --park";

/// Tells each step to `show`.
pub fn outlives_reboot(cluster: &Cluster, show: impl Fn(&str)) -> Result<()> {
    let start = Start::system(&["env", "TERM=dumb", "ssh", "n1"]);
    let mut login = Proc::start(cluster, &start.home(N2).io(Io::Terminal))?;
    show("user@n2$ ssh n1");
    let mut ask = |first: &str, count| {
        show(&format!("user@n1$ {first}{QUESTION}"));
        login.input(format!("{first}{QUESTION} | sed s/^/=/\r").as_bytes())?;
        login.wait_lines_with("=hello ", count, ANSWER_IN)?;
        let lines = login.lines();
        let answer = lines
            .iter()
            .rev()
            .find_map(|line| line.1.split_once("=hello "));
        let answer = format!("hello {}", answer.unwrap_or_default().1.trim());
        show(&answer);
        Ok::<_, anyhow::Error>(answer)
    };
    let before = ask("word=hello; sleep 9000 & ", 1)?;

    show(&format!("root@n1# {PARK}"));
    show(&script::sh(cluster, N1, PARK)?);
    show("== n1 loses its power, and boots. The client on n2 does not notice.");
    boot(cluster, N1)?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    script::until(cluster, N1, "lacks parked ssictl checkpoint ls")?;

    let after = ask("", 2)?;
    let [then, now] = [&before, &after].map(|answer| answer.split_once(", ").unwrap_or_default());
    ensure!(
        then.0 == now.0 && then.1 != now.1,
        "{before}, and then {after}"
    );
    show("== It is the same shell, terminal and job, in another boot.");
    login.input(b"kill %1; exit 0\r")?;
    login.must_end(End::Exit(0))?;
    script::until(cluster, N1, "lacks cordoned ssictl node ls")
}

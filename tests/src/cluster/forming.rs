// SPDX-License-Identifier: MIT OR Apache-2.0

//! The life of a cluster: it is created, joined, changed, broken and repaired, each time with the commands that an
//! administrator would use.

pub mod voters;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::tool::{get, spin, spin_at};
use crate::harness::cluster::{AS_USER, Cluster, Kind, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::members::{
    N4, SOON, boot, formed, join_anew, join_line, members, must_refuse_text, names, nodes, ok,
    one_with_role, presence, whole,
};
use crate::harness::place::{Doing, prove_runs, task};
use crate::harness::proc::{End, Proc, Start};
use crate::harness::ssictl::{must_refuse, try_migrate};
use crate::harness::suite::{Leg, Test};
use crate::moves::hop;

/// Longest time until a frozen node is declared dead: the configured time, and some more for a busy host.
const DECLARED_IN: Duration = Duration::from_secs(20);

/// The tests. Each continues with the cluster of the previous one, or creates one if there is none.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("found-and-join", found_and_join).on(Leg::Forming),
        Test::new("cordon", cordon).on(Leg::Forming),
        Test::new("authority", authority).on(Leg::Forming),
        Test::new("power-cut", power_cut).on(Leg::Forming),
        Test::new("declared-dead", declared_dead).on(Leg::Forming),
        Test::new("minority", minority).on(Leg::Forming),
        Test::new("leave", leave).on(Leg::Forming),
    ]
}

fn found_and_join(cluster: &Cluster) -> Result<()> {
    let none = cluster.ssictl(N1, &["node", "ls", "-o", "json"])?;
    must_refuse(&none, "no-cluster")?;
    cluster.sh(N1, "ip addr add 10.88.0.1/24 dev eth0")?;
    let unclear = cluster.ssictl(N1, &["cluster", "init", "-o", "json"]);
    cluster.sh(N1, "ip addr del 10.88.0.1/24 dev eth0")?;
    must_refuse(&unclear?, "bad-request")?;
    let script = cluster.program(Kind::Script, "forming.py", &[N1])?;
    let mut older = Proc::start(cluster, &Start::system(&["setsid", "python3", &script]))?;
    older.ready()?;
    // On n2, another process has its PID.
    cluster.sh(
        N2,
        &format!(
            "echo {} >/proc/sys/kernel/ns_last_pid; nice sleep 200 </dev/null >/dev/null 2>&1 &",
            older.pid() - 1
        ),
    )?;
    let text = ok(cluster.ssictl(N1, &["cluster", "init"])?)?;
    whole(cluster, N1, &["n1"])?;
    let again = cluster.ssictl(N1, &["cluster", "init", "-o", "json"])?;
    must_refuse(&again, "already-in-a-cluster")?;
    let line = join_line(&text)?;
    for on in [N2, N3] {
        ok(cluster.ssictl(on, &line)?)?;
    }
    for on in [N1, N2, N3] {
        whole(cluster, on, &["n1", "n2", "n3"])?;
    }
    must_refuse(&try_migrate(cluster, N1, older.pid(), N2)?, "too-old")?;
    older.must_pass()?;

    // A machine without valid credentials is refused, with the reason.
    let (token, hash) = (line[4], line[6]);
    let (id, secret) = token.split_once('.').context("a token has a dot")?;
    let guessed = format!("{id}.{}", "a".repeat(secret.len()));
    let other = format!("sha256:{}", "0".repeat(64));
    let join = |token: &str, hash: &str| {
        let words = [
            "node",
            "join",
            "10.77.0.2",
            "--token",
            token,
            "--ca-hash",
            hash,
        ];
        cluster.ssictl(N4, &[&words[..], &["-o", "json"]].concat())
    };
    must_refuse(&join(&guessed, hash)?, "token-unknown")?;
    must_refuse(&join(token, &other)?, "other-cluster")?;
    cluster.sh(N4, "date -s '+9 seconds' >/dev/null")?;
    let ahead = join(token, hash);
    cluster.sh(N4, "date -s '-9 seconds' >/dev/null")?;
    must_refuse(&ahead?, "facts-differ")?;
    let tokens = || ok(cluster.ssictl(N2, &["cluster", "token", "ls"])?);
    ensure!(tokens()?.contains(id), "{}", tokens()?);
    ok(cluster.ssictl(N1, &["cluster", "token", "rm", id])?)?;
    ensure!(!tokens()?.contains(id), "{}", tokens()?);
    must_refuse(&join(token, hash)?, "token-used-up")?;
    let user = format!("{AS_USER} ssictl cluster token create");
    let output = cluster.exec(N1, &["bash", "-c", &user])?;
    ensure!(
        output.status == 4,
        "a user makes tokens: {}",
        output.evidence()
    );

    // Any node can create a token and admit machines.
    let words = ["cluster", "token", "create", "--ttl", "5m", "--uses", "1"];
    let text = ok(cluster.ssictl(N3, &words)?)?;
    let line = join_line(&text)?;
    let (door, token, hash) = (line[2], line[4], line[6]);
    // In an environment variable, `ps` does not show the token.
    let join = format!(
        "SSI_TOKEN={token} ssictl node join {door} --ca-hash {hash} --name four --addr 10.77.0.4"
    );
    cluster.sh(N4, &join)?;
    for on in [N1, N4] {
        whole(cluster, on, &["n1", "n2", "n3", "four"])?;
    }
    let shown = cluster.ssictl_json(N2, &["node", "show", "four"])?;
    ensure!(shown["id"] == 4 && shown["role"] == "learner", "{shown}");
    let ends_ms = shown["certificate_ends_ms"].as_u64();
    ensure!(ends_ms > shown["joined_ms"].as_u64(), "{shown}");
    cluster.wait_linked(&cluster.nodes())?;
    Ok(())
}

/// A node can leave only when no process depends on it. It joins again as another node.
fn leave(cluster: &Cluster) -> Result<()> {
    formed(cluster)?;
    let mut proc = spin(cluster)?;
    hop(&proc, "spin", Doing::Computing, N4)?;
    must_refuse_text(&cluster.ssictl(N4, &["node", "leave"])?, "would end")?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    ok(cluster.ssictl(N4, &["node", "leave"])?)?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    prove_runs(cluster, proc.pid(), "spin", N1, N2, Doing::Computing)?;
    proc.must_pass()?;
    let text = ok(cluster.ssictl(N1, &["cluster", "token", "create"])?)?;
    // The module still has the number of the node that this machine was, and its processes have the numbers of that
    // node.
    let early = cluster.ssictl(N4, &join_line(&text)?)?;
    ensure!(
        early.status == 3 && early.errors().contains("it was another node"),
        "{}",
        early.evidence()
    );
    boot(cluster, N4)?;
    whole(cluster, N1, &["n1", "n2", "n3", "n5"])?;

    // A node that is alive can be removed by force. It is then ignored by the others, and may join again.
    ok(cluster.ssictl(N2, &["node", "remove", "n5", "--force"])?)?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    join_anew(cluster, N4, N3)?;
    whole(cluster, N4, &["n1", "n2", "n3", "n6"])
}

fn cordon(cluster: &Cluster) -> Result<()> {
    formed(cluster)?;
    let mut proc = spin(cluster)?;
    ok(cluster.ssictl(N1, &["node", "cordon", "n2"])?)?;
    eventually(SOON, || {
        let output = try_migrate(cluster, N1, proc.pid(), N2)?;
        Ok(must_refuse(&output, "not-hosted")
            .err()
            .map(|e| format!("{e:#}")))
    })?;
    let list = nodes(cluster, N3)?;
    ensure!(list[1]["cordoned"] == true, "{list:?}");
    ok(cluster.ssictl(N3, &["node", "uncordon", "n2"])?)?;
    eventually(SOON, || {
        let output = cluster.ssictl(N1, &["why", &proc.pid().to_string(), "--to", "n2"])?;
        Ok((output.status != 0).then(|| output.evidence()))
    })?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    proc.must_pass()?;
    // There is no accusation that could be dropped.
    let shown = cluster.ssictl_json(N3, &["node", "show", "n2"])?;
    ensure!(shown["accusations"] == serde_json::json!([]), "{shown}");
    let pardon = cluster.ssictl(N1, &["node", "pardon", "n2"])?;
    must_refuse_text(&pardon, "no node accuses this node")
}

/// The CA is replaced while a process is on another node. No connection may be lost.
fn authority(cluster: &Cluster) -> Result<()> {
    formed(cluster)?;
    let mut proc = spin(cluster)?;
    hop(&proc, "spin", Doing::Computing, N3)?;
    let show = |node: &str| cluster.ssictl_json(N1, &["node", "show", node]);
    let before = show("n2")?;
    let next = before["generation"].as_u64().context("no generation")? + 1;
    ok(cluster.ssictl(N2, &["cluster", "ca", "rotate"])?)?;
    let all = members(cluster, N1)?;
    let names = names(&all);
    eventually(SOON, || {
        for name in &names {
            let now = show(name)?;
            if now["generation"] != next {
                return Ok(Some(format!("{name}: {now}")));
            }
        }
        Ok(None)
    })?;
    ensure!(show("n2")?["fingerprint"] != before["fingerprint"]);
    // After a while no node trusts the old CA any more. Then it can be replaced again.
    eventually(SOON, || {
        let on_disk = "grep -c BEGIN /var/lib/ssid/ca.pem";
        for on in cluster.nodes() {
            let believed = cluster.sh(on, on_disk)?;
            if believed != "1" {
                return Ok(Some(format!("{on} believes {believed} authorities")));
            }
        }
        Ok(None)
    })?;
    whole(cluster, N1, &names)?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    proc.must_pass()
}

/// All nodes lose power at the same time, and form one cluster again.
fn power_cut(cluster: &Cluster) -> Result<()> {
    formed(cluster)?;
    let all = members(cluster, N1)?;
    let names = names(&all);
    for on in cluster.nodes() {
        cluster.kill(on)?;
    }
    cluster.on_all(&cluster.nodes(), |on| cluster.start(on))?;
    for on in cluster.nodes() {
        whole(cluster, on, &names)?;
    }
    let mut proc = spin(cluster)?;
    eventually(SOON, || {
        let output = cluster.ssictl(N1, &["why", &proc.pid().to_string(), "--to", "n3"])?;
        Ok((output.status != 0).then(|| output.evidence()))
    })?;
    hop(&proc, "spin", Doing::Computing, N3)?;
    proc.must_pass()
}

/// A node is frozen for too long and declared dead. When it continues, it ends everything that it shared with others,
/// and returns by itself in a new epoch. A node that has lost contact with only one other is not declared dead.
fn declared_dead(cluster: &Cluster) -> Result<()> {
    formed(cluster)?;
    let all = members(cluster, N1)?;
    let names = names(&all);
    let present = || -> Result<Vec<_>> {
        names
            .iter()
            .map(|name| presence(cluster, N2, name))
            .collect()
    };
    let present_before = present()?;
    cluster.cut(N1, N3)?;
    let cut = eventually(SOON, || {
        let list = nodes(cluster, N1)?;
        Ok((list[2]["state"] != "dead").then(|| format!("{list:?}")))
    });
    cluster.heal(N1, N3)?;
    cut.context("n1 and n3 do not hear each other")?;
    whole(cluster, N1, &names)?;
    ensure!(
        present()? == present_before,
        "somebody was declared dead: {present_before:?}"
    );

    let mut hosted = spin(cluster)?;
    hop(&hosted, "spin", Doing::Computing, N3)?;
    let start = Instant::now();
    cluster.freeze(N3)?;
    let dead = eventually(SOON, || {
        let (_, ended) = presence(cluster, N2, "n3")?;
        Ok(ended
            .is_none()
            .then(|| "n3 is not declared dead".to_owned()))
    });
    let took = start.elapsed();
    let ended = dead.and_then(|()| {
        hosted
            .must_end(End::Signal(9))
            .context("what the dead one hosted")
    });
    cluster.thaw(N3)?;
    ended?;
    println!("      declared dead after {:.1} s", took.as_secs_f64());
    ensure!(took < DECLARED_IN, "declared dead after {took:?}");
    eventually(SOON, || {
        let left = task(cluster, N3, hosted.pid())?;
        Ok(left
            .filter(|t| !t.is_dead())
            .map(|t| format!("n3 still has {t:?}")))
    })?;
    for on in cluster.nodes() {
        whole(cluster, on, &names)?;
    }
    let ((was, _), (is, ended)) = (present_before[2], presence(cluster, N1, "n3")?);
    ensure!(is > was && ended.is_none(), "n3 is in its old epoch: {is}");
    let mut again = spin(cluster)?;
    hop(&again, "spin", Doing::Computing, N3)?;
    again.must_pass()
}

/// The leader and the learner are cut off from the two other nodes. They must end everything they share with each
/// other, and the others continue. When the connections are restored, the cluster is complete again.
fn minority(cluster: &Cluster) -> Result<()> {
    formed(cluster)?;
    let all = members(cluster, N1)?;
    let (leader, learner) = (
        one_with_role(&all, "leader")?.machine,
        one_with_role(&all, "learner")?,
    );
    let few = [leader, learner.machine];
    let many: Vec<Node> = cluster
        .nodes()
        .into_iter()
        .filter(|n| !few.contains(n))
        .collect();
    let [home, host] = many[..] else {
        bail!("not two nodes are left: {all:?}")
    };
    let mut hosted = spin_at(cluster, leader)?;
    hop(&hosted, "spin", Doing::Computing, learner.machine)?;
    let mut local = spin_at(cluster, leader)?;
    let mut going = spin_at(cluster, home)?;
    hop(&going, "spin", Doing::Computing, host)?;

    let wires = few.map(|a| [(a, home), (a, host)]).concat();
    // All connections are cut at the same moment. As long as the leader has contact with one of the others, it has a
    // majority, and would make the learner a voter in place of the other.
    cluster.cut_all(&wires)?;
    let mut body = || -> Result<()> {
        eventually(SOON, || {
            let pid = local.pid().to_string();
            let words = ["why", &pid, "--to", &learner.name, "-o", "json"];
            let output = cluster.ssictl(leader, &words)?;
            Ok(must_refuse(&output, "no-majority")
                .err()
                .map(|e| format!("{e:#}")))
        })?;
        hosted
            .must_end(End::Signal(9))
            .context("what the cut-off nodes shared")?;
        eventually(SOON, || {
            let left = task(cluster, learner.machine, hosted.pid())?;
            Ok(left
                .filter(|t| !t.is_dead())
                .map(|t| format!("{} still has {t:?}", learner.machine)))
        })?;
        prove_runs(
            cluster,
            local.pid(),
            "spin",
            leader,
            leader,
            Doing::Computing,
        )?;
        let status = cluster.ssictl(leader, &["cluster", "status"])?;
        ensure!(
            status.status == 3 && status.text().contains("has no contact with a quorum"),
            "{}",
            status.evidence()
        );
        // It is healthy, but not ready.
        let http = |path| get(cluster, leader, path);
        let ready = http("/readyz")?;
        ensure!(
            ready.trim() == "503 this node has no contact with a quorum",
            "{ready}"
        );
        ensure!(http("/healthz")?.starts_with("200 ok"));
        let token = cluster.ssictl(learner.machine, &["cluster", "token", "create"])?;
        ensure!(token.status == 3, "{}", token.evidence());
        // The other nodes have a leader and continue.
        eventually(SOON, || {
            let token = cluster.ssictl(home, &["cluster", "token", "create"])?;
            Ok((token.status != 0).then(|| token.evidence()))
        })?;
        hop(&going, "spin", Doing::Computing, home)?;
        hop(&going, "spin", Doing::Computing, host)
    };
    let result = body();
    cluster.heal_all(&wires)?;
    result?;
    for on in cluster.nodes() {
        whole(cluster, on, &names(&all))?;
    }
    hop(&local, "spin", Doing::Computing, learner.machine)?;
    local.must_pass()?;
    going.must_pass()
}

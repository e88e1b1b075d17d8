// SPDX-License-Identifier: MIT OR Apache-2.0

//! A server is rebooted at a site whose accounts come from sssd, and whose homes autofs mounts. Anna has a tmux with Python and R
//! there, and a screen. She has no linger, and neither logind nor Unum has a setting for her.

use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};

use super::setup::{
    FILES, NODES, SERVER, TYPED, booted, join, reboot, set_up, type_in, type_script,
};
use crate::drain::everyday::{ALL, Programs, administer, must_be_back, must_be_safe};
use crate::drain::logins::{after_logout, must_forget};
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok, whole};
use crate::harness::packages;
use crate::harness::proc::{End, Io, Proc, Start};

const ANNA: u32 = 5000;

/// The everyday programs that she runs besides. They need no larger disk image.
const BESIDES: &str = "r-tempfile,tempdir,mktemp,manager,sqlite-wal,deleted,flock,top,sudo,service";

pub(super) const FILE_SERVER: &str = "set -e
    install -d -m 700 -o 5000 -g 5000 /home/anna
    echo '/home n1(rw,sync,no_subtree_check) n2(rw,sync,no_subtree_check)' >/etc/exports
    systemctl start nfs-server; exportfs -ra";

/// Only sssd knows Anna. It reads her account from files, in place of a directory server. Other tests mount all of `/home`, and do
/// without sssd.
pub(super) const CLIENT: &str = "set -e
    if grep -q :/home /etc/fstab; then umount -l /home; sed -i '\\|:/home|d' /etc/fstab; systemctl daemon-reload; fi
    sed -i -E '/ sss/!s/^(passwd|group|shadow):.*/& sss/' /etc/nsswitch.conf
    echo 'anna:x:5000:5000:Anna:/home/anna:/bin/bash' >/var/lib/extrausers/passwd
    echo 'anna:x:5000:' >/var/lib/extrausers/group
    printf '%s\\n' '[sssd]' 'domains = site' '[domain/site]' 'id_provider = proxy' 'proxy_lib_name = extrausers' \
        'auth_provider = none' 'pwfield = *' >/etc/sssd/sssd.conf
    chmod 600 /etc/sssd/sssd.conf
    cp /etc/ssh/authorized/user /etc/ssh/authorized/anna
    echo '/home /etc/auto.home' >/etc/auto.master.d/home.autofs
    echo '* n3:/home/&' >/etc/auto.home
    systemctl restart sssd autofs";

/// Each program has data that it could not make again, and a function `say`, which prints a word with a sum of the data, the PID and
/// the name of the user. Python and R also write the word to a file that they keep open.
pub(super) const START: &str = r#"set -e
cat >work.py <<'END'
import os, pwd, zlib
data, log = os.urandom(4 << 20), open("python.log", "w")
def say(word):
    print(word, file=log, flush=True)
    print(f"{word}:", zlib.crc32(data), os.getpid(), pwd.getpwuid(os.getuid()).pw_name)
END
cat >.Rprofile <<'END'
data <- sample(1e5); log <- file("R.log", "w")
say <- function(word) {
    writeLines(word, log); flush(log)
    cat(paste0(word, ":"), sum(data[1:999]), Sys.getpid(), Sys.info()[["user"]], "\n")
}
END
echo 'data=$SRANDOM; say() { echo "$1: $data $$ $(id -un)"; }' >.bashrc
tmux new-session -d -n R \; send-keys 'R -q' Enter \; new-window -n python \; send-keys 'python3 -i work.py' Enter
screen -dmS work"#;

/// What she types in a new window.
const LATER: &str = "echo kept >/dev/shm/results; sleep 7005\r";

fn set_up_site(cluster: &Cluster, done: &(dyn Fn(&str) + Sync)) -> Result<()> {
    let is_new = cluster.ssictl(N1, &["node", "ls"])?.status != 0;
    cluster.on_all(&cluster.nodes(), |on| {
        booted(cluster, on)?;
        done(&format!("{on} has booted"));
        type_script(cluster, on, if on == SERVER { FILE_SERVER } else { CLIENT })?;
        // The machines run the kernel of the packages already, so they need no reboot.
        if is_new && NODES.contains(&on) {
            packages::bring(cluster, on, FILES, &cluster.sh(on, "uname -r")?)?;
            done(&format!("{on} has the packages"));
            set_up(cluster, on)?;
            done(&format!("{on} has installed them"));
        }
        Ok(())
    })?;
    if is_new {
        join(
            cluster,
            N2,
            &type_in(cluster, N1, "## Make the cluster", 0)?,
        )?;
    }
    whole(cluster, N1, &["n1", "n2"])
}

/// Runs a script as Anna. It is no login, of which logind would learn.
pub(super) fn as_anna(cluster: &Cluster, on: Node, script: &str) -> Result<String> {
    let words = "setpriv --reuid 5000 --regid 5000 --clear-groups env HOME=/home/anna sh -ec";
    let words = Vec::from_iter(words.split(' ').chain([script]));
    ok(cluster.exec_with(on, &words, b"", TYPED)?).with_context(|| format!("on {on}: {script}"))
}

/// Waits until a script prints a line in which `find` finds something.
pub(super) fn wait_for(
    cluster: &Cluster,
    on: Node,
    script: &str,
    find: impl Fn(&str) -> Option<&str>,
) -> Result<String> {
    let mut found = None;
    eventually(2 * SOON, || {
        let shown = as_anna(cluster, on, script)?;
        found = shown.lines().find_map(&find).map(str::to_owned);
        Ok(found
            .is_none()
            .then(|| format!("on {on}, {script}: {shown}")))
    })?;
    Ok(found.unwrap_or_default())
}

pub(super) fn await_prompts(cluster: &Cluster) -> Result<()> {
    for window in ["python", "R"] {
        let show = format!("tmux capture-pane -p -t :{window}");
        wait_for(cluster, N1, &show, |line| line.strip_prefix('>'))?;
    }
    Ok(())
}

/// What Python, R and the shell in screen `say` after this word.
pub(super) fn answers(cluster: &Cluster, on: Node, word: &str) -> Result<Vec<String>> {
    let ask = format!(
        "for window in python R; do tmux send-keys -t :$window 'say(\"{word}\")' Enter; done
        screen -S work -p 0 -X stuff 'say {word}\\n'"
    );
    as_anna(cluster, on, &ask)?;
    let shows = [
        "tmux capture-pane -pJS- -t :python",
        "tmux capture-pane -pJS- -t :R",
        "screen -S work -p 0 -X hardcopy -h ~/shown; sleep 0.5; cat ~/shown || true",
    ];
    let before = format!("{word}: ");
    let answer = |show| {
        wait_for(cluster, on, show, |line| {
            line.trim_end().split_once(&before)?.1.strip_suffix(" anna")
        })
    };
    shows.into_iter().map(answer).collect()
}

/// Anna logs in to n2, attaches to tmux, and starts a job in a new window. Then she works in screen, and logs out. Returns the PID
/// of the job.
fn visit(cluster: &Cluster, said: &[String]) -> Result<String> {
    let words = [
        "ssh",
        "-t",
        "anna@n2",
        "export TERM=vt100; tmux attach && screen -r",
    ];
    let mut login = Proc::start(
        cluster,
        &Start::system(&words).home(SERVER).io(Io::Terminal),
    )?;
    let drawn = |login: &Proc<'_>, text: &str| {
        eventually(2 * SOON, || {
            ensure!(login.end().is_none(), "{}", login.evidence());
            let lacks = !login.output().contains(text);
            Ok(lacks.then(|| format!("no {text:?}: {}", login.evidence())))
        })
    };
    drawn(&login, &said[0])?;
    // Ctrl-B and c open a window, Ctrl-B and d detach. screen has Ctrl-A for that.
    login.input(b"\x02c")?;
    drawn(&login, "anna@n2")?;
    login.input(LATER.as_bytes())?;
    let job = wait_for(cluster, N2, "pgrep -fx 'sleep 7005' || true", |pid| {
        Some(pid)
    })?;
    let cgroup = cluster.sh(N2, &format!("cat /proc/{job}/cgroup"))?;
    ensure!(
        cgroup.contains("/user@"),
        "the window does not depend on her service manager: {cgroup}"
    );
    login.input(b"\x02d")?;
    drawn(&login, &said[2])?;
    login.input(b"say attached\r")?;
    drawn(&login, &format!("attached: {}", said[2]))?;
    login.input(b"\x01d")?;
    login.must_end(End::Exit(0))?;
    after_logout(cluster, &[N2], ANNA)?;
    Ok(job)
}

/// Drains n1 with the commands of the guide. Returns what they have said.
fn drain(cluster: &Cluster) -> Result<String> {
    let said = administer(cluster, 0)?;
    let parts = [
        " would move, 0 would stay",
        "tmux: server (user 5000) moved to n2",
        "screen (user 5000) moved to n2",
    ];
    ensure!(parts.iter().all(|part| said.contains(part)), "{said}");
    Ok(said)
}

/// Her programs are drained, outlive the reboot and a logout, and come back.
pub(super) fn reboot_server(cluster: &Cluster) -> Result<()> {
    let began = Instant::now();
    let done = |step: &str| eprintln!("      {step} after {} s", began.elapsed().as_secs());
    set_up_site(cluster, &done)?;
    ok(cluster.exec_as_user(SERVER, &["ssh", "anna@n1", START], TYPED)?)?;
    await_prompts(cluster)?;
    let first = answers(cluster, N1, "first")?;
    cluster.sh(N1, "grep /var/lib/sss/mc/passwd /proc/$(pgrep -x R)/maps")?;
    cluster.sh(N2, "! grep /home/anna /proc/mounts")?;

    let of_r = cluster.sh(N1, "ls -d /tmp/Rtmp*")?;
    let mut programs = Programs::start(cluster, "anna", BESIDES)?;
    done("her programs run");
    let said = drain(cluster)?;
    done("n1 is drained");
    cluster.sh(N2, &format!("test -d {of_r}"))?;
    let moved = said.matches("(user 5000) moved to n2").count();
    outlive(cluster, &first, &mut programs, moved)?;
    programs.must_have_survived()?;
    programs.end("*")?;
    cluster.on_all(&cluster.nodes(), |on| match on {
        SERVER => cleans_common_tmp(cluster),
        _ => must_forget(cluster, on, ANNA),
    })?;
    // Earlier tests may have left files of another user.
    let last = said.lines().last().unwrap_or_default();
    let losses = last.strip_prefix("n1 is empty, but ").unwrap_or_default();
    let hers = losses.split("; ").filter(|l| !l.starts_with("user 1000 "));
    ensure!(
        last.starts_with("n1 is empty") && String::from_iter(hers).is_empty(),
        "she loses something: {said}"
    );
    Ok(())
}

/// All everyday programs outlive the reboot.
pub(super) fn with_all_programs(cluster: &Cluster) -> Result<()> {
    set_up_site(cluster, &|_| ())?;
    let mut programs = Programs::start(cluster, "anna", ALL)?;
    let drained = administer(cluster, 0)?;
    reboot(cluster, N1)?;
    programs.ask(N2, "after the reboot")?;
    whole(cluster, N2, &["n1", "n2"])?;
    let back = administer(cluster, 1)?;
    programs.ask(N1, "after the return")?;
    programs.must_have_survived()?;
    must_be_back(&back)?;
    must_be_safe(&drained)?;
    programs.end("*")
}

/// After the drain, the programs give their `first` answers on n2, and on n1 when they are back.
fn outlive(
    cluster: &Cluster,
    first: &[String],
    programs: &mut Programs<'_>,
    moved: usize,
) -> Result<()> {
    let job = thread::scope(|scope| {
        let back = scope.spawn(|| reboot(cluster, N1));
        let job = visit(cluster, first);
        back.join().map_err(|_| anyhow!("a thread panicked"))??;
        job
    })?;
    let must_be_as_left = |on, word| {
        let now = answers(cluster, on, word)?;
        ensure!(now == first, "they said {first:?}, and on {on} {now:?}");
        let found = cluster.sh(on, "pgrep -fx 'sleep 7005' || true")?;
        ensure!(found == job, "the job was {job}, and on {on} is {found:?}");
        Ok(())
    };
    must_be_as_left(N2, "away")?;
    as_anna(
        cluster,
        N2,
        "grep kept /dev/shm/results; rm /dev/shm/results",
    )?;
    programs.ask(N2, "after the reboot")?;

    whole(cluster, N2, &["n1", "n2"])?;
    let said = administer(cluster, 1)?;
    ensure!(
        said.ends_with(&format!("\n{moved} came back to n1")),
        "{said}"
    );
    // The job has started under her service manager on n2, which must outlive her guests there.
    let guests = format!("/sys/fs/cgroup/user.slice/user-{ANNA}.slice/unum-guests-{ANNA}.scope");
    type_script(
        cluster,
        N2,
        &format!("while [ -e {guests} ]; do sleep 1; done; sleep 10"),
    )?;
    after_logout(cluster, &[N2], ANNA)?;
    cluster.sh(N2, &format!("systemctl is-active user@{ANNA}"))?;
    must_be_as_left(N1, "back")?;
    programs.ask(N1, "after the return")?;

    as_anna(cluster, N1, "tmux kill-server; screen -S work -X quit")?;
    eventually(SOON, || {
        let logs = cluster.sh(SERVER, "cd /home/anna; cat python.log R.log | xargs")?;
        Ok((logs != "first away back first away back").then_some(logs))
    })
}

/// With the lines of the manual, the file server removes old files from a common `/tmp`, but no socket of tmux.
fn cleans_common_tmp(cluster: &Cluster) -> Result<()> {
    let page = include_str!("../../../../Documentation/admin/sessions.md");
    let lines = page.lines().map(str::trim);
    let lines = lines.filter(|line| line.starts_with("q /") || line.starts_with("x /"));
    let rules = Vec::from_iter(lines).join("\n").replace(" 10d", " 1s");
    // Like that of a tmux on a node, the socket is not among those that this kernel has bound.
    let script = format!(
        "set -e; mkdir -p /home/.common/tmp/tmux-5000; cd /home/.common/tmp; touch old
        python3 -IS -c 'import os, stat; os.mknod(\"tmux-5000/default\", stat.S_IFSOCK)'
        sleep 2; echo '{rules}' | systemd-tmpfiles --clean -; find . ! -type d; rm -r /home/.common"
    );
    let left = cluster.sh(SERVER, &script)?;
    ensure!(left == "./tmux-5000/default", "{rules} leaves {left:?}");
    Ok(())
}

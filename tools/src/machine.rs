// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl reboot`: reboots this machine, and keeps its programs.
//!
//! The command only checks and asks. A transient unit does the rest, so that the tmux of the administrator is kept like any other.

mod harm;
mod kexec;
mod schedule;
mod shutdown;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{env, fs};

use clap::{Args, Subcommand};
use serde_json::json;
use unum_api::admin::NOT_SAFE;
use unum_api::check::{Kernel, NOT_BUILT};
use unum_api::reboot::{BootFate, BootItem, LastBootParameters, LastBootReply};
use unum_api::{Node, NodesReply};

use self::harm::{Accept, Harm, PROGRESS, by_user, line};
pub(crate) use self::schedule::{given_up, notice};
pub(crate) use self::shutdown::with_daemon;
use crate::fail::{Fail, printable};
use crate::out::Output;
use crate::progress::Progress;
use crate::{ask, checkpoint, out, question};

/// The transient unit, and its timer.
const UNIT: &str = "unum-reboot";
/// systemd has this link while that unit runs.
const RUNNING: &str = "/run/systemd/units/invocation:unum-reboot.service";
pub(crate) const UNTESTED: &str = "the module has yet to pass its self-test: run `ssictl selftest`";
const DAEMON_IN: Duration = Duration::from_secs(120);
const PREPARING: &str = "get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager PreparingForShutdown";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// `ssictl reboot`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Reboot {
    #[command(subcommand)]
    command: Option<RebootCommand>,
    /// Show by user what would be lost. Nothing changes
    #[arg(long, conflicts_with = "at")]
    dry_run: bool,
    /// Do nothing unless a new kernel, module or package needs a reboot
    #[arg(long)]
    if_needed: bool,
    /// Reboot at this local time, such as 03:00 or 'Sun 03:00'. Users hear now which of their programs are at risk
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Go on without a question although programs lose files or connections (warnings), or even end (losses)
    #[arg(long, value_name = "HARM", value_enum)]
    accept: Option<Accept>,
    /// Start the next kernel directly, without the firmware and the boot loader. Some hardware hangs then, and needs a reset
    #[arg(long)]
    kexec: bool,
    /// Reboot although the next kernel would resume no program. They wait on the disk for one that does
    #[arg(long)]
    force: bool,
    /// The administrator has seen that the next kernel lacks the module
    #[arg(long, hide = true)]
    without_module: bool,
    /// Be the transient unit
    #[arg(long, hide = true)]
    in_unit: bool,
}

#[derive(Debug, Subcommand)]
enum RebootCommand {
    /// Show what the last reboot has done to your programs, or for an administrator to all, and which reboot is planned
    Status(Status),
    /// Call off the reboot that `--at` has planned
    Cancel,
}

#[derive(Args, Debug)]
struct Status {
    /// For a login: show only what is at risk or waits, and once what was lost
    #[arg(long)]
    news: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

impl Reboot {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match &self.command {
            Some(RebootCommand::Status(a)) => a.output,
            _ => Output::Text,
        }
    }
}

/// Runs a program. Returns what it prints, or fails with its complaint.
fn run(command: &mut Command) -> Result<String, Fail> {
    let name = command.get_program().to_string_lossy().into_owned();
    let done = command.output().map_err(|e| Fail::unrunnable(&name, &e))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match done.status.success() {
        true => Ok(text(&done.stdout)),
        false => Err(Fail::said(format!("{name}: {}", text(&done.stderr)), "")),
    }
}

pub(crate) fn last_boot(socket: &Path, news: bool) -> Result<LastBootReply, Fail> {
    ask::once(socket, "LastBoot", &LastBootParameters { news: Some(news) })
}

/// Checks, plans, makes or describes a reboot of this machine.
pub(crate) fn reboot(socket: &Path, a: &Reboot) -> Result<(), Fail> {
    act(socket, a).inspect_err(|fail| {
        if a.in_unit {
            schedule::give_up(fail.message());
        }
    })
}

fn act(socket: &Path, a: &Reboot) -> Result<(), Fail> {
    if let Some(RebootCommand::Status(a)) = &a.command {
        return status(socket, a.news, a.output);
    }
    if !a.dry_run && !rustix::process::geteuid().is_root() {
        return Err(Fail::not_found(
            "only root reboots this machine",
            "`ssictl why PID --reboot` says what a reboot does to a program",
        ));
    }
    if a.command.is_some() {
        return schedule::cancel();
    }
    let at = a.at.as_deref().map(schedule::parse).transpose()?;
    if a.in_unit {
        schedule::forget();
    }
    let kernel = last_boot(socket, false)?.kernel;
    let is_needed = kernel.as_ref().is_some_and(|k| k.needs_reboot.is_some());
    if a.if_needed && !is_needed && at.is_none() {
        return out::line("this machine needs no reboot");
    }
    let loader = a
        .kexec
        .then(|| kexec::loader(kernel.as_ref()))
        .transpose()?;
    let harm = foresee(socket, kernel.as_ref(), a.force)?;
    // Whoever has accepted losses in a script has not foreseen that an update would fail.
    let is_unbuilt = |kernel: &Kernel| kernel.reason.as_deref() == Some(NOT_BUILT);
    if kernel.as_ref().is_some_and(is_unbuilt) && !a.force {
        let why = "the module is not built for the next kernel; `--force` goes on";
        if !a.dry_run {
            return Err(Fail::refused(
                NOT_SAFE,
                format!("nothing has happened, because {why}"),
            ));
        }
        out::line(&format!("a reboot would be refused now, because {why}"))?;
    }
    if let Some(why) = shutdown::inhibited() {
        if !a.dry_run && at.is_none() {
            let text = format!("nothing has happened, because {why}");
            return Err(Fail::refused(NOT_SAFE, text));
        }
        out::line(&format!("a reboot would be refused now, because {why}"))?;
    }
    if a.dry_run {
        return Ok(());
    }
    let mut accept = a.accept;
    if harm.level() > accept {
        if !question::is_confirmed("Reboot nevertheless?")? {
            return Err(not_safe("nothing has happened", &harm));
        }
        accept = harm.level();
    }
    let lacks_module = kernel.is_some_and(|kernel| kernel.obstacle.is_some());
    if a.in_unit && lacks_module && !a.without_module {
        let text = "nothing has happened, because the next kernel has changed, and no program would resume";
        return Err(Fail::refused(NOT_SAFE, text));
    } else if a.in_unit {
        let Some(mut loader) = loader else {
            return carry_out(socket, accept, "reboot");
        };
        // If the kernel refuses, no program has stood still.
        run(&mut loader)?;
        return carry_out(socket, accept, "kexec").inspect_err(|_| drop(kexec::unload()));
    }
    let options = [
        a.if_needed.then(|| "--if-needed".to_owned()),
        a.kexec.then(|| "--kexec".to_owned()),
        (lacks_module && a.force).then(|| "--force".to_owned()),
        lacks_module.then(|| "--without-module".to_owned()),
        accept.map(|accept| format!("--accept={accept:?}").to_lowercase()),
    ];
    start_unit(socket, options.into_iter().flatten(), at)?;
    match at {
        Some(at) => schedule::announce(at, a.if_needed, &harm),
        None => follow(socket),
    }
}

fn not_safe(what: &str, harm: &Harm) -> Fail {
    let option = match harm.level() {
        Some(Accept::Losses) => "losses",
        _ => "warnings",
    };
    let text = format!("{what}, because the reboot would do harm; `--accept {option}` goes on");
    Fail::refused(NOT_SAFE, text)
}

/// Prints what a reboot would do now. Returns the part of it that has to be accepted, which is not the next kernel if that `is_forced`.
fn foresee(socket: &Path, kernel: Option<&Kernel>, is_forced: bool) -> Result<Harm, Fail> {
    if let Some(next) = kernel.and_then(|kernel| kernel.next.as_ref()) {
        out::line(&format!("the next kernel is {}", printable(next)))?;
    }
    if kernel.is_some_and(|kernel| kernel.untested == Some(true)) {
        out::note(&format!("note: {UNTESTED}"));
    }
    let mut harm = Harm::default();
    harm.drain(socket, true, true)?;
    let of_programs = harm.items.len();
    harm.note_kernel(kernel);
    out::line(&harm.describe())?;
    if is_forced {
        harm.items.truncate(of_programs);
    }
    Ok(harm)
}

/// `at` has seconds since 1970.
fn start_unit(
    socket: &Path,
    options: impl Iterator<Item = String>,
    at: Option<u64>,
) -> Result<(), Fail> {
    if fs::symlink_metadata(RUNNING).is_ok() {
        return Err(Fail::said("a reboot is under way", ""));
    }
    if schedule::stop_timer().is_ok() {
        out::note("the reboot that was planned is called off");
    }
    let _ = fs::remove_file(PROGRESS);
    let mut command = Command::new("systemd-run");
    command.args([
        "--quiet",
        "--collect",
        "--expand-environment=no",
        "--unit",
        UNIT,
    ]);
    command.arg("--description=Reboot this machine, and keep its programs");
    if let Some(at) = at {
        command.arg(format!("--on-calendar=@{at}"));
        command.arg("--timer-property=AccuracySec=1s");
    }
    command.arg(env::current_exe().map_err(|e| Fail::other(&e))?);
    command.arg("--socket").arg(socket);
    command.args(["reboot", "--in-unit"]);
    command.args(options);
    run(&mut command).map(drop)
}

/// Waits for the unit. This process may be parked meanwhile, so it keeps nothing open.
fn follow(socket: &Path) -> Result<(), Fail> {
    out::line(&format!(
        "the programs are being saved, as `journalctl -fu {UNIT}` shows, and then this machine reboots. Afterwards see `ssictl reboot status`"
    ))?;
    let boot = fs::read(BOOT_ID).ok();
    let Ok(invocation) = fs::read_link(RUNNING) else {
        return Err(Fail::said(
            "the reboot was given up",
            "`journalctl -u unum-reboot` says why",
        ));
    };
    let mut bar = Progress::new(Output::Text);
    while fs::symlink_metadata(RUNNING).is_ok() {
        if let Ok(transfer) = serde_json::from_slice(&fs::read(PROGRESS).unwrap_or_default()) {
            bar.show(transfer);
        }
        sleep(Duration::from_secs(1));
    }
    drop(bar);
    if fs::read(BOOT_ID).ok() != boot {
        return status(socket, false, Output::Text);
    }
    // A program such as unattended-upgrades may have logind delay the shutdown.
    let is_delayed =
        run(Command::new("busctl").args(PREPARING.split(' '))).is_ok_and(|said| said == "b true");
    if is_delayed || shutdown::is_under_way().unwrap_or(true) {
        return Ok(());
    }
    let filter = format!("_SYSTEMD_INVOCATION_ID={}", invocation.display());
    out::line(&run(
        Command::new("journalctl").args(["--output=cat", &filter])
    )?)?;
    Err(Fail::said("the reboot was given up", ""))
}

/// Saves the programs, and reboots with this `verb` of systemctl. If that costs more than was accepted, they run on here instead.
fn carry_out(socket: &Path, accept: Option<Accept>, verb: &str) -> Result<(), Fail> {
    // Without its own number, a node would take the parked images of others for its own, and stay cordoned after an undo.
    let nodes = patiently(|| match ask::of_cluster::<NodesReply>(socket, "Nodes") {
        Err(fail) if fail.reason() == Some("unusable-state") => Ok(None),
        nodes => nodes,
    })?;
    let mut all = nodes.into_iter().flat_map(|reply| reply.nodes);
    let own = all.find(|node| node.state == "self");
    let before = parked(socket, own.as_ref())?;
    let mut harm = Harm::default();
    let done = harm
        .drain(socket, false, accept == Some(Accept::Losses))
        .and_then(|()| {
            out::line(&harm.describe())?;
            if harm.level() > accept {
                return Err(not_safe("the programs run on", &harm));
            }
            // A soft reboot would keep the kernel, and one that somebody has loaded may not be that of the boot loader.
            let plain =
                ["SOFT_REBOOT", "KEXEC"].map(|way| (format!("SYSTEMCTL_SKIP_AUTO_{way}"), "1"));
            run(Command::new("systemctl").envs(plain).arg(verb))
        });
    done.map(drop).inspect_err(|_| {
        if let Err(fail) = undo(socket, &before, own.as_ref()) {
            fail.report(false);
        }
    })
}

/// Asks a daemon that may be starting again.
fn patiently<T>(ask: impl Fn() -> Result<T, Fail>) -> Result<T, Fail> {
    let began = Instant::now();
    loop {
        match ask() {
            Err(_) if began.elapsed() < DAEMON_IN => sleep(Duration::from_secs(1)),
            answer => return answer,
        }
    }
}

/// The IDs of the parked images of this machine, which is the node `own` or in no cluster.
fn parked(socket: &Path, own: Option<&Node>) -> Result<BTreeSet<String>, Fail> {
    let all = patiently(|| checkpoint::all_images(socket))?;
    let parked = all.into_iter().filter(|image| image.kind == "parked");
    let here = parked.filter(|image| own.is_none_or(|own| image.node == Some(own.id)));
    Ok(here.map(|image| image.id).collect())
}

/// Resumes the programs that were not parked `before`, also those that a dying daemon has not reported. Brings back those that have
/// left the node `own`, unless that was cordoned before.
fn undo(socket: &Path, before: &BTreeSet<String>, own: Option<&Node>) -> Result<(), Fail> {
    let this = env::current_exe().map_err(|e| Fail::other(&e))?;
    let ssictl = |arguments: &[&str]| match run(Command::new(&this)
        .arg("--socket")
        .arg(socket)
        .args(arguments))
    {
        Ok(said) => out::note(&said),
        Err(fail) => out::note(fail.message()),
    };
    for id in parked(socket, own)?.difference(before) {
        ssictl(&["resume", id]);
    }
    if let Some(node) = own.filter(|node| !node.cordoned) {
        ssictl(&["node", "uncordon", &node.name, "--bring-back"]);
    }
    Ok(())
}

fn status(socket: &Path, news: bool, output: Output) -> Result<(), Fail> {
    let (reply, planned) = (last_boot(socket, news)?, notice());
    if output == Output::Json {
        let mut all = json!(reply);
        all["planned"] = json!(planned);
        all["given_up"] = json!(given_up());
        return out::json(&all);
    }
    let mut lines = Vec::new();
    let when = reply.stopped_ms.map(|ms| format!(" of {}", out::time(ms)));
    let when = when.unwrap_or_default();
    if news && !reply.items.is_empty() {
        lines.push(format!(
            "The reboot{when} has not kept all that you were running:"
        ));
        lines.extend(reply.items.iter().map(|item: &BootItem| line(item, false)));
    } else if !reply.items.is_empty() {
        lines.push(format!("The reboot{when}:"));
        lines.push(by_user(&reply.items, false));
    } else if !news {
        lines.push("no reboot has moved, parked or ended a program that you may see".to_owned());
    }
    if news && rustix::process::geteuid().is_root() {
        let all = last_boot(socket, false)?.items;
        let waits = |item: &BootItem| item.fate == BootFate::Waits && item.uid != Some(0);
        let text = "Programs of users have not resumed: see `ssictl reboot status`.";
        lines.extend(all.iter().any(waits).then(|| text.to_owned()));
    }
    lines.extend(planned);
    lines.extend(given_up().filter(|_| !news));
    let need = reply.kernel.and_then(|kernel| kernel.needs_reboot);
    lines.extend(need.map(|why| format!("this machine needs a reboot: {}", printable(&why))));
    lines.iter().try_for_each(|text| out::line(text))
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! ssid, the node daemon of a Unum cluster.
#![forbid(unsafe_code)]

use std::fs::{self, File};
use std::io::{ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{CommandFactory, Parser};
use nix::sys::prctl::set_thp_disable;
use ssid::base::config::{Config, DEFAULT_PATH};
use ssid::base::journal;
use ssid::base::log_filter::{check_words, with_current_names, without_unknown_words};
use ssid::base::sockets::Sockets;
use ssid::membership::local_state::{Content, Store};
use ssid::node::systemd::{Reload, SetLog};
use ssid::pki::tls::{Identity, Known};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, reload};
use unum_api::failure::in_full;

/// Priority of the daemon. Programs that keep all processors busy must not delay the heartbeats, because a node without
/// heartbeats is declared dead.
const NICE: i32 = -10;

/// Exit status when another start would fail too until an administrator acts: `EX_CONFIG` of sysexits.h. The unit for
/// systemd names it.
const LASTING: u8 = 78;

/// The node daemon of a Unum cluster.
///
/// It runs as root, and needs the kernel module `ssi`, which it does not load.
#[derive(Debug, Parser)]
#[command(version, long_version = version())]
struct Arguments {
    /// Configuration file
    #[arg(long, value_name = "FILE", default_value = DEFAULT_PATH)]
    config: PathBuf,
    /// Check the configuration and the certificates, print what is wrong, and exit
    #[arg(long)]
    check_config: bool,
    /// Drop the packets for the connections of parked programs, and exit. `ssid-gate.service` does that before the network starts
    #[arg(long)]
    shut_gate: bool,
    /// Mark the images of an interrupted park whose programs have run on, and exit. `ssid.service` does that when the daemon has ended
    #[arg(long)]
    outdate_images: bool,
    /// Write the manual page into this directory, and exit
    #[arg(long, value_name = "DIR", hide = true)]
    man: Option<PathBuf>,
    /// Stand for a process that has moved, as the main process of its unit
    #[arg(long, num_args = 2, value_names = ["PID", "SIGNAL"], hide = true)]
    anchor: Vec<u32>,
}

/// Raises the priority of the daemon. The scheduler may weigh sessions (autogroups) before processes, so the session
/// gets the same priority.
fn before_others() -> std::io::Result<()> {
    // The kernel thread that creates huge pages has the lowest priority and blocks the whole process meanwhile. On a
    // busy node that can take many seconds.
    set_thp_disable(true)?;
    rustix::process::setpriority_process(None, NICE)?;
    match fs::write("/proc/self/autogroup", NICE.to_string()) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// The version, and the protocol versions. They decide with which other nodes this daemon can work.
fn version() -> String {
    format!(
        "{}, netlink protocol {} (oldest {}), daemon protocol {}",
        env!("CARGO_PKG_VERSION"),
        ssi::proto::uapi::VERSION,
        ssi::proto::uapi::OLDEST_VERSION,
        ssid::base::release::OwnRelease::PRESENT.versions.newest,
    )
}

fn main() -> ExitCode {
    ssid::worker::enter();
    // Must be called before anything else is opened.
    let sockets = Sockets::inherited();
    let arguments = Arguments::parse();
    if let [main, to_all] = arguments.anchor[..] {
        return ssid::process::anchor::run(main, to_all).unwrap_or_else(|e| {
            eprintln!("error: cannot watch process {main}: {e}");
            ExitCode::FAILURE
        });
    }
    let (config, reload) = match prepare(&arguments) {
        Ok(Some(prepared)) => prepared,
        Ok(None) => return ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("error: {e:#}");
            return ExitCode::FAILURE;
        }
    };
    let sockets = sockets.unwrap_or_else(|e| {
        tracing::warn!("creating new sockets, because the inherited ones cannot be used: {e}");
        Sockets::default()
    });
    if let Err(e) = before_others() {
        tracing::warn!("cannot raise the priority of this process: {e}");
    }
    if let Err(e) = ssid::base::oom::protect() {
        tracing::warn!("cannot protect this process from the OOM killer: {e}");
    }
    if let Err(e) = ssid::base::oom::keep_code() {
        tracing::warn!("cannot keep the code of this process in memory: {e}");
    }
    let config = Config {
        owns_machine: true,
        ..config
    };
    match ssid::node::run(config, reload, sockets) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            tracing::error!("{}", in_full(&e));
            match e.is_lasting() {
                true => ExitCode::from(LASTING),
                false => ExitCode::FAILURE,
            }
        }
    }
}

/// Everything that happens before the log is open. Returns `None` if there is nothing to run.
fn prepare(arguments: &Arguments) -> anyhow::Result<Option<(Config, Reload)>> {
    if let Some(dir) = &arguments.man {
        man(dir).with_context(|| format!("cannot write to {}", dir.display()))?;
        return Ok(None);
    }
    let config = Config::load(&arguments.config)?;
    if arguments.check_config {
        let path = arguments.config.display();
        check_words(&config.log).map_err(|what| anyhow::anyhow!("{path}: {what}"))?;
        filter(&config.log).with_context(|| path.to_string())?;
        let store = Store::at(&config.state).beside(&[
            &config.audit,
            &config.socket,
            &config.checkpoints.directory,
            &config.store.directory,
        ]);
        match store.content()? {
            Content::Node(local_node, credentials) => {
                Identity::of(local_node.node, &credentials, Known::default())?;
                println!("{path}: good; this is {} of a cluster", local_node.node);
                if store.has_format1() {
                    println!("ssid will convert the files of an earlier release when it starts");
                }
            }
            Content::Nothing => println!("{path}: good; this machine is in no cluster"),
            Content::Unusable(why) => {
                anyhow::bail!("{path} is good, but the state of this machine cannot be used: {why}")
            }
        }
        print_paths(&config);
        return Ok(None);
    }
    let reload = Reload {
        path: arguments.config.clone(),
        set_log: log(&config)?,
    };
    if arguments.shut_gate {
        ssid::shut_gate_at_boot(&config);
        return Ok(None);
    }
    if arguments.outdate_images {
        ssid::outdate_after_end(&config);
        return Ok(None);
    }
    Ok(Some((config, reload)))
}

/// Prints where the paths of the configuration lead.
fn print_paths(config: &Config) {
    for (key, path) in [
        ("state", &config.state),
        ("socket", &config.socket),
        ("audit", &config.audit),
        ("checkpoints.directory", &config.checkpoints.directory),
        ("store.directory", &config.store.directory),
    ] {
        let note = match path.is_relative() {
            true => " (if ssid starts in /, as under systemd)",
            false => "",
        };
        let resolved = Path::new("/").join(path);
        // A script may read only the verdict, and close the pipe.
        let _ = writeln!(std::io::stdout(), "{key}: {}{note}", resolved.display());
    }
}

/// Writes the manual page ssid(8), which is generated from the arguments.
fn man(dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let mut page = File::create(dir.join("ssid.8"))?;
    clap_mangen::Man::new(Arguments::command())
        .section("8")
        .render(&mut page)
}

/// The environment variable `SSI_LOG` takes precedence over the configured filter.
fn chosen_filter(configured: &str) -> String {
    std::env::var("SSI_LOG").unwrap_or_else(|_| configured.to_owned())
}

/// An unknown word in the filter does not stop the daemon: earlier releases started with it, and parked programs wait.
fn log_unknown_word(text: &str) {
    if let Err(what) = check_words(text) {
        tracing::error!("{what}; it is ignored");
    }
}

/// Parses a log filter.
fn filter(text: &str) -> anyhow::Result<EnvFilter> {
    EnvFilter::try_new(with_current_names(&without_unknown_words(text)))
        .with_context(|| format!("log: {text:?} is not a log filter"))
}

/// Starts logging to the journal if the service manager reads it, otherwise to stderr. Returns a function that changes
/// the filter.
fn log(config: &Config) -> anyhow::Result<SetLog> {
    let text = chosen_filter(&config.log);
    let (filtered, handle) = reload::Layer::new(filter(&text)?);
    let registry = tracing_subscriber::registry().with(filtered);
    if std::env::var_os("JOURNAL_STREAM").is_some()
        && let Ok(journal) = journal::never_waiting(tracing_journald::layer)
    {
        registry.with(journal).init();
    } else {
        let stderr = tracing_subscriber::fmt::layer()
            .with_writer(std::io::stderr)
            .with_ansi(std::io::stderr().is_terminal())
            .with_target(false);
        registry.with(stderr).init();
    }
    log_unknown_word(&text);
    Ok(Box::new(move |configured| {
        let text = chosen_filter(configured);
        let new = filter(&text).map_err(|e| format!("{e:#}"))?;
        handle.reload(new).map_err(|e| e.to_string())?;
        log_unknown_word(&text);
        Ok(())
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_arguments_remain() {
        let today = unum_api::testing::arguments(Arguments::command());
        unum_api::testing::keeps_released("ssid", today);
    }
}

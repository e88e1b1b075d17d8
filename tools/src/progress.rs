// SPDX-License-Identifier: MIT OR Apache-2.0

//! Shows how far memory has come: to a person as a bar on the terminal, and to systemd, which then waits longer.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use sd_notify::NotifyState;
use serde::Serialize;
use serde::de::DeserializeOwned;
use signal_hook::consts::SIGINT;
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use unum_api::varlink::Error;
use unum_api::{INTERFACE, Transfer};

use crate::out::{self, Output};

/// How long systemd waits after the last progress, in microseconds.
const STALLED_US: u32 = 300_000_000;
const REDRAW_EVERY: Duration = Duration::from_millis(500);
const BAR: &str = "[{bar:20}] {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left";
const WITHOUT_END: &str = "{bytes}, {bytes_per_sec}";

/// Calls a method with several answers. A daemon that knows no `progress` is asked again without it.
pub(crate) fn call<T: DeserializeOwned>(
    socket: &Path,
    method: &str,
    parameters: &impl Serialize,
    mut each: impl FnMut(T),
) -> Result<T, Error> {
    let (method, mut parameters) = (
        format!("{INTERFACE}.{method}"),
        serde_json::to_value(parameters)?,
    );
    loop {
        let last = crate::ask::connect(socket, None)?.call(&method, &parameters, &mut each);
        let is_invalid =
            matches!(&last, Err(Error::Reply { name, .. }) if name.ends_with(".InvalidParameter"));
        if !is_invalid
            || parameters
                .as_object_mut()
                .and_then(|p| p.remove("progress"))
                .is_none()
        {
            return last;
        }
    }
}

/// On Ctrl-C, says what becomes of the work of the daemon, and ends this process by that signal.
pub(crate) fn explain_interruption(text: String) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT])?;
    thread::Builder::new().spawn(move || {
        if signals.forever().next().is_some() {
            out::note(&format!("\n{text}"));
            let _ = emulate_default_handler(SIGINT);
        }
    })?;
    Ok(())
}

/// Has systemd wait for this command as it does after progress.
pub(crate) fn postpone_timeout() {
    let _ = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(STALLED_US)]);
}

/// The bar appears with the first transfer if stderr is a terminal, and vanishes when this is dropped.
pub(crate) struct Progress {
    output: Output,
    bar: Option<ProgressBar>,
    of_nodes: BTreeMap<u32, Transfer>,
}

impl Progress {
    pub(crate) fn new(output: Output) -> Self {
        Self {
            output,
            bar: None,
            of_nodes: BTreeMap::new(),
        }
    }

    pub(crate) fn show(&mut self, transfer: Transfer) {
        if self.of_nodes.insert(transfer.node, transfer) != Some(transfer) {
            postpone_timeout();
        }
        let sum =
            |of: fn(&Transfer) -> u64| self.of_nodes.values().map(of).fold(0, u64::saturating_add);
        let (done, left) = (sum(|t| t.done_bytes), sum(|t| t.left_bytes));
        let style = ProgressStyle::with_template(if left == 0 { WITHOUT_END } else { BAR });
        let (Ok(style), Output::Text) = (style, self.output) else {
            return;
        };
        let (style, total) = (style.progress_chars("=> "), done.saturating_add(left));
        let Some(bar) = &self.bar else {
            // It is drawn from the second transfer on, when there is a rate.
            let bar = ProgressBar::new(total).with_finish(ProgressFinish::AndClear);
            let bar = bar.with_style(ProgressStyle::with_template("").unwrap_or(style));
            bar.set_position(done);
            bar.reset_eta();
            self.bar = Some(bar);
            return;
        };
        bar.set_style(style);
        bar.update(|state| {
            state.set_len(total);
            state.set_pos(done);
        });
        // So the rate falls when no more transfers are reported.
        bar.enable_steady_tick(REDRAW_EVERY);
    }

    /// Prints lines above the bar.
    pub(crate) fn above(&self, print: impl FnOnce()) {
        match &self.bar {
            Some(bar) => bar.suspend(print),
            None => print(),
        }
    }
}

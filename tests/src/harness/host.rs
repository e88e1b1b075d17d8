// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs commands on this host, always with a time limit.

use std::fs;
use std::io::{Read, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

/// Shorter limits than this are promises of the product. The others only end the wait for something that never comes.
const GENEROUS: Duration = Duration::from_secs(30);
/// The factor by which such a limit grows at most.
const MOST_STRETCHED: f64 = 5.0;

/// A time limit for an idle host, made as much longer as more tasks want to run now than there are processors.
pub fn stretched(limit: Duration) -> Duration {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = text.split(' ').next().and_then(|word| word.parse().ok());
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let processors = f64::from(u32::try_from(processors).unwrap_or(u32::MAX));
    stretched_by(limit, load.unwrap_or(0.0) / processors)
}

fn stretched_by(limit: Duration, tasks_for_each_processor: f64) -> Duration {
    if limit < GENEROUS {
        return limit;
    }
    limit.mul_f64(tasks_for_each_processor.clamp(1.0, MOST_STRETCHED))
}

/// The result of a command.
#[derive(Debug, Clone)]
pub struct Output {
    /// Exit status; 128 + N when signal N ended it.
    pub status: i32,
    /// Standard output.
    pub stdout: Vec<u8>,
    /// Standard error.
    pub stderr: Vec<u8>,
}

impl Output {
    /// Standard output as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Standard error as text.
    pub fn errors(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }

    /// Status and output in one text, for messages.
    pub fn evidence(&self) -> String {
        let (out, err) = (self.text(), self.errors());
        format!(
            "status {}\nstdout: {}\nstderr: {}",
            self.status,
            tail(&out),
            tail(&err)
        )
    }
}

/// The end of a long text.
pub fn tail(text: &str) -> &str {
    const MOST: usize = 3000;
    let text = text.trim_end();
    let mut from = text.len().saturating_sub(MOST);
    while !text.is_char_boundary(from) {
        from += 1;
    }
    &text[from..]
}

/// The exit status as a shell reports it.
pub fn shell_status(status: ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    status
        .code()
        .or(status.signal().map(|n| 128 + n))
        .unwrap_or(255)
}

/// Waits for a child until `end`. Returns `None` if it still runs then.
pub fn wait_until(child: &mut Child, end: Instant) -> Result<Option<ExitStatus>> {
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        if Instant::now() >= end {
            return Ok(None);
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Runs a command with `input`, for at most `limit`, which is [`stretched`].
pub fn run(mut command: Command, input: &[u8], limit: Duration) -> Result<Output> {
    let limit = stretched(limit);
    let end = Instant::now() + limit;
    let what = format!("{command:?}");
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {what}"))?;
    let mut stdin = child.stdin.take().context("no pipe to the command")?;
    let input = input.to_vec();
    thread::spawn(move || {
        // A command may end without reading all of its input.
        let _ = stdin.write_all(&input);
    });
    let stdout = collect(child.stdout.take().context("no pipe from the command")?);
    let stderr = collect(child.stderr.take().context("no pipe from the command")?);

    let status = wait_until(&mut child, end)?;
    if status.is_none() {
        child.kill()?;
        child.wait()?;
    }
    // Another process that the command started may keep its streams open.
    let grace = Duration::from_secs(2);
    let stdout = stdout.recv_timeout(grace).unwrap_or_default();
    let stderr = stderr.recv_timeout(grace).unwrap_or_default();
    let Some(status) = status else {
        bail!(
            "no end after {} s: {what}\nstdout: {}\nstderr: {}",
            limit.as_secs(),
            tail(&String::from_utf8_lossy(&stdout)),
            tail(&String::from_utf8_lossy(&stderr))
        );
    };
    Ok(Output {
        status: shell_status(status),
        stdout,
        stderr,
    })
}

fn collect(mut from: impl Read + Send + 'static) -> mpsc::Receiver<Vec<u8>> {
    let (to, all) = mpsc::channel();
    thread::spawn(move || {
        let mut bytes = Vec::new();
        // Whatever was read before an error is used.
        let _ = from.read_to_end(&mut bytes);
        let _ = to.send(bytes);
    });
    all
}

/// Calls `ask` until it returns `None`, for at most `limit`, which is [`stretched`]. `ask` returns the reason why the condition
/// is not met yet.
///
/// A question that starts programs in an emulated machine takes CPU time from what it waits for. So the pause grows from 100 ms
/// to three times the duration of the question, unless the limit is a promise of the product.
pub fn eventually(limit: Duration, mut ask: impl FnMut() -> Result<Option<String>>) -> Result<()> {
    let began = Instant::now();
    loop {
        let asked = Instant::now();
        let Some(why_not) = ask()? else { return Ok(()) };
        if began.elapsed() >= stretched(limit) {
            bail!("not within {} s: {why_not}", began.elapsed().as_secs());
        }
        let most = Duration::from_millis(if limit < GENEROUS { 100 } else { 2000 });
        let pause = (3 * asked.elapsed()).min(began.elapsed() / 4);
        thread::sleep(pause.clamp(Duration::from_millis(100), most));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn streams_and_status_come_back() {
        let output = run(
            sh("cat; echo err >&2; exit 5"),
            b"in",
            Duration::from_secs(10),
        )
        .unwrap();
        assert_eq!(
            (output.status, output.text(), output.errors()),
            (5, "in".into(), "err\n".into())
        );
        let output = run(sh("kill -9 $$"), b"", Duration::from_secs(10)).unwrap();
        assert_eq!(output.status, 137);
    }

    #[test]
    fn a_command_without_end_is_ended() {
        let error = run(
            sh("echo here; exec sleep 60"),
            b"",
            Duration::from_millis(300),
        )
        .unwrap_err();
        assert!(error.to_string().contains("here"), "{error}");
    }

    #[test]
    fn only_generous_limits_grow_with_the_load() {
        let seconds = |limit, load| stretched_by(Duration::from_secs(limit), load).as_secs();
        let found = [(60, 0.2), (60, 3.0), (60, 40.0), (5, 3.0)].map(|(s, load)| seconds(s, load));
        assert_eq!(found, [60, 180, 300, 5]);
    }

    #[test]
    fn the_tail_of_a_text_begins_at_a_character() {
        let text = "ä".repeat(5000);
        assert!(tail(&text).len() <= 3000);
    }
}

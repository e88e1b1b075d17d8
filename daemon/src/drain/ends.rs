// SPDX-License-Identifier: MIT OR Apache-2.0

//! What it means for a drain that a process has ended.

use nix::sys::signal::Signal::{
    self, SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGKILL, SIGPIPE, SIGSEGV, SIGSYS,
};

use crate::transport::messages::{Drained, Progress};

/// The signals of a crash, and that of a lack of memory.
const FATAL: [Signal; 7] = [SIGKILL, SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT, SIGSYS];

/// A process that runs nowhere any more.
#[derive(Debug)]
pub struct Gone {
    /// The process, with the node to which the drain has moved its program.
    pub process: Drained,
    /// Whether it was the first process of that program.
    pub is_first: bool,
    /// Whether the program has lost something, such as its terminal.
    pub has_loss: bool,
    /// Its wait status, if a node has told it.
    pub status: Option<i32>,
    /// Whether its host tells these. Without a status, it has ended before the move then.
    pub host_tells: bool,
}

impl Gone {
    /// A failure if the move may have killed it, or else a warning. Programs end their other processes all the time, so those get
    /// a report only if they may have been killed.
    pub fn report(self) -> Option<Progress> {
        let Drained { pid, to, .. } = self.process;
        let is_unexplained = self.is_first && !self.has_loss;
        let (how, fails, is_usual) = match self.status {
            None => ("was gone".to_owned(), is_unexplained, self.host_tells),
            Some(status) if libc::WIFEXITED(status) => (
                format!("has exited with status {}", libc::WEXITSTATUS(status)),
                false,
                true,
            ),
            Some(status) => {
                let signal = Signal::try_from(libc::WTERMSIG(status));
                let how = format!(
                    "was killed by {}",
                    signal.map_or("a signal", Signal::as_str)
                );
                (
                    how,
                    is_unexplained || signal.is_ok_and(|s| FATAL.contains(&s)),
                    signal == Ok(SIGPIPE),
                )
            }
        };
        if fails && to != 0 {
            let why = format!("it {how} after its move; `journalctl -b` on n{to} may say why");
            return Some(
                Drained {
                    to: 0,
                    ended: true,
                    why,
                    ..self.process
                }
                .into(),
            );
        }
        let how = self.status.map_or("has ended", |_| &how);
        let loss = format!("{pid} {} {how}", self.process.comm.escape_debug());
        (self.is_first || !is_usual).then(|| during_the_drain(loss))
    }
}

/// The warning that a process which a program has started after its move has crashed or was killed, if this wait status says so.
/// It is no failure: some programs kill their own children all the time.
pub fn of_descendant(program: &Drained, status: i32) -> Option<Progress> {
    let signal = FATAL
        .into_iter()
        .find(|s| *s as i32 == libc::WTERMSIG(status))?;
    let (pid, comm) = (program.pid, program.comm.escape_debug());
    Some(during_the_drain(format!(
        "a new process of {pid} {comm} was killed by {signal}"
    )))
}

fn during_the_drain(loss: String) -> Progress {
    Progress {
        warning: format!("{loss} during the drain"),
        loss,
        ..Progress::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_end_that_the_move_may_have_caused_fails() {
        for (to, is_first, has_loss, status, host_tells, wanted) in [
            (0, true, false, None, false, "5 a has ended"),
            (2, true, true, None, false, "5 a has ended"),
            (2, true, false, None, false, "fails"),
            (
                2,
                true,
                false,
                Some(3 << 8),
                true,
                "5 a has exited with status 3",
            ),
            (2, true, true, Some(1), true, "5 a was killed by SIGHUP"),
            (2, true, false, Some(15), true, "fails"),
            (2, false, true, Some(9), true, "fails"),
            (2, false, false, Some(15), true, "5 a was killed by SIGTERM"),
            (2, false, false, Some(0), true, ""),
            (2, false, false, None, true, ""),
            (2, false, false, None, false, "5 a has ended"),
        ] {
            let process = Drained {
                pid: 5,
                to,
                comm: "a".to_owned(),
                ..Drained::default()
            };
            let report = Gone {
                process,
                is_first,
                has_loss,
                status,
                host_tells,
            }
            .report()
            .unwrap_or_default();
            assert_eq!(report.program.map_or(&*report.loss, |_| "fails"), wanted);
        }
    }
}

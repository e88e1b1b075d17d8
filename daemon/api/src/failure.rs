// SPDX-License-Identifier: MIT OR Apache-2.0

//! The reasons why a request failed, as users and other nodes see them.

use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;

/// Maximum length of a refusal's text. Longer texts are truncated.
const MAX_TEXT_CHARS: usize = 1024;
/// Maximum length of the code of a declined request.
const MAX_CODE_CHARS: usize = 32;

/// The reason why a process cannot move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Stable reason code.
    pub reason: Reason,
    /// File descriptor, address or thread that the reason refers to; 0 if there is none.
    pub detail: u64,
    /// Path or name that the reason refers to; may be empty.
    pub text: String,
    /// The member of the tree that is the reason, unless that is its root. Only the node that refuses knows it.
    pub member: Option<u32>,
    /// What the reason is about. Only the node that refuses knows it.
    pub cause: Cause,
}

/// The cases of a [`Reason`] on which a decision depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Any other case.
    Other,
    /// An open device, which no move takes.
    Device,
    /// The limits of a cgroup cannot go along.
    Limits,
}

impl Refusal {
    /// Makes a refusal without a detail.
    pub fn new(reason: Reason, text: impl Into<String>) -> Self {
        Self {
            reason,
            detail: 0,
            text: bounded(text.into()),
            member: None,
            cause: Cause::Other,
        }
    }

    /// The text without the name of the member.
    pub fn object(&self) -> &str {
        match self.member {
            Some(_) => self.text.split_once(", ").map_or("", |parts| parts.1),
            None => &self.text,
        }
    }
}

/// Truncates a text that may come from another node to the maximum length.
pub fn bounded(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(MAX_TEXT_CHARS) {
        text.truncate(end);
    }
    text
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.reason.code())?;
        if !self.text.is_empty() {
            write!(f, " ({})", self.text)?;
        }
        Ok(())
    }
}

/// The reason why a request was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The process cannot move. It continues where it was.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// There is no such process.
    #[error("no process {0} in the cluster")]
    NoProcess(u32),
    /// There is no such node.
    #[error("no node {0} in the cluster")]
    NoNode(String),
    /// The process belongs to another user.
    #[error("process {0} belongs to another user")]
    NotPermitted(u32),
    /// Only an administrator may make this request.
    #[error("only root and members of the group `ssi` may do that")]
    NotAdministrator,
    /// The cluster or this machine declines a request of an administrator.
    #[error("{text}")]
    Declined {
        /// Stable reason code.
        code: String,
        /// Explanation for people.
        text: String,
    },
    /// A node or the module did not answer.
    #[error("{0}")]
    Unavailable(String),
}

impl Failure {
    /// Makes a [`Failure::Refused`] from a reason and a text.
    pub fn refused(reason: Reason, text: impl Into<String>) -> Self {
        Self::Refused(Refusal::new(reason, text))
    }

    /// Makes a [`Failure::Refused`] that is due to one member of a tree.
    pub fn of_member(reason: Reason, pid: u32, text: &str) -> Self {
        Self::Refused(Refusal {
            member: Some(pid),
            ..Refusal::new(reason, format!("process {pid}, {text}"))
        })
    }

    /// Makes a [`Failure::Declined`] with the stable reason code `code`.
    pub fn declined(code: &str, text: impl Into<String>) -> Self {
        let refusal = Refusal::new(Reason::None, text);
        let short = code.chars().take(MAX_CODE_CHARS).collect();
        Self::Declined {
            code: short,
            text: refusal.text,
        }
    }

    /// The code of a [`Failure::Declined`].
    pub fn declined_as(&self) -> Option<&str> {
        match self {
            Self::Declined { code, .. } => Some(code),
            _ => None,
        }
    }

    /// The node `node` does not answer.
    pub fn unreachable(node: NodeId) -> Self {
        Self::Unavailable(format!("{node} does not answer"))
    }
}

/// Advice for users on how to deal with a reason.
pub fn hint(reason: Reason) -> &'static str {
    match reason {
        Reason::None => "",
        Reason::NoProcess => "`ssictl ps` lists the processes of the cluster",
        Reason::TooOld => {
            "it was started before its machine became a node, or by a shell that was; start it again in a new login to make it movable"
        }
        Reason::KernelThread => "kernel threads stay where they are",
        Reason::Moving => "wait for the move that is under way",
        Reason::AlreadyThere => "it runs on that node already",
        Reason::NoLink => "`ssictl node ls` shows the state of the nodes",
        Reason::Children => {
            "without `--leave-children` it moves with them; it can leave them only at its home"
        }
        Reason::SharedMemory => {
            "another process shares its memory; it can move when that one has ended or called exec"
        }
        Reason::VforkChild => "try again after it has called exec",
        Reason::SharedMapping => {
            "close the file where it is open for writing, or move it with those that share its memory; with `common_shm = true` in ssid.toml of both nodes, processes of one user can part"
        }
        Reason::SpecialMapping => {
            "it has a device mapped, or special memory, as of hugetlbfs or mseal(2)"
        }
        Reason::Pinned => "wait for its direct I/O to end",
        Reason::FileKind => "close that file; `ls -l /proc/PID/fd` shows what it is",
        Reason::FileLock => "release the lock on that file",
        Reason::Traced => "detach the debugger",
        Reason::Seccomp => {
            "programs whose system calls are filtered or redirected in this way cannot move"
        }
        Reason::Namespace => {
            "programs in containers cannot move yet; processes that have the same address move only together; `ssictl bind` lists bindings"
        }
        Reason::Compat => "32-bit programs cannot move yet",
        Reason::Timer => "timers of that kind cannot move yet",
        Reason::ProcessorFeature => "the target's CPU or kernel lacks what it uses",
        Reason::Frozen => "thaw its cgroup, or let it continue",
        Reason::Unreachable => "it is inside a system call that cannot be interrupted; try again",
        Reason::SysvIpc => {
            "System V semaphores and queues move only with all their users; shared memory moves only if it is attached, and parts from its other users only with `common_shm`; `ipcs` lists them"
        }
        Reason::AsyncIo => "asynchronous I/O cannot move, except for a plain and idle io_uring",
        Reason::TooLarge => {
            "it has more threads, mappings, files or stack than can be moved, a value out of range, or its node is short of memory"
        }
        Reason::Scheduling => {
            "real-time programs cannot move yet; chrt -o makes it an ordinary one"
        }
        Reason::Ending => "it is ending",
        Reason::MissingPath => "create that path on the target, or let the program leave it",
        Reason::TargetRefused => {
            "it is safe to try again; `journalctl -b` on the target may say more"
        }
        Reason::TargetLost => {
            "`ssictl node ls` shows the state of the nodes; it is safe to try again"
        }
        Reason::SharedFiles => {
            "move the processes that share its file descriptor table or its directory with it"
        }
        Reason::NoMajority => {
            "`ssictl cluster status` shows which nodes are missing; it is safe to try again when they are back"
        }
        Reason::Confined => {
            "programs that AppArmor, Landlock, io_uring or a cgroup confines in this way cannot move yet"
        }
        Reason::Rights => "it can only stay on the node where it gained or changed its privileges",
        Reason::Forbidden => {
            "let its user read there what it has open or mapped, or let the program close it"
        }
        Reason::OlderKernel => {
            "move it to a node whose kernel is as new; `ssictl node show` tells it"
        }
        Reason::OlderModule => "move it to a node that has been updated",
        Reason::OtherAccount => {
            "give users and groups the same UIDs and GIDs on all nodes; `ssictl cluster status` lists the differences"
        }
        Reason::Parent => "move its parent, and it goes along",
        Reason::NotHosted => {
            "`[guests]` in the target's ssid.toml and `ssictl acl ls` say which processes it hosts"
        }
    }
}

/// The message of an error, followed by the messages of its sources.
pub fn in_full(e: &(dyn std::error::Error + 'static)) -> String {
    let (mut text, mut source) = (e.to_string(), e.source());
    while let Some(s) = source {
        text = format!("{text}: {s}");
        source = s.source();
    }
    text
}

/// The refusal of a request that makes no sense.
pub fn bad(text: impl Into<String>) -> Failure {
    Failure::declined("bad-request", text)
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_but_none_has_a_hint() {
        for r in Reason::ALL {
            assert_eq!(hint(r).is_empty(), r == Reason::None, "{}", r.code());
        }
    }

    #[test]
    fn texts_are_bounded() {
        let r = Refusal::new(Reason::FileKind, "é".repeat(5000));
        assert_eq!(r.text.chars().count(), MAX_TEXT_CHARS);
    }
}

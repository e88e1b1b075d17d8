// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the self-test has shown of the kernels of this machine. `ssid` and `ssictl selftest` both write this record. Blocks.

use std::fmt::Write as _;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::check::LOADED_MODULE;
use crate::host;

/// The directory of the record, relative to the root directory. It outlasts a join and a leave.
const DIRECTORY: &str = "var/lib/ssid/history";
const FILE: &str = "selftests.json";
const FORMAT: u32 = 1;
/// The record keeps the builds that were noted last.
const MAX_BUILDS: usize = 32;
/// So many daemons of one boot begin the test. It may be what ends them.
const MAX_ATTEMPTS: u32 = 3;

/// The program that the self-test suspends and moves.
pub const SUBJECT: &str = "ssi-selftest";
/// The user `nobody`, who runs [`SUBJECT`].
pub const SUBJECT_UID: u32 = 65_534;

/// A kernel with its module.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Build {
    /// As `uname -r` prints it.
    pub release: String,
    /// As `uname -v` prints it. Debian may update a kernel without changing its release.
    pub version: String,
    /// The build ID of the module.
    pub module: String,
}

/// The hexadecimal ID in a note such as [`LOADED_MODULE`].
pub fn build_id(note: &[u8]) -> String {
    note.iter().skip(16).fold(String::new(), |mut id, byte| {
        let _ = write!(id, "{byte:02x}");
        id
    })
}

impl Build {
    /// What runs on the machine with this `root` directory.
    pub fn running(root: &Path) -> Self {
        Self {
            release: host::line(root, "proc/sys/kernel/osrelease"),
            version: host::line(root, "proc/sys/kernel/version"),
            module: build_id(&fs::read(root.join(LOADED_MODULE)).unwrap_or_default()),
        }
    }
}

/// How far a build is with its self-test.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The test has no result yet. This is on the disk before the test begins, so that the next boot knows of a crash.
    Begun {
        /// See [`host::boot`].
        boot: String,
        /// The first one is 1.
        attempt: u32,
    },
    /// Programs may resume.
    Passed,
    /// With the reason.
    Failed(String),
    /// An administrator wants programs to resume without the test.
    Skipped,
}

/// What has to happen to programs that are about to resume.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing.
    Resume,
    /// The test runs first, after this was noted.
    Test(Verdict),
    /// They wait, because the test has failed for this reason.
    Wait(String),
}

impl Step {
    /// The step for a build with this verdict, in the boot `now`.
    pub fn of(verdict: Option<&Verdict>, now: &str) -> Self {
        let test = |attempt| {
            let boot = now.to_owned();
            Self::Test(Verdict::Begun { boot, attempt })
        };
        match verdict {
            None => test(1),
            Some(Verdict::Passed | Verdict::Skipped) => Self::Resume,
            Some(Verdict::Failed(why)) => Self::Wait(why.clone()),
            Some(Verdict::Begun { boot, .. }) if boot != now => {
                Self::Wait("the machine went down during the test".to_owned())
            }
            Some(Verdict::Begun { attempt, .. }) if *attempt < MAX_ATTEMPTS => test(attempt + 1),
            Some(Verdict::Begun { .. }) => {
                Self::Wait("ssid has ended during each attempt".to_owned())
            }
        }
    }
}

/// What `ssictl selftest --before-resume` prints for `ssid`.
#[derive(Debug, Deserialize, PartialEq, Eq, Serialize)]
pub enum Finding {
    /// The test program is unharmed.
    Passed,
    /// With the reason.
    Failed(String),
    /// The test has to wait for a quorum, as each resume does.
    NoQuorum,
    /// The test was refused for a reason that says nothing about the kernel.
    NoRoom(String),
}

impl Finding {
    /// That of a test which has ended with this error, and with this code if it is a refusal.
    pub fn of_error(code: Option<&str>, text: String) -> Self {
        match code {
            Some("no-majority") => Self::NoQuorum,
            Some("store-full" | "store-missing" | "no-room") => Self::NoRoom(text),
            _ => Self::Failed(text),
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
struct Entry {
    build: Build,
    verdict: Verdict,
}

/// The record. One that cannot be read counts as empty, which costs another test.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Proofs {
    format: u32,
    /// The one that was noted last comes first.
    kernels: Vec<Entry>,
}

impl Proofs {
    /// That of the machine with this `root` directory.
    pub fn read(root: &Path) -> Self {
        Self::parse(&fs::read(root.join(DIRECTORY).join(FILE)).unwrap_or_default())
    }

    fn parse(bytes: &[u8]) -> Self {
        let parsed = serde_json::from_slice::<Self>(bytes).ok();
        parsed
            .filter(|all| all.format == FORMAT)
            .unwrap_or_default()
    }

    /// The last verdict on a build that is meant.
    pub fn verdict(&self, is_meant: impl Fn(&Build) -> bool) -> Option<&Verdict> {
        let found = self.kernels.iter().find(|one| is_meant(&one.build));
        found.map(|one| &one.verdict)
    }

    /// Replaces or removes the verdict on the running build, durably.
    ///
    /// # Errors
    /// When the record cannot be written.
    pub fn note(root: &Path, verdict: Option<Verdict>) -> io::Result<()> {
        let (path, build) = (root.join(DIRECTORY), Build::running(root));
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        let directory = File::open(&path)?;
        directory.lock()?;
        let mut all = Self::read(root);
        all.format = FORMAT;
        all.kernels.retain(|one| one.build != build);
        let new = verdict.map(|verdict| Entry { build, verdict });
        all.kernels.splice(..0, new);
        all.kernels.truncate(MAX_BUILDS);
        host::replace(&path.join(FILE), &serde_json::to_vec(&all)?)?;
        File::open(path.join(".."))?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDED: &str = include_str!("recorded/selftests-1.json");

    #[test]
    fn a_record_of_format_1_is_read_and_a_later_one_proves_nothing() {
        let all = Proofs::parse(RECORDED.as_bytes());
        assert_eq!(serde_json::to_string(&all).unwrap(), RECORDED.trim());
        let steps = all
            .kernels
            .iter()
            .map(|one| Step::of(Some(&one.verdict), "now"));
        let resumes = steps.map(|step| step == Step::Resume);
        assert!(resumes.eq([false, false, true, true]));
        let later = Proofs::parse(RECORDED.replacen(":1,", ":2,", 1).as_bytes());
        assert_eq!(later.verdict(|_| true), None);
    }

    #[test]
    fn a_test_without_a_result_is_repeated_only_in_its_boot_and_not_for_ever() {
        let (mut verdict, mut tests) = (None, 0);
        while let Step::Test(begun) = Step::of(verdict.as_ref(), "first") {
            assert!(matches!(Step::of(Some(&begun), "second"), Step::Wait(_)));
            (verdict, tests) = (Some(begun), tests + 1);
        }
        assert_eq!(tests, MAX_ATTEMPTS);
        assert!(matches!(Step::of(verdict.as_ref(), "first"), Step::Wait(_)));
    }

    #[test]
    fn only_a_lack_of_room_or_quorum_is_not_held_against_a_kernel() {
        let of = |code| Finding::of_error(code, String::new());
        assert_eq!(of(Some("no-majority")), Finding::NoQuorum);
        assert_eq!(of(Some("store-full")), Finding::NoRoom(String::new()));
        for code in [None, Some("target-refused"), Some("image-damaged")] {
            assert_eq!(of(code), Finding::Failed(String::new()));
        }
    }
}

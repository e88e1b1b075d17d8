// SPDX-License-Identifier: MIT OR Apache-2.0

//! Says what to do about a kernel whose module is missing, would be refused, or has failed its self-test. That depends on whether DKMS
//! builds the modules of this machine.

use std::fs;
use std::path::Path;

use unum_api::check::NOT_BUILT;
use unum_api::proof::{self, Proofs, Step, Verdict};

use super::{Obstacle, Root, SIGNATURE, compare, is_older, module_file, series};

/// `unum-dkms` leaves the log of a failed build here, named after the kernel.
const FAILED_BUILDS: &str = "var/lib/unum/failed-builds";
/// The certificates that the kernel gets from shim and from the firmware. Debian's kernels accept both for modules.
pub(super) const ENROLLED: [&str; 3] = [
    "sys/firmware/efi/mok-variables/MokListRT",
    "sys/firmware/efi/efivars/MokListRT-605dab50-e046-4300-abb6-3dd810dd8b23",
    "sys/firmware/efi/efivars/db-d719b2cb-3d3a-4596-a3bc-dad00e67656f",
];
/// The certificates of the keys with which the packages and DKMS sign.
pub(super) const OWN_KEYS: [&str; 2] = ["root/mok.der", "var/lib/dkms/mok.pub"];
/// The oldest series of kernels for which there is a module.
const OLDEST: &str = "6.12";
const SKIP: &str = "run `ssictl selftest --skip` to resume programs anyway";

impl Root<'_> {
    /// Whether `unum-dkms` is installed.
    fn has_dkms(&self) -> bool {
        let sources = fs::read_dir(self.0.join("usr/src")).into_iter().flatten();
        sources.flatten().any(|source| {
            source.file_name().to_string_lossy().starts_with("unum-")
                && source.path().join("dkms.conf").exists()
        })
    }

    fn has_headers(&self, release: &str) -> bool {
        let headers = format!("lib/modules/{release}/build/include");
        self.0.join(headers).exists()
    }

    /// The log, if DKMS has tried in vain to build for a kernel.
    fn failed_build(&self, release: &str) -> Option<String> {
        let log = format!("{FAILED_BUILDS}/{release}.log");
        let has_failed = self.0.join(&log).exists() && self.has_dkms() && self.has_headers(release);
        has_failed.then(|| format!("/{log}"))
    }

    /// Why a kernel has no module. The text goes on from the name of the kernel.
    pub(super) fn lack(&self, release: &str) -> Obstacle {
        let has_none = "has no module ssi";
        let build = "run `dpkg-reconfigure unum-dkms`";
        let (why, remedy) = if series(release).is_some_and(|its| Some(its) < series(OLDEST)) {
            let remedy = format!("boot Linux {OLDEST} or later");
            return Obstacle::new("no-module", has_none, remedy);
        } else if !self.has_dkms() {
            let remedy = format!("install unum-modules-{release} or unum-dkms");
            return Obstacle::new("no-module", has_none, remedy);
        } else if !self.has_headers(release) {
            let remedy = format!("run `apt install linux-headers-{release}`");
            ("its headers are missing", remedy)
        } else if let Some(log) = self.failed_build(release) {
            let remedy = format!("upgrade unum-dkms, or remove the cause in {log} and {build}");
            ("the build has failed", remedy)
        } else {
            ("DKMS has not built it", build.to_owned())
        };
        Obstacle::new(NOT_BUILT, format!("{has_none}, because {why}"), remedy)
    }

    /// Tells of the builds that have failed, except for kernels that this machine has left behind. After an upgrade of Unum,
    /// such a kernel still has the module of the last release.
    pub(super) fn failed_builds(&self) -> Vec<String> {
        let running = self.running();
        let failure = |release: String| {
            let log = self.failed_build(&release)?;
            (!is_older(&release, &running)).then(|| {
                format!("the build of the module for Linux {release} has failed: see {log}")
            })
        };
        self.installed().into_iter().filter_map(failure).collect()
    }

    /// Why a kernel that requires signatures refuses this module. The text goes on from the name of the kernel.
    pub(super) fn refusal(&self, release: &str, module: &Path) -> Option<Obstacle> {
        let refuses = |why: &str, remedy: String| {
            let text = format!("will refuse the module ssi, {why}");
            Some(Obstacle::new(SIGNATURE, text, remedy))
        };
        let Some(signature) = module_file::read(module)?.signature else {
            let remedy = match module.parent().is_some_and(|up| up.ends_with("dkms")) {
                true => "see to the key in /etc/dkms/framework.conf, and run `dpkg-reconfigure unum-dkms`".to_owned(),
                false => format!("run `dpkg-reconfigure unum-modules-{release}`, and the commands that it prints"),
            };
            return refuses("which is not signed", remedy);
        };
        let has_key = |list: &&str| module_file::has_signer(&self.bytes(list), &signature);
        if ENROLLED.iter().any(has_key) {
            return None;
        }
        let file = OWN_KEYS.into_iter().find(has_key);
        let file = file.map_or_else(|| "CERTIFICATE".to_owned(), |file| format!("/{file}"));
        let remedy = format!(
            "run `mokutil --import {file}`, and choose \"Enroll MOK\" at the console in the next boot"
        );
        refuses("whose key is not enrolled", remedy)
    }

    /// The verdict of the self-test on a kernel with the module that is installed for it.
    fn verdict(&self, release: &str, module: &Path) -> Option<Verdict> {
        let all = Proofs::read(self.0);
        all.verdict(|build| build.release == release)?;
        let id = proof::build_id(&module_file::read(module)?.build_id?);
        let found = all.verdict(|build| build.release == release && build.module == id);
        found.cloned()
    }

    fn holds_programs(&self, verdict: Option<&Verdict>) -> bool {
        matches!(
            Step::of(verdict, &unum_api::host::boot(self.0)),
            Step::Wait(_)
        )
    }

    /// Why a kernel with this module would resume no program. The text goes on from the name of the kernel.
    pub(super) fn failed_test(&self, release: &str, module: &Path) -> Option<Obstacle> {
        if !self.holds_programs(self.verdict(release, module).as_ref()) {
            return None;
        }
        let remedy = match release == self.running() {
            true => self.way_out(),
            false => format!("upgrade Unum, or remove linux-image-{release}"),
        };
        Some(Obstacle::new(
            "selftest",
            "has failed its self-test",
            remedy,
        ))
    }

    /// What to do when the running kernel has failed. No program resumes on an older series than it was started on, so the series
    /// of another kernel counts more than a test that it has passed.
    pub(super) fn way_out(&self) -> String {
        let running = self.running();
        let ranked = |release: String| {
            let verdict = self.verdict(&release, &self.module(&release)?);
            let rank = (series(&release), verdict == Some(Verdict::Passed));
            (release != running && !self.holds_programs(verdict.as_ref()))
                .then_some((rank, release))
        };
        let others = self.installed().into_iter().filter_map(ranked);
        match others.max_by(|a, b| a.0.cmp(&b.0).then_with(|| compare(&a.1, &b.1))) {
            Some((_, other)) => format!("boot Linux {other}, or {SKIP}"),
            None => format!("install and boot another kernel, or {SKIP}"),
        }
    }

    /// What to do when the module is not loaded, if the installed files tell.
    pub(super) fn module_advice(&self) -> Option<String> {
        const ENDS_ALL: &str = "That one reboot still ends all programs";
        let running = self.running();
        if let Some(module) = self.module(&running) {
            let refusal = self
                .requires_signatures()
                .then(|| self.refusal(&running, &module));
            let Obstacle { text, remedy, .. } = refusal??;
            return Some(format!("Linux {running} {text}; {remedy}"));
        }
        let facts = self.facts();
        let next = facts.next.filter(|_| facts.next_has_module);
        let Obstacle { text, remedy, .. } = self.lack(&running);
        match (self.has_dkms(), next) {
            (false, None) => None,
            (false, Some(next)) => Some(format!(
                "Linux {running} has none, so {remedy}, or run `reboot` to get {next}. {ENDS_ALL}"
            )),
            (true, None) => Some(format!("Linux {running} {text}; {remedy}")),
            (true, Some(next)) => Some(format!(
                "Linux {running} {text}; {remedy}, or run `reboot` to get {next}. {ENDS_ALL}"
            )),
        }
    }
}

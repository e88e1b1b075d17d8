// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells which kernel this machine boots next, whether the module ssi will load there, and whether it needs that boot.

mod grub;
mod module_file;
mod remedy;

use std::cmp::Ordering;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use unum_api::check::{Kernel, LOADED_MODULE, TESTED_MODULE};

use self::grub::Linux;
use crate::base::machine;

/// How the files of kernels are called in `/boot`, before the release.
const KERNEL: &str = "vmlinuz-";
/// The code of the obstacles that are about signatures.
pub const SIGNATURE: &str = "signature";
/// No more of a file is read.
const MAX_FILE_BYTES: u64 = 8 << 20;
/// With one of these on the command line, systemd starts no services.
const RESCUE: [&str; 5] = [
    "single",
    "rescue",
    "emergency",
    "systemd.unit=rescue.target",
    "systemd.unit=emergency.target",
];
/// With one of these, the kernel loads only signed modules.
const ENFORCE: [&str; 4] = [
    "module.sig_enforce",
    "module.sig_enforce=1",
    "lockdown=integrity",
    "lockdown=confidentiality",
];

/// The kernels of this machine. Blocks.
pub fn facts() -> Kernel {
    Root(Path::new("/")).facts()
}

/// What to do when the module is not loaded. Blocks.
pub fn how_to_get_module() -> String {
    let advice = Root(Path::new("/")).module_advice();
    advice.unwrap_or_else(|| super::machine::how_to_load_module().to_owned())
}

/// Tells of the builds of DKMS that have failed. Blocks.
pub fn failed_builds() -> Vec<String> {
    Root(Path::new("/")).failed_builds()
}

/// Tells that the running kernel has failed its self-test, and what to do. Blocks.
pub fn after_failure(why: &str) -> String {
    let root = Root(Path::new("/"));
    let (running, way_out) = (root.running(), root.way_out());
    format!("Linux {running} has failed its self-test ({why}): {way_out}")
}

/// The series of a release, like 0x703 for 7.3.
pub fn series(release: &str) -> Option<u32> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next()?.parse::<u8>().ok().map(u32::from);
    Some(next()? << 8 | next()?)
}

/// Whether the release `a` is older than `b`, whatever their flavours are.
pub fn is_older(a: &str, b: &str) -> bool {
    let [a, b] = [a, b].map(|release| release.split(['-', ' ']).next().unwrap_or_default());
    compare(a, b).is_lt()
}

/// Why a machine will not rejoin after a reboot.
struct Obstacle {
    reason: &'static str,
    text: String,
    remedy: String,
}

impl Obstacle {
    fn new(reason: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            reason,
            text: text.into(),
            remedy: remedy.into(),
        }
    }
}

/// The root directory of a machine.
struct Root<'a>(&'a Path);

impl Root<'_> {
    /// A file that cannot be read counts as empty.
    fn bytes(&self, path: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        let _ = File::open(self.0.join(path))
            .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
        bytes
    }

    fn text(&self, path: &str) -> String {
        String::from_utf8_lossy(&self.bytes(path)).into_owned()
    }

    fn running(&self) -> String {
        self.text("proc/sys/kernel/osrelease").trim().to_owned()
    }

    fn facts(&self) -> Kernel {
        let running = self.running();
        let newest = self.installed().pop();
        let outdated = newest.as_ref().is_some_and(|n| is_older(&running, n));
        // Debian's menu includes the second file at its end.
        let menu = ["boot/grub/grub.cfg", "boot/grub/custom.cfg"].map(|file| self.text(file));
        let (has_grub, menu) = (!menu[0].is_empty(), menu.join("\n"));
        let entry = grub::next(&menu, &self.text("boot/grub/grubenv"));
        let next = match has_grub {
            true => entry.as_ref().and_then(|e| self.release(&e.image)),
            // The choice of other boot loaders, with their usual settings.
            false => newest,
        };
        let module = next.as_ref().and_then(|next| self.module(next));
        let obstacle = wrong_entry(&menu, entry.as_ref())
            .or_else(|| self.obstacle(&running, next.as_ref()?, module.as_deref(), entry.as_ref()))
            .or_else(|| self.disabled());
        let reason = obstacle.as_ref().map(|o| o.reason.to_owned());
        let (obstacle, remedy) = obstacle.map(|o| (o.text, o.remedy)).unzip();
        let next_has_module = module.is_some();
        let needs_reboot = match &next {
            Some(next) if *next != running => {
                Some(format!("it runs Linux {running}, and boots {next} next"))
            }
            Some(_) => self.other_need(&running, module),
            None => self.other_need(&running, self.module(&running)),
        };
        Kernel {
            running,
            next,
            next_has_module,
            obstacle,
            reason,
            remedy,
            needs_reboot,
            outdated,
            next_options: entry.and_then(|entry| entry.command_line()),
            untested: Some(self.bytes(TESTED_MODULE) != self.bytes(LOADED_MODULE)),
        }
    }

    /// The release of a kernel that GRUB loads, also through a link such as `/vmlinuz`. `/boot` may be a file system.
    fn release(&self, image: &str) -> Option<String> {
        let named = |path: &str| Some(path.rsplit_once(KERNEL)?.1.to_owned());
        let linked = |top| {
            named(
                self.0
                    .join(format!("{top}/{image}"))
                    .read_link()
                    .ok()?
                    .to_str()?,
            )
        };
        named(image).or_else(|| [".", "boot"].into_iter().find_map(linked))
    }

    /// The releases in `/boot`, the newest last.
    fn installed(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.join("boot")).into_iter().flatten();
        let names = entries.filter_map(|e| e.ok()?.file_name().into_string().ok());
        // dpkg has such files while it unpacks a kernel.
        let names = names.filter(|name| !name.contains(".dpkg-"));
        let releases = names.filter_map(|name| name.strip_prefix(KERNEL).map(str::to_owned));
        let mut releases = Vec::from_iter(releases);
        releases.sort_by(|a, b| compare(a, b));
        releases
    }

    /// Whether the running kernel loads only signed modules.
    fn requires_signatures(&self) -> bool {
        let lockdown = self.text("sys/kernel/security/lockdown");
        let enforced = self.text("sys/module/module/parameters/sig_enforce");
        machine::requires_signatures(&lockdown, &enforced)
    }

    /// The file that `modprobe ssi` loads into a kernel.
    fn module(&self, release: &str) -> Option<PathBuf> {
        let directory = format!("lib/modules/{release}");
        let modules = self.text(&format!("{directory}/modules.dep"));
        let mut paths = modules.lines().filter_map(|line| line.split(':').next());
        let path = paths.find(|path| {
            path.rsplit('/')
                .next()
                .is_some_and(|file| file.starts_with("ssi.ko"))
        })?;
        Some(self.0.join(directory).join(path)).filter(|file| file.exists())
    }

    /// The obstacle, if systemd has started this daemon but will not do so at boot.
    fn disabled(&self) -> Option<Obstacle> {
        self.0
            .join("run/systemd/units/invocation:ssid.service")
            .symlink_metadata()
            .ok()?;
        let unit = self.0.join("etc/systemd/system/ssid.service").read_link();
        if unit.is_ok_and(|to| to == Path::new("/dev/null")) {
            return Some(Obstacle::new(
                "not-enabled",
                "ssid.service is masked",
                "run `systemctl unmask ssid`",
            ));
        }
        let mut wants = fs::read_dir(self.0.join("etc/systemd/system"))
            .ok()?
            .flatten();
        let is_enabled =
            wants.any(|dir| dir.path().join("ssid.service").symlink_metadata().is_ok());
        (!is_enabled).then(|| {
            Obstacle::new(
                "not-enabled",
                "ssid.service is not enabled",
                "run `systemctl enable ssid`",
            )
        })
    }

    /// Why the kernel `next` will not load the module.
    fn obstacle(
        &self,
        running: &str,
        next: &str,
        module: Option<&Path>,
        entry: Option<&Linux>,
    ) -> Option<Obstacle> {
        let boots = format!("Linux {next} boots next");
        let of_next = |found: Obstacle| Obstacle {
            text: format!("{boots}, and {}", found.text),
            ..found
        };
        let Some(module) = module else {
            let mut lack = of_next(self.lack(next));
            if next != running {
                lack.remedy += &format!(", or remove linux-image-{next}");
            }
            return Some(lack);
        };
        if !self.0.join(format!("boot/{KERNEL}{next}")).exists() {
            let remedy = format!("run `apt reinstall` for the package of /boot/{KERNEL}{next}");
            return Some(Obstacle::new(
                "boot-entry",
                format!("{boots}, and is missing in /boot"),
                remedy,
            ));
        }
        let initrd = |release| {
            Some(
                self.0
                    .join(format!("boot/initrd.img-{release}"))
                    .metadata()
                    .ok()?
                    .len(),
            )
        };
        if initrd(running).is_some() && initrd(next).unwrap_or(0) == 0 {
            let remedy = format!(
                "make room in /boot, and run `update-initramfs -c -k {next} && update-grub`"
            );
            return Some(Obstacle::new(
                "no-initramfs",
                format!("{boots}, and has no initramfs"),
                remedy,
            ));
        }
        if initrd(running).is_some() && entry.is_some_and(|e| !e.has_initramfs) {
            let text = format!("{boots}, and its entry in GRUB loads no initramfs");
            return Some(Obstacle::new("no-initramfs", text, "run `update-grub`"));
        }
        let is_required = self.requires_signatures() || entry.is_some_and(|e| e.has_any(&ENFORCE));
        let refusal = is_required.then(|| self.refusal(next, module)).flatten();
        refusal
            .or_else(|| self.failed_test(next, module))
            .map(of_next)
    }

    /// Why a machine needs a reboot although it keeps its kernel, for which `module` is installed.
    fn other_need(&self, running: &str, module: Option<PathBuf>) -> Option<String> {
        let loaded = self.bytes(LOADED_MODULE);
        let installed = module.and_then(|file| module_file::read(&file)?.build_id);
        if !loaded.is_empty() && installed.is_some_and(|id| id != loaded) {
            return Some("another module ssi is installed than the one that is loaded".to_owned());
        }
        // A kernel asks for a reboot even if it would not boot.
        let askers = self.text("run/reboot-required.pkgs");
        let only_kernels = !askers.is_empty()
            && askers.lines().all(|name| {
                name.strip_prefix("linux-image-")
                    .is_some_and(|release| release != running)
            });
        (self.0.join("run/reboot-required").exists() && !only_kernels)
            .then(|| "an update has asked for it in /run/reboot-required".to_owned())
    }
}

/// The obstacle, if GRUB chooses an entry that does not start the system.
fn wrong_entry(menu: &str, entry: Option<&Linux>) -> Option<Obstacle> {
    let what = match entry.filter(|e| e.image.contains("vmlinuz")) {
        Some(entry) if entry.has_any(&RESCUE) => "for recovery mode",
        None if menu.contains("menuentry ") => "not for Linux",
        _ => return None,
    };
    let text = format!("the entry that GRUB boots next is {what}");
    let remedy = "look at `grub-editenv list`, and at GRUB_DEFAULT in /etc/default/grub";
    Some(Obstacle::new("boot-entry", text, remedy))
}

/// Compares two releases, their numbers as numbers. One that goes on where the other ends is newer, unless it goes on with `~`.
/// Debian's rebuild `6.12.74+deb13+1-amd64` is newer than `6.12.74+deb13-amd64`.
fn compare(a: &str, b: &str) -> Ordering {
    let (a_number, a_rest) = number(a);
    let (b_number, b_rest) = number(b);
    let first = a_number.cmp(&b_number);
    let weight = |c: Option<char>| match c {
        Some('~') => 0,
        None => 1,
        Some('-') => 2,
        Some(c) => u32::from(c) + 3,
    };
    let (mut a, mut b) = (a_rest.chars(), b_rest.chars());
    let next = (a.next(), b.next());
    match first.then(weight(next.0).cmp(&weight(next.1))) {
        Ordering::Equal if next.0.is_some() => compare(a.as_str(), b.as_str()),
        order => order,
    }
}

/// The number with which a text begins, and the rest.
fn number(text: &str) -> (u64, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit());
    let (digits, rest) = text.split_at(end.unwrap_or(text.len()));
    (digits.parse().unwrap_or_default(), rest)
}

#[cfg(test)]
mod tests;

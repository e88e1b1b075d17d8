// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells which kernel this machine boots next, whether the module ssi will load there, and whether it needs that boot.

mod grub;
mod module_file;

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
/// The certificates that the kernel gets from shim and from the firmware. Debian's kernels accept both for modules.
const ENROLLED: [&str; 3] = [
    "sys/firmware/efi/mok-variables/MokListRT",
    "sys/firmware/efi/efivars/MokListRT-605dab50-e046-4300-abb6-3dd810dd8b23",
    "sys/firmware/efi/efivars/db-d719b2cb-3d3a-4596-a3bc-dad00e67656f",
];
/// The certificates of the keys with which the packages sign.
const OWN_KEYS: [&str; 2] = ["root/mok.der", "var/lib/dkms/mok.pub"];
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
    let advice = Root(Path::new("/")).module_after_boot();
    advice.unwrap_or_else(|| super::machine::how_to_load_module().to_owned())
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

    fn facts(&self) -> Kernel {
        let running = self.text("proc/sys/kernel/osrelease").trim().to_owned();
        let newest = self.newest();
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

    /// The advice for a machine on which only the next kernel has the module, as after the first installation.
    fn module_after_boot(&self) -> Option<String> {
        let Kernel {
            running,
            next,
            next_has_module,
            ..
        } = self.facts();
        let next = next.filter(|_| next_has_module && self.module(&running).is_none())?;
        Some(format!(
            "Linux {running} has none, so run `reboot` to get {next}. That one reboot still ends all programs"
        ))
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

    fn newest(&self) -> Option<String> {
        let entries = fs::read_dir(self.0.join("boot")).ok()?.flatten();
        let names = entries.filter_map(|e| e.file_name().into_string().ok());
        // dpkg has such files while it unpacks a kernel.
        let names = names.filter(|name| !name.contains(".dpkg-"));
        let releases = names.filter_map(|name| name.strip_prefix(KERNEL).map(str::to_owned));
        releases.max_by(|a, b| compare(a, b))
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
        let Some(module) = module else {
            let remedy = match next == running {
                true => format!("install unum-modules-{next}"),
                false => format!("install unum-modules-{next}, or remove linux-image-{next}"),
            };
            return Some(Obstacle::new(
                "no-module",
                format!("{boots}, and has no module ssi"),
                remedy,
            ));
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
        let lockdown = self.text("sys/kernel/security/lockdown");
        let enforced = self.text("sys/module/module/parameters/sig_enforce");
        let is_required = machine::requires_signatures(&lockdown, &enforced)
            || entry.is_some_and(|e| e.has_any(&ENFORCE));
        // The signature of a module that somebody has compressed is not examined.
        if !is_required || module.extension()? != "ko" {
            return None;
        }
        let Some(signature) = module_file::signature(module) else {
            let remedy = format!(
                "run `dpkg-reconfigure unum-modules-{next}`, and the commands that it prints"
            );
            return Some(Obstacle::new(
                SIGNATURE,
                format!("{boots}, and will refuse the module ssi, which is not signed"),
                remedy,
            ));
        };
        let has_key = |list: &&str| module_file::has_signer(&self.bytes(list), &signature);
        if ENROLLED.iter().any(has_key) {
            return None;
        }
        let file = OWN_KEYS.into_iter().find(has_key);
        let file = file.map_or_else(|| "CERTIFICATE".to_owned(), |file| format!("/{file}"));
        let remedy = format!(
            "run `mokutil --import {file}`, drain and reboot the node, and choose \"Enroll MOK\" at its console"
        );
        let text = format!("{boots}, and will refuse the module ssi, whose key is not enrolled");
        Some(Obstacle::new(SIGNATURE, text, remedy))
    }

    /// Why a machine needs a reboot although it keeps its kernel, for which `module` is installed.
    fn other_need(&self, running: &str, module: Option<PathBuf>) -> Option<String> {
        let loaded = self.bytes(LOADED_MODULE);
        let installed = module.and_then(|file| module_file::build_id(&file));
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
fn compare(a: &str, b: &str) -> Ordering {
    let (a_number, a_rest) = number(a);
    let (b_number, b_rest) = number(b);
    let first = a_number.cmp(&b_number);
    let weight = |c: Option<char>| match c {
        Some('~') => 0,
        None => 1,
        Some(c) => u32::from(c) + 1,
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
mod tests {
    use super::*;

    #[test]
    fn numbers_of_releases_count_as_numbers() {
        let mut all = [
            "7.10.0+deb13-amd64",
            "7.3.4+deb13-amd64",
            "7.3.4+deb13-amd64-rt",
            "7.3~rc2-amd64",
            "7.3-amd64",
            "7.3.12+deb13-amd64",
        ];
        all.sort_by(|a, b| compare(a, b));
        let expected = [
            "7.3~rc2-amd64",
            "7.3-amd64",
            "7.3.4+deb13-amd64",
            "7.3.4+deb13-amd64-rt",
            "7.3.12+deb13-amd64",
            "7.10.0+deb13-amd64",
        ];
        assert_eq!(all, expected);
    }

    /// Returns a function that writes a file or link of a machine with Linux 7.3.4, and tells the facts after that.
    fn machine() -> impl Fn(&str, &[u8]) -> Kernel {
        let root = tempfile::tempdir().unwrap();
        let put = move |path: &str, bytes: &[u8]| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match bytes.strip_prefix(b"-> ") {
                Some(to) => std::os::unix::fs::symlink(str::from_utf8(to).unwrap(), path).unwrap(),
                None => fs::write(path, bytes).unwrap(),
            }
            Root(root.path()).facts()
        };
        let empty = put("proc/sys/kernel/osrelease", b"7.3.4-amd64\n");
        assert_eq!((empty.next, empty.obstacle), (None, None));
        put("boot/vmlinuz-7.3.4-amd64", b"");
        let listed = put(
            "lib/modules/7.3.4-amd64/modules.dep",
            b"updates/ssi.ko: kernel/net/tls/tls.ko.xz\n",
        );
        assert!(listed.obstacle.is_some());
        let whole = put(MODULE, b"");
        assert_eq!(
            (whole.obstacle, whole.needs_reboot, whole.outdated),
            (None, None, false)
        );
        put
    }

    const MODULE: &str = "lib/modules/7.3.4-amd64/updates/ssi.ko";

    #[test]
    fn a_kernel_without_the_module_is_named() {
        let put = machine();
        put(
            "lib/modules/7.3.12-amd64/modules.dep",
            b"kernel/x/ssit.ko: updates/ssi.ko\nupdates/ssi_proc.ko:\n",
        );
        put("lib/modules/7.3.12-amd64/updates/ssi_proc.ko", b"");
        let newer = put("boot/vmlinuz-7.3.12-amd64", b"");
        assert!(newer.outdated && newer.needs_reboot.is_some());
        assert_eq!(
            newer.obstacle.unwrap(),
            "Linux 7.3.12-amd64 boots next, and has no module ssi"
        );
        let pinned = put(
            "boot/grub/grub.cfg",
            b"menuentry a {\nlinux /vmlinuz-7.3.4-amd64\n}",
        );
        assert_eq!(
            (pinned.obstacle, pinned.needs_reboot, pinned.outdated),
            (None, None, true)
        );
    }

    #[test]
    fn a_kernel_that_would_not_boot_needs_no_reboot() {
        let put = machine();
        let needs = |path, bytes| put(path, bytes).needs_reboot.is_some();
        assert!(needs("run/reboot-required", b""));
        assert!(needs(
            "run/reboot-required.pkgs",
            b"linux-image-7.3.4-amd64"
        ));
        assert!(!needs(
            "run/reboot-required.pkgs",
            b"linux-image-6.12.9-amd64\n"
        ));
        assert!(needs(
            "run/reboot-required.pkgs",
            b"linux-image-6.12.9-amd64\ndbus\n"
        ));
    }

    #[test]
    fn a_machine_that_would_not_come_back_has_an_obstacle() {
        let put = machine();
        let obstacle = |path, bytes: &[u8]| put(path, bytes).obstacle.unwrap_or_default();
        assert!(obstacle("boot/initrd.img-7.3.4-amd64", b"").ends_with("no initramfs"));
        assert_eq!(obstacle("boot/initrd.img-7.3.4-amd64", b"x"), "");
        assert_eq!(obstacle("etc/systemd/system/ssid.service", b""), "");
        assert!(
            obstacle("run/systemd/units/invocation:ssid.service", b"").ends_with("not enabled")
        );
        assert_eq!(
            obstacle(
                "etc/systemd/system/multi-user.target.wants/ssid.service",
                b""
            ),
            ""
        );
        assert!(
            obstacle("boot/grub/grub.cfg", b"menuentry a {\nfwsetup\n}").ends_with("not for Linux")
        );
    }

    #[test]
    fn all_of_the_entry_counts() {
        let put = machine();
        put("boot/initrd.img-7.3.4-amd64", b"x");
        put("vmlinuz", b"-> boot/vmlinuz-8");
        put("lib/modules/9/modules.dep", b"ssi.ko:");
        put("lib/modules/9/ssi.ko", b"");
        let boots = |linux: &str| {
            let menu = format!("menuentry a {{\nlinux /vmlinuz{linux}\n}}");
            put("boot/grub/grub.cfg", menu.as_bytes()).obstacle
        };
        for (linux, expected) in [
            ("-7.3.4-amd64 ro single\ninitrd /i", "recovery mode"),
            ("-7.3.4-amd64 lockdown=integrity\ninitrd /i", "not signed"),
            ("-7.3.4-amd64", "loads no initramfs"),
            ("-9\ninitrd /i", "missing in /boot"),
            ("\ninitrd /i", "8 boots next, and has no module ssi"),
        ] {
            assert!(
                boots(linux).is_some_and(|o| o.ends_with(expected)),
                "{linux}"
            );
        }
        assert_eq!(boots("-7.3.4-amd64 ro quiet\ninitrd /i"), None);
        put(
            "boot/grub/custom.cfg",
            b"menuentry b {\nlinux /vmlinuz-6\n}",
        );
        assert_eq!(put("boot/grub/grubenv", b"next_entry=b").next.unwrap(), "6");
    }

    #[test]
    fn a_file_that_dpkg_unpacks_is_no_kernel() {
        let kernel = machine()("boot/vmlinuz-7.3.8-amd64.dpkg-new", b"");
        assert_eq!((kernel.obstacle, kernel.outdated), (None, false));
    }

    #[test]
    fn a_masked_service_does_not_start() {
        let put = machine();
        put("run/systemd/units/invocation:ssid.service", b"");
        put("etc/systemd/system/a.target.wants/ssid.service", b"");
        let masked = put("etc/systemd/system/ssid.service", b"-> /dev/null");
        assert_eq!(masked.reason.unwrap(), "not-enabled");
    }

    #[test]
    fn secure_boot_needs_a_signature_with_an_enrolled_key() {
        let put = machine();
        let obstacle = |path, bytes: &[u8]| put(path, bytes).obstacle.unwrap_or_default();
        assert!(
            obstacle("sys/kernel/security/lockdown", b"none [integrity]").ends_with("not signed")
        );
        // The kernel's sign-file has signed a short file. Both certificates have the same name, as all those of DKMS do.
        assert!(
            obstacle(MODULE, include_bytes!("next_kernel/recorded/signed"))
                .ends_with("not enrolled")
        );
        let mut list = [
            &[0; 44][..],
            include_bytes!("next_kernel/recorded/other.der"),
            &[0; 44],
        ]
        .concat();
        assert!(obstacle(ENROLLED[0], &list).ends_with("not enrolled"));
        put(
            OWN_KEYS[0],
            include_bytes!("next_kernel/recorded/other.der"),
        );
        let kernel = put(
            OWN_KEYS[1],
            include_bytes!("next_kernel/recorded/signer.der"),
        );
        assert!(kernel.remedy.unwrap().contains("--import /var/lib/dkms/"));
        assert_eq!(kernel.reason.unwrap(), SIGNATURE);
        list.extend(include_bytes!("next_kernel/recorded/signer.der"));
        assert_eq!(obstacle(ENROLLED[0], &list), "");
    }
}

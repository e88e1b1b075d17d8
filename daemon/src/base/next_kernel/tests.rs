// SPDX-License-Identifier: MIT OR Apache-2.0

//! Machines whose root directories are made up.

use std::process::Command;

use unum_api::proof::{Proofs, Verdict};

use super::remedy::{ENROLLED, OWN_KEYS};
use super::*;

#[test]
fn numbers_of_releases_count_as_numbers() {
    let mut all = [
        "7.10.0+deb13-amd64",
        "7.3.4+deb13-amd64",
        "7.3.4+deb13+1-amd64",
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
        "7.3.4+deb13+1-amd64",
        "7.3.12+deb13-amd64",
        "7.10.0+deb13-amd64",
    ];
    assert_eq!(all, expected);
}

/// Writes a file, or a link if the bytes begin with an arrow.
fn write(root: &Path, path: &str, bytes: &[u8]) {
    let path = root.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    match bytes.strip_prefix(b"-> ") {
        Some(to) => std::os::unix::fs::symlink(str::from_utf8(to).unwrap(), path).unwrap(),
        None => fs::write(path, bytes).unwrap(),
    }
}

/// Returns a function that writes a file or link of a machine with Linux 7.3.4, and tells the facts after that.
fn machine() -> impl Fn(&str, &[u8]) -> Kernel {
    let root = tempfile::tempdir().unwrap();
    let put = move |path: &str, bytes: &[u8]| {
        write(root.path(), path, bytes);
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
    assert!(obstacle("run/systemd/units/invocation:ssid.service", b"").ends_with("not enabled"));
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
    assert!(obstacle("sys/kernel/security/lockdown", b"none [integrity]").ends_with("not signed"));
    // The kernel's sign-file has signed a short file. Both certificates have the same name, as all those of DKMS do.
    assert!(obstacle(MODULE, include_bytes!("recorded/signed")).ends_with("not enrolled"));
    let mut list = [&[0; 44][..], include_bytes!("recorded/other.der"), &[0; 44]].concat();
    assert!(obstacle(ENROLLED[0], &list).ends_with("not enrolled"));
    put(OWN_KEYS[0], include_bytes!("recorded/other.der"));
    let kernel = put(OWN_KEYS[1], include_bytes!("recorded/signer.der"));
    assert!(kernel.remedy.unwrap().contains("--import /var/lib/dkms/"));
    assert_eq!(kernel.reason.unwrap(), SIGNATURE);
    list.extend(include_bytes!("recorded/signer.der"));
    assert_eq!(obstacle(ENROLLED[0], &list), "");
}

const OLD: &str = "6.12.117+deb13-amd64";
const NEW: &str = "6.12.124+deb13-amd64";

/// A machine with `unum-dkms`.
struct Debian(tempfile::TempDir);

impl Debian {
    /// It runs [`OLD`], for which nothing is built yet.
    fn new() -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        this.put("usr/src/unum-0.5.0/dkms.conf", b"");
        this.put("proc/sys/kernel/osrelease", OLD.as_bytes());
        this.put(&format!("boot/vmlinuz-{OLD}"), b"");
        this
    }

    fn put(&self, path: &str, bytes: &[u8]) {
        write(self.0.path(), path, bytes);
    }

    fn root(&self) -> Root<'_> {
        Root(self.0.path())
    }

    /// Installs a kernel and a compressed module. Returns the file of that.
    fn install(&self, release: &str, module: &[u8]) -> PathBuf {
        self.put(&format!("boot/vmlinuz-{release}"), b"");
        let directory = format!("lib/modules/{release}");
        self.put(
            &format!("{directory}/modules.dep"),
            b"updates/dkms/ssi.ko.gz:",
        );
        let file = format!("{directory}/updates/dkms/ssi.ko");
        self.put(&file, module);
        let file = self.0.path().join(file);
        assert!(
            Command::new("gzip")
                .arg("-f")
                .arg(&file)
                .status()
                .unwrap()
                .success()
        );
        file.with_extension("ko.gz")
    }

    /// Installs a kernel with a program in place of a module, boots it, and notes a verdict.
    fn boot(&self, release: &str, program: &str, verdict: Option<Verdict>) {
        let file = self.install(release, &fs::read(program).unwrap());
        self.put("proc/sys/kernel/osrelease", release.as_bytes());
        self.put(
            LOADED_MODULE,
            &module_file::read(&file).unwrap().build_id.unwrap(),
        );
        Proofs::note(self.0.path(), verdict).unwrap();
    }

    /// The code, the text and the remedy of the obstacle.
    fn obstacle(&self) -> String {
        let kernel = self.root().facts();
        let parts = [kernel.reason, kernel.obstacle, kernel.remedy];
        Vec::from_iter(parts.into_iter().flatten()).join("; ")
    }
}

#[test]
fn each_cause_of_a_module_that_dkms_has_not_built_has_its_remedy() {
    let machine = Debian::new();
    let advice = machine.root().module_advice().unwrap();
    assert!(
        advice.ends_with(&format!("`apt install linux-headers-{OLD}`")),
        "{advice}"
    );
    machine.install(OLD, b"module");
    assert_eq!(
        (machine.obstacle(), machine.root().module_advice()),
        (String::new(), None)
    );
    let log = format!("var/lib/unum/failed-builds/{NEW}.log");
    for (file, why, remedy) in [
        (
            format!("boot/vmlinuz-{NEW}"),
            "its headers are missing",
            format!("install linux-headers-{NEW}"),
        ),
        (
            format!("lib/modules/{NEW}/build/include"),
            "DKMS has not built it",
            "dpkg-reconfigure unum-dkms".to_owned(),
        ),
        (log.clone(), "the build has failed", log.clone()),
    ] {
        assert!(machine.root().failed_builds().is_empty());
        machine.put(&file, b"");
        let said = machine.obstacle();
        let start =
            format!("not-built; Linux {NEW} boots next, and has no module ssi, because {why}; ");
        assert!(said.starts_with(&start) && said.contains(&remedy), "{said}");
        assert!(
            said.ends_with(&format!(", or remove linux-image-{NEW}")),
            "{said}"
        );
    }
    assert!(machine.root().failed_builds().concat().ends_with(&log));
    // The module of the last release of Unum still loads.
    machine.install(NEW, b"module");
    assert_eq!(
        (machine.obstacle(), machine.root().failed_builds().len()),
        (String::new(), 1)
    );
    machine.put("proc/sys/kernel/osrelease", b"7.3.8+deb13-amd64");
    assert!(machine.root().failed_builds().is_empty());
}

#[test]
fn the_signature_of_a_compressed_module_counts() {
    let machine = Debian::new();
    machine.put("sys/kernel/security/lockdown", b"none [integrity]");
    machine.install(OLD, b"module");
    assert!(machine.obstacle().ends_with("`dpkg-reconfigure unum-dkms`"));
    machine.install(OLD, include_bytes!("recorded/signed"));
    machine.put(OWN_KEYS[1], include_bytes!("recorded/signer.der"));
    for said in [machine.obstacle(), machine.root().module_advice().unwrap()] {
        assert!(
            said.contains("`mokutil --import /var/lib/dkms/mok.pub`"),
            "{said}"
        );
    }
    machine.put(ENROLLED[0], include_bytes!("recorded/signer.der"));
    assert_eq!(machine.obstacle(), "");
}

#[test]
fn after_a_failed_self_test_the_best_other_kernel_is_named() {
    let (machine, failed) = (Debian::new(), || Some(Verdict::Failed("why".to_owned())));
    let names = |start: &str| {
        let said = machine.root().way_out();
        assert!(said.starts_with(start), "{said}");
    };
    machine.boot(NEW, "/bin/cat", failed());
    names("install and boot another kernel");
    machine.boot(OLD, "/bin/sh", Some(Verdict::Passed));
    assert!(
        machine
            .obstacle()
            .starts_with(&format!("selftest; Linux {NEW} boots next"))
    );
    machine.boot("6.12.120+deb13-amd64", "/bin/sh", None);
    machine.boot(NEW, "/bin/cat", failed());
    names(&format!("boot Linux {OLD},"));
    // Programs that were started on 7.3 do not resume on 6.12.
    machine.boot("7.3.4+deb13-amd64", "/bin/sh", None);
    let (boot, attempt) = ("an earlier one".to_owned(), 1);
    assert_ne!(boot, unum_api::host::boot(machine.0.path()));
    machine.boot(
        "7.3.8+deb13-amd64",
        "/bin/cat",
        Some(Verdict::Begun { boot, attempt }),
    );
    assert!(
        machine
            .obstacle()
            .contains("has failed its self-test; boot Linux 7.3.4+deb13-amd64,")
    );
    // Another build of the module gets a test of its own.
    machine.install("7.3.8+deb13-amd64", &fs::read("/bin/sh").unwrap());
    assert_eq!(machine.obstacle(), "");
}

#[test]
fn a_series_has_two_numbers() {
    let all = [OLD, "7.3.8+deb13-amd64", "7.3-amd64", "next"].map(series);
    assert_eq!(all, [Some(0x60c), Some(0x703), Some(0x703), None]);
}

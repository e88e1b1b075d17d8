// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads the properties of this machine that matter for moving processes to and from it.

use std::{fs, io};

use ssi::image::Machine;
use unum_state::facts::Facts;

use crate::sys;

/// Reads the properties that do not change while the machine runs.
///
/// # Errors
/// When `uname` fails.
pub fn read() -> io::Result<Facts> {
    let name = nix::sys::utsname::uname()?;
    let text = |part: &std::ffi::OsStr| part.to_string_lossy().into_owned();
    let processor = Machine::read(0, sys::xfeatures(), sys::cpuid);
    Ok(Facts {
        kernel: format!("{} {}", text(name.release()), text(name.version())),
        // The module reports this value, and may not be loaded yet.
        wire: 0,
        features: processor.features().map(str::to_owned).collect(),
        xfeatures: processor.xcr0.get(),
        dead_after_ms: 0,
    })
}

/// A text that changes with each boot of this machine, also with `systemctl soft-reboot`. The first call blocks.
///
/// # Errors
/// Those of the kernel.
pub fn boot_id() -> io::Result<String> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(match *SOFT_REBOOTS {
        0 => id.trim().to_owned(),
        count => format!("{}+{count}", id.trim()),
    })
}

/// How often systemd has ended all processes and begun again under this kernel.
static SOFT_REBOOTS: std::sync::LazyLock<u32> = std::sync::LazyLock::new(|| {
    let ask = || super::command::output(["60", "systemctl", "show", "-P", "SoftRebootsCount"]);
    let said = fs::metadata("/run/systemd/system").and_then(|_| ask());
    String::from_utf8_lossy(&said.unwrap_or_default())
        .trim()
        .parse()
        .unwrap_or(0)
});

/// How many processors this daemon may use.
pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// What to do when the module is not loaded.
pub fn how_to_load_module() -> &'static str {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let lockdown = read("/sys/kernel/security/lockdown");
    how_to_load(
        &lockdown,
        &read("/sys/module/module/parameters/sig_enforce"),
    )
}

/// The same for given texts of the kernel: the lockdown modes, with the present one in brackets, and whether it was told
/// to require signatures.
fn how_to_load(lockdown: &str, sig_enforce: &str) -> &'static str {
    if requires_signatures(lockdown, sig_enforce) {
        "run `modprobe ssi`. This kernel accepts only signed modules: see \"Secure Boot\" in ssid.md"
    } else {
        "load it with `modprobe ssi` or `insmod ssi.ko`"
    }
}

/// Whether a kernel with these two texts loads only signed modules.
pub fn requires_signatures(lockdown: &str, sig_enforce: &str) -> bool {
    let is_locked = lockdown.contains('[') && !lockdown.contains("[none]");
    is_locked || sig_enforce.trim() == "Y"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_are_mentioned_where_the_kernel_requires_them() {
        let mentioned = |lockdown, enforce| how_to_load(lockdown, enforce).contains("signed");
        assert!(mentioned("none [integrity] confidentiality\n", "N\n"));
        assert!(mentioned("[none] integrity confidentiality\n", "Y\n"));
        assert!(!mentioned("[none] integrity confidentiality\n", "N\n"));
        assert!(!mentioned("", ""));
    }

    #[test]
    fn this_machine_is_like_itself() {
        let one = read().unwrap();
        assert!(one.make_sense(), "{one:?}");
        assert!(
            one.features.contains("cx16") && one.xfeatures & 3 == 3,
            "{one:?}"
        );
        assert_eq!(one, read().unwrap());
        // What the kernel shows of these features is the same.
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap();
        for name in ["avx2", "sse4a", "rdtscp", "fsgsbase"] {
            let shown = cpuinfo.split_whitespace().any(|word| word == name);
            assert_eq!(one.features.contains(name), shown, "{name}");
        }
    }
}

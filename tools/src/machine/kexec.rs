// SPDX-License-Identifier: MIT OR Apache-2.0

//! Loads the kernel that the boot loader would choose, so that a reboot can skip the firmware. kexec(8) does the work.

use std::path::Path;
use std::process::Command;

use unum_api::check::Kernel;

use super::run;
use crate::fail::Fail;

const KEXEC: &str = "/usr/sbin/kexec";

/// The command that loads the next kernel. Only with the call for files does the running kernel check a signature, as Secure Boot demands.
pub(super) fn loader(kernel: Option<&Kernel>) -> Result<Command, Fail> {
    if !Path::new(KEXEC).exists() {
        return Err(Fail::said(
            "--kexec needs the program kexec",
            "run `apt install kexec-tools`",
        ));
    }
    let Some((kernel, next)) = kernel.and_then(|kernel| Some((kernel, kernel.next.as_ref()?)))
    else {
        return Err(Fail::said(
            "/boot does not tell which kernel boots next",
            "reboot without --kexec",
        ));
    };
    let mut command = Command::new(KEXEC);
    command.args(["--kexec-file-syscall", "--load"]);
    command.arg(format!("/boot/vmlinuz-{next}"));
    let initrd = format!("/boot/initrd.img-{next}");
    command.args(
        Path::new(&initrd)
            .exists()
            .then(|| format!("--initrd={initrd}")),
    );
    command.arg(match &kernel.next_options {
        Some(options) => format!("--command-line={options}"),
        None => "--reuse-cmdline".to_owned(),
    });
    Ok(command)
}

/// Takes the loaded kernel away again. Otherwise the next plain reboot would start it.
pub(super) fn unload() -> Result<(), Fail> {
    run(Command::new(KEXEC).args(["--kexec-file-syscall", "--unload"])).map(drop)
}

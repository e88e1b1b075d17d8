// SPDX-License-Identifier: MIT OR Apache-2.0

//! The commands for manifests are a program of their own, because the types of Kubernetes take long to compile.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use unum_api::pods::PROGRAM;

use crate::fail::Fail;

/// Becomes that program, with the same arguments. In a build directory it lies beside this one.
pub(crate) fn run() -> Fail {
    let beside = env::current_exe()
        .ok()
        .map(|own| own.with_file_name("ssi-pods"))
        .filter(|path| path.exists());
    Fail::unrunnable(
        PROGRAM,
        &Command::new(beside.unwrap_or_else(|| PROGRAM.into()))
            .args(env::args_os().skip(1))
            .exec(),
    )
}

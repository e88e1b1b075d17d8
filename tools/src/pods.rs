// SPDX-License-Identifier: MIT OR Apache-2.0

//! The commands for manifests are a program of their own, because the types of Kubernetes take long to compile.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use unum_api::pods::PROGRAM;

use crate::fail::Fail;

/// Becomes that program, with the same arguments.
pub(crate) fn run() -> Fail {
    Fail::unrunnable(
        PROGRAM,
        &Command::new(unum_api::helper("ssi-pods"))
            .args(env::args_os().skip(1))
            .exec(),
    )
}

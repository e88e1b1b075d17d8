// SPDX-License-Identifier: MIT OR Apache-2.0

//! Writes manual pages, which are generated from the command line arguments.

use std::path::{Path, PathBuf};

use clap::{Args, Command};

use crate::fail::Fail;

/// `ssictl man`.
#[derive(Args, Debug)]
pub(crate) struct Man {
    /// Directory for the manual pages
    pub(crate) dir: PathBuf,
}

/// Writes a manual page for the tool and one for each command.
pub(crate) fn man(a: &Man, ssictl: Command) -> Result<(), Fail> {
    let write = |dir: &Path| {
        std::fs::create_dir_all(dir)?;
        clap_mangen::generate_to(ssictl, dir)
    };
    write(&a.dir).map_err(|e| Fail::other(&e))
}

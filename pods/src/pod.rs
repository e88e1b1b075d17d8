// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs one pod, as the main process of its unit. It reads the file `order` and writes the file `status`, so it needs neither the
//! agent nor `ssid` once it has its images.

pub mod claims;
mod container;
mod files;
mod lacking;
pub mod order;
mod probe;
pub mod run;
mod scratch;
mod spec;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use unum_api::pods::SLICES;

use crate::machine::{self, LIB, RUN, SOON, Unit, names_in};

/// The network of podman in which the pods of a node are, and its interface.
pub const NETWORK: &str = "unum";
pub const BRIDGE: &str = "unum0";

/// What a pod has on its node.
#[derive(Clone, Copy)]
pub struct Place<'a>(pub &'a str);

impl Place<'_> {
    /// Also those from before a boot.
    pub fn all() -> impl Iterator<Item = String> {
        names_in(Place("").run()).chain(names_in(Place("").lib()))
    }

    pub fn run(self) -> PathBuf {
        Path::new(RUN).join("pods").join(self.0)
    }

    /// It exists while podman may know the pod.
    pub fn lib(self) -> PathBuf {
        Path::new(LIB).join("pods").join(self.0)
    }

    pub fn status(self) -> PathBuf {
        self.run().join("status")
    }

    pub fn unit(self) -> Unit {
        Unit(format!("unum-pod-{}.service", self.0))
    }

    pub fn container(self, name: &str) -> String {
        format!("{}-{name}", self.0)
    }

    /// The secret in which podman gets some variables of the pod.
    fn secret(self) -> String {
        format!("unum-{}", self.0)
    }

    fn remove_secret(self) -> Result<()> {
        machine::run(
            SOON,
            &["podman", "secret", "rm", "--ignore", &self.secret()],
        )
        .map(drop)
    }

    /// Kills its containers, and deletes their files.
    pub fn remove(self) -> Result<()> {
        drop(fs::remove_file(self.status()));
        if self.lib().exists() {
            machine::run(
                SOON,
                &[
                    "podman", "pod", "rm", "--force", "--ignore", "--time=0", self.0,
                ],
            )?;
            self.remove_secret()?;
            scratch::unmount(self)?;
            fs::remove_dir_all(self.lib())?;
        }
        let mut marks = names_in(SLICES)
            .map(|name| Path::new(SLICES).join(name))
            .filter(|mark| fs::read(mark).is_ok_and(|of| of == self.0.as_bytes()));
        Ok(marks.try_for_each(fs::remove_file)?)
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads the files of `-f`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::manifest::{self, Fault, MAX_BYTES, Manifest};
use crate::state::daemon::{Exit, Fail};

const MAX_MESSAGES: usize = 20;

fn contents(path: &Path) -> io::Result<Vec<u8>> {
    let (from, mut bytes): (Box<dyn Read>, _) = (
        if path == "-" {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path)?)
        },
        Vec::new(),
    );
    from.take(MAX_BYTES as u64 + 1)
        .read_to_end(&mut bytes)
        .map(|_| bytes)
}

fn files_of(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.into()]);
    }
    let mut all = fs::read_dir(path)?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    all.retain(|file| {
        file.extension()
            .is_some_and(|end| ["yaml", "yml", "json"].iter().any(|known| end == *known))
    });
    all.sort();
    Ok(all)
}

pub fn read(paths: &[PathBuf]) -> Result<Vec<Manifest>> {
    let (mut all, mut lines, mut seen) = (Vec::new(), Vec::new(), BTreeMap::new());
    let unreadable = |path: &Path| {
        format!(
            "cannot read {}{}",
            path.display(),
            if path.to_string_lossy().contains("://") {
                " (download it first)"
            } else {
                ""
            }
        )
    };
    for path in paths {
        for file in files_of(path).with_context(|| unreadable(path))? {
            match manifest::read(
                &file.to_string_lossy(),
                &contents(&file).with_context(|| unreadable(&file))?,
            ) {
                Ok(found) => all.extend(found),
                Err(faults) => lines.extend(faults),
            }
        }
    }
    all.retain(
        |one| match seen.insert(one.kind.key(&one.name), one.body.clone()) {
            Some(earlier) => {
                lines.extend((earlier != one.body).then(|| {
                    one.locate(&Fault::at(
                        "metadata.name",
                        format!("an earlier {} has this name", one.kind),
                    ))
                }));
                false
            }
            None => true,
        },
    );
    if all.is_empty() && lines.is_empty() {
        lines.push("the files have no objects".into());
    }
    lines.truncate(MAX_MESSAGES);
    if lines.is_empty() {
        Ok(all)
    } else {
        Err(Fail {
            exit: Exit::Refused,
            lines,
            reason: None,
        }
        .into())
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads the files of `-f`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::manifest::{Fault, Found, MAX_BYTES};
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

pub fn read(paths: &[PathBuf], namespace: Option<&str>) -> Result<Found> {
    let mut found = Found::default();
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
            found.read(
                &file.to_string_lossy(),
                &contents(&file).with_context(|| unreadable(&file))?,
                namespace,
            );
        }
    }
    let mut places = BTreeMap::new();
    for one in std::mem::take(&mut found.objects) {
        let at = *places
            .entry(one.kind.key(&one.id))
            .or_insert(found.objects.len());
        match found.objects.get_mut(at) {
            Some(earlier) if earlier.body == one.body => {}
            Some(earlier) => {
                let text = format!(
                    "this takes the place of an earlier {} of this name",
                    one.kind
                );
                found
                    .warnings
                    .push(one.locate(&Fault::at("metadata.name", text)));
                *earlier = one;
            }
            None => found.objects.push(one),
        }
    }
    let mut lines = std::mem::take(&mut found.errors);
    if found.objects.is_empty() && found.warnings.is_empty() && lines.is_empty() {
        lines.push("the files have no objects".into());
    }
    if lines.len() > MAX_MESSAGES {
        let more = lines.split_off(MAX_MESSAGES).len();
        lines.push(format!("{more} more of these are not shown"));
    }
    if lines.is_empty() {
        Ok(found)
    } else {
        Err(Fail {
            exit: Exit::Refused,
            lines,
            reason: None,
        }
        .into())
    }
}

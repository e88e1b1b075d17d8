// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads the files of `-f`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::manifest::{Fault, Found, MAX_BYTES, is_foreign};
use crate::state::daemon::{Exit, Fail};

const MAX_MESSAGES: usize = 20;
const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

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

/// Reads a file that a Kustomization names. Like kustomize, it stays in its directory: a ConfigMap would show any file to all users.
fn listed(kustomization: &Path, name: &str) -> io::Result<Vec<u8>> {
    let top = kustomization.with_file_name(".").canonicalize()?;
    match top.join(name).canonicalize() {
        Ok(file) if kustomization != "-" && file.starts_with(top) && file.is_file() => {
            contents(&file)
        }
        Err(e) if !name.contains(':') => Err(e),
        _ => Err(io::Error::other(
            "it is no file in the directory of the Kustomization: apply the output of `kustomize build`",
        )),
    }
}

fn files_of(path: &Path) -> io::Result<Vec<PathBuf>> {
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
    let (mut found, mut skipped) = (Found::default(), Vec::new());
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
    let load = |file: &Path| contents(file).with_context(|| unreadable(file));
    for path in paths {
        let mut own = KUSTOMIZATIONS.iter().map(|name| path.join(name));
        let path = &own.find(|file| file.exists()).unwrap_or(path.clone());
        if !path.is_dir() {
            let (name, bytes) = (path.to_string_lossy(), load(path)?);
            found.read_file(&name, &bytes, namespace, &|name| listed(path, name));
            continue;
        }
        for file in files_of(path).with_context(|| unreadable(path))? {
            let (name, bytes) = (file.to_string_lossy(), load(&file)?);
            if is_foreign(&bytes) {
                skipped.push(format!(
                    "{name}: is skipped: it has no kind and no apiVersion"
                ));
            } else {
                found.read(&name, &bytes, namespace);
            }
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
    found.warnings.extend(skipped);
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

#[test]
fn a_directory_gives_what_its_kustomization_lists() {
    let top = std::env::temp_dir().join(format!("ssi-pods-{}", fastrand::u64(..)));
    let with = |name: &str, text: &str| {
        fs::create_dir_all(&top)?;
        fs::write(top.join(name), text)?;
        read(std::slice::from_ref(&top), None).map(|it| (it.objects.len(), it.warnings.len()))
    };
    assert!(with("other.yaml", "a: b").is_err());
    assert_eq!(with("a.yaml", crate::manifest::tests::WEB).unwrap(), (2, 1));
    assert!(with("b.yaml", "kind: Job").is_err());
    let list = |text| with("kustomization.yaml", text).ok();
    assert_eq!(list("resources: [a.yaml]\ncomponents:"), Some((2, 0)));
    assert_eq!(list("resources: [a.yaml, absent.yaml]"), None);
    assert_eq!(list("resources: [a.yaml, kustomization.yaml]"), None);
    assert_eq!(list("nameSuffix: a"), None);
    std::os::unix::fs::symlink("/etc/passwd", top.join("link")).unwrap();
    let generator = "kind: Kustomization\nconfigMapGenerator:\n- name: a\n  files: ";
    let generated = |name| with("kustomization.yaml", &format!("{generator}[{name}]"));
    assert!(generated("b.yaml").is_ok() && generated("link").is_err());
    fs::remove_dir_all(&top).unwrap();
}

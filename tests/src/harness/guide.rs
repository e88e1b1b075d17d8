// SPDX-License-Identifier: MIT OR Apache-2.0

//! Extracts the shell commands from the administrator's guide. Tests run exactly these commands.
//!
//! Those that people type one after the other are indented. Those between fences are for machines with packages, or for
//! some machines only; tests run a part of them.

use anyhow::{Context, Result};

const GUIDE: &str = concat!(
    include_str!("../../../Documentation/admin/tutorial.md"),
    include_str!("../../../Documentation/admin/without-packages.md"),
    include_str!("../../../Documentation/admin/cluster.md"),
    include_str!("../../../Documentation/admin/sessions.md"),
    include_str!("../../../Documentation/admin/upgrade.md"),
    include_str!("../../../Documentation/admin/backup.md"),
    include_str!("../../../Documentation/admin/repair.md"),
    include_str!("../../../Documentation/admin/drain.md"),
    include_str!("../../../Documentation/admin/accounts.md"),
    include_str!("../../../Documentation/user/files.md"),
);

/// The lines below a heading, up to the next section.
fn below(heading: &str) -> impl Iterator<Item = &'static str> {
    let lines = GUIDE.lines().skip_while(move |line| *line != heading);
    lines.skip(1).take_while(|line| !line.starts_with("## "))
}

/// The commands in each indented block below a heading, unchanged. `typed` finds the command in a line of the block.
fn blocks(
    heading: &str,
    typed: impl Fn(&'static str) -> Option<&'static str>,
) -> Vec<Vec<&'static str>> {
    let mut blocks = vec![Vec::new()];
    for line in below(heading) {
        match (typed(line), blocks.last_mut()) {
            (Some(typed), Some(block)) => block.push(typed),
            (None, Some(block)) if !line.starts_with("    ") && !block.is_empty() => {
                blocks.push(Vec::new());
            }
            _ => {}
        }
    }
    blocks.retain(|block| !block.is_empty());
    blocks
}

/// A command of root, unless it is one of `ssictl`.
fn of_root(line: &'static str) -> Option<&'static str> {
    let typed = line.strip_prefix("    # ")?;
    (!typed.starts_with("ssictl ")).then_some(typed)
}

/// A command of anybody.
fn of_all(line: &'static str) -> Option<&'static str> {
    line.strip_prefix("    # ")
        .or_else(|| line.strip_prefix("    $ "))
}

/// The commands in each block between fences below a heading.
fn fenced(heading: &str) -> Vec<Vec<&'static str>> {
    let lines = below(heading);
    let mut blocks = Vec::new();
    let mut open = None;
    for line in lines {
        if line == "```" {
            match open.take() {
                Some(block) => blocks.push(block),
                None => open = Some(Vec::new()),
            }
        } else if let (Some(block), Some(typed)) = (&mut open, line.strip_prefix("# ")) {
            block.push(typed);
        }
    }
    blocks
}

fn block_of(blocks: &[Vec<&str>], heading: &str, block: usize) -> Result<String> {
    let lines = blocks
        .get(block)
        .with_context(|| format!("the guide has no commands in block {block} of {heading:?}"))?;
    Ok(format!("set -e\n{}", lines.join("\n")))
}

/// The commands in one block of a section, counted from 0, as a script that ends with the first command that fails.
/// Those of `ssictl` are left out.
pub(crate) fn script(section: &str, block: usize) -> Result<String> {
    let heading = format!("## {section}");
    block_of(&blocks(&heading, of_root), &heading, block)
}

/// Like [`script`], with the commands of `ssictl`, and for any heading.
pub(crate) fn whole_script(heading: &str, block: usize) -> Result<String> {
    block_of(&blocks(heading, of_all), heading, block)
}

/// Like [`whole_script`], for a block between fences.
pub(crate) fn fenced_script(heading: &str, block: usize) -> Result<String> {
    block_of(&fenced(heading), heading, block)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests `systemd-install`, `-damaged`, `-restore` and `-upgrade`, `installed-by-hand` and `access-restart` run
    /// all indented commands of root.
    #[test]
    fn every_block_is_known() {
        let headings = GUIDE.lines().filter_map(|line| line.strip_prefix("## "));
        let counts = headings.map(|section| {
            let heading = format!("## {section}");
            (section, blocks(&heading, of_root).len())
        });
        let some: Vec<_> = counts.filter(|(_, count)| *count > 0).collect();
        let known = [
            ("Install by hand", 1),
            ("Replace the module", 1),
            ("Remove by hand", 1),
            ("Back up", 2),
            ("Volumes", 1),
            ("A node does not start", 1),
            ("Attach from another machine", 1),
        ];
        assert_eq!(some, known);
        let first = script("Back up", 0).unwrap();
        let wanted = "set -e\nsystemctl stop ssid\n(umask 77; tar -C /var/lib/ssid -cf ssid.tar .)\nsystemctl start ssid";
        assert_eq!(first, wanted);
        assert!(script("Back up", 2).is_err() && script("No such", 0).is_err());
    }

    /// Who writes a new block decides whether a test can run it.
    #[test]
    fn every_fenced_block_is_known() {
        let headings = GUIDE.lines().filter(|line| line.starts_with("## "));
        let counts = headings.map(|heading| (heading, fenced(heading).len()));
        let some: Vec<_> = counts.filter(|(_, count)| *count > 0).collect();
        let known = [
            ("## Build", 1),
            // `tests/dkms`, and all of `installed-*` but `installed-by-hand`.
            ("## Install the packages", 2),
            ("## Share /home", 2),
            ("## Install by hand", 1),
            ("## Remove Unum", 1),
            ("## A kernel update or a new release", 1),
            // `installed-upgrade`
            ("## Without a reboot", 1),
            ("## From 0.4.0", 1),
            ("## Back up", 1),
            ("## When a node leaves", 1),
            ("## ssh between nodes", 1),
        ];
        assert_eq!(some, known);
        // `installed-remove`
        let remove = fenced_script("## Remove Unum", 0).unwrap();
        assert_eq!(remove, "set -e\napt purge 'unum*'\nreboot");
    }

    #[test]
    fn a_section_ends_at_the_next_one() {
        let found = whole_script("## Make the cluster", 0).unwrap();
        assert_eq!(found, "set -e\nssictl cluster init");
        let copy = whole_script("## Install by hand", 0).unwrap();
        assert!(copy.contains("| ssh USER@10.0.0.2 "), "{copy}");
        assert!(whole_script("## Install by hand", 2).is_err());
    }
}

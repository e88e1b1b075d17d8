// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps the table of `Documentation/figures.md`, and those of its rows that the README repeats.

use std::fs;

use anyhow::Result;
use ssi_tests::harness::cluster::top;

use super::{Aim, Figure, median};

/// The benchmarks of that table.
pub(super) const NAMES: [&str; 5] = ["reboot", "growth", "cost", "moves", "crowd"];
const PAGES: [&str; 2] = ["Documentation/figures.md", "README.md"];
const HEADING: &str = "| figure | median (range) | aim | measured |\n|---|---|---|---|\n";

/// With three significant digits at most.
pub(super) fn rounded(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    format!("{value:.decimals$}")
}

fn row(figure: &Figure) -> String {
    let [low, high] =
        [f64::min, f64::max].map(|of| figure.ratios.iter().copied().fold(f64::NAN, of));
    let [middle, low, high] = [median(&figure.ratios), low, high].map(rounded);
    let aim = match figure.aim {
        Aim::AtMost(aim) => format!("at most {aim}"),
        Aim::AtLeast(aim) => format!("at least {aim}"),
    };
    let verdict = if figure.is_reached() {
        ""
    } else {
        ": **missed**"
    };
    let (name, rounds) = (&figure.name, figure.ratios.len());
    let range = match rounds {
        1 => "one round".to_owned(),
        _ => format!("{low} to {high} in {rounds} rounds"),
    };
    format!(
        "| {name} | {middle} ({range}) | {aim}{verdict} | {} |",
        figure.beside
    )
}

/// The text before the rows, the rows, and the text after them.
fn parts(page: &str) -> Option<(&str, Vec<&str>, &str)> {
    let (before, rest) = page.split_at(page.find(HEADING)? + HEADING.len());
    let rows = Vec::from_iter(rest.lines().take_while(|line| line.starts_with('|')));
    let bytes = rows.iter().map(|row| row.len() + 1).sum();
    Some((before, rows, rest.get(bytes..)?))
}

/// Replaces the row of a figure. A new one is added to the whole table.
pub(super) fn record(figure: &Figure) -> Result<()> {
    let (new, start) = (row(figure), format!("| {} |", figure.name));
    for name in PAGES {
        let path = top()?.join(name);
        let page = fs::read_to_string(&path)?;
        let (before, mut rows, after) =
            parts(&page).ok_or_else(|| anyhow::anyhow!("{name} has no table"))?;
        match rows.iter_mut().find(|row| row.starts_with(&start)) {
            Some(old) => *old = &new,
            None => rows.extend((name == PAGES[0]).then_some(new.as_str())),
        }
        let rows = String::from_iter(rows.iter().map(|row| format!("{row}\n")));
        fs::write(&path, [before, &rows, after].concat())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_readme_has_no_other_figures_than_the_table() {
        let [figures, readme] =
            PAGES.map(|name| fs::read_to_string(top().unwrap().join(name)).unwrap());
        let ((_, all, _), (before, some, after)) =
            (parts(&figures).unwrap(), parts(&readme).unwrap());
        assert!(!some.is_empty());
        for row in some {
            assert!(all.contains(&row), "{} lacks {row}", PAGES[0]);
        }
        let words = Vec::from_iter([before, after].into_iter().flat_map(str::split_whitespace));
        for pair in words.windows(2) {
            let unit = pair[1].trim_end_matches(['.', ',', ':']);
            let is_figure =
                pair[0].parse::<f64>().is_ok() && ["ms", "µs", "times", "MiB/s"].contains(&unit);
            assert!(!is_figure, "the README says {pair:?} outside of its table");
        }
    }
}

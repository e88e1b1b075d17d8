// SPDX-License-Identifier: MIT OR Apache-2.0

//! Filters for the log. Administrators name parts of the daemon in them, so a part that has moved keeps its old name.

use tracing::level_filters::LevelFilter;

use crate::base::config::DEFAULT_LOG;

/// The crates that write to the log. A filter may name one by the beginning of its name.
const CRATES: [&str; 9] = [
    "ssid",
    "unum_raft",
    "openraft",
    "aya_obj",
    "mio",
    "netlink_sys",
    "rustls",
    "tokio",
    "zbus",
];

/// Former names of parts, and their names today. A directive for a former name also counts for all parts below it. The
/// name `ssid` stands for all code of the daemon.
const FORMER: &[(&str, &str)] = &[
    ("ssid", "unum_raft"),
    ("ssid::agree", "unum_raft"),
    ("ssid::agree::accusation", "unum_raft::misbehaviour"),
    ("ssid::agree::keeper", "unum_raft::lock_client"),
    ("ssid::agree::lease", "unum_raft::lock_client"),
    ("ssid::arrive", "ssid::migration::target"),
    ("ssid::audit", "ssid::base::audit"),
    ("ssid::cluster", "ssid::accounts"),
    ("ssid::cluster", "ssid::addresses"),
    ("ssid::cluster", "ssid::drain"),
    ("ssid::cluster", "ssid::locks"),
    ("ssid::cluster", "ssid::placement"),
    ("ssid::cluster", "ssid::ports::servers"),
    ("ssid::cluster::accounts", "ssid::accounts"),
    ("ssid::cluster::addresses", "ssid::addresses"),
    ("ssid::cluster::ports", "ssid::ports::servers"),
    ("ssid::conn", "ssid::transport::control_stream"),
    ("ssid::council", "ssid::membership"),
    ("ssid::council::certify", "ssid::membership::certificates"),
    ("ssid::council::follow", "ssid::membership::apply"),
    ("ssid::council::lookout", "ssid::membership::misbehaviour"),
    ("ssid::council::seal", "ssid::membership::ca_key"),
    ("ssid::council::steward", "ssid::membership::reconcile"),
    ("ssid::council::warden", "ssid::membership::fencing"),
    ("ssid::council::witness", "ssid::membership::misbehaviour"),
    ("ssid::daemon", "ssid::node"),
    ("ssid::depart", "ssid::migration::source"),
    ("ssid::kmod", "ssid::module"),
    ("ssid::metrics", "ssid::frontend::http"),
    ("ssid::net", "ssid::transport::network"),
    ("ssid::peer", "ssid::transport::peer"),
    ("ssid::proc", "ssid::process::proc"),
    ("ssid::serve", "ssid::frontend::varlink"),
    ("ssid::service", "ssid::node::systemd"),
    ("ssid::sockets", "ssid::base::sockets"),
    ("ssid::stage", "ssid::cluster::lifecycle"),
    ("ssid::stub", "ssid::migration::stub"),
];

/// Whether a directive is a bare word that is neither a level nor a module. The filter would take it for a module, and
/// log nothing else.
fn is_unknown(directive: &str) -> bool {
    !directive.contains(['=', '[', ':'])
        && directive.parse::<LevelFilter>().is_err()
        && !CRATES.iter().any(|name| name.starts_with(directive))
}

/// Checks that a filter has no unknown word.
///
/// # Errors
/// Names the first one.
pub fn check_words(filter: &str) -> Result<(), String> {
    match filter.split(',').map(str::trim).find(|d| is_unknown(d)) {
        Some(word) => Err(format!(
            "log: {word:?} is neither a level (off, error, warn, info, debug, trace) nor a module"
        )),
        None => Ok(()),
    }
}

/// Drops the unknown words of a filter. One was probably meant as the level, so the default applies unless there is another.
pub fn without_unknown_words(filter: &str) -> String {
    let (unknown, mut known): (Vec<_>, Vec<_>) = filter
        .split(',')
        .map(str::trim)
        .partition(|d| is_unknown(d));
    if !unknown.is_empty() {
        known.insert(0, DEFAULT_LOG);
    }
    known.join(",")
}

/// Adds directives with today's names to a filter that has former names. They come first, so that a directive in which
/// the administrator uses today's name decides.
pub fn with_current_names(filter: &str) -> String {
    let directives = filter.split(',').map(str::trim);
    let split = directives
        .clone()
        .map(|d| d.split_at(d.find(['=', '[']).unwrap_or(d.len())));
    let mut split = Vec::from_iter(split);
    // If a part and one below it lead to the same name, the one below decides.
    split.sort_by_key(|(target, _)| target.len());
    let added = split
        .iter()
        .flat_map(|(target, rest)| current(target).into_iter().map(move |name| name + *rest));
    let all = added.chain(directives.map(str::to_owned));
    all.collect::<Vec<_>>().join(",")
}

/// Today's names of a part with a former name, or of a part below it.
fn current(target: &str) -> Vec<String> {
    let found = FORMER.iter().filter_map(|(former, current)| {
        let below = target.strip_prefix(former)?;
        // Parts below `ssid` itself have names of their own.
        let is_below = below.starts_with("::") && *former != "ssid";
        (below.is_empty() || is_below).then(|| (former, format!("{current}{below}")))
    });
    let longest = found.clone().map(|(former, _)| former.len()).max();
    let found = found.filter(|(former, _)| Some(former.len()) == longest);
    found.map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing::subscriber::with_default;
    use tracing_subscriber::prelude::*;
    use tracing_subscriber::{EnvFilter, registry};

    use super::*;

    #[test]
    fn former_names_cover_what_they_covered() {
        macro_rules! shows {
            ($filter:literal, $target:literal, $level:ident) => {{
                let filter = EnvFilter::try_new(with_current_names($filter)).unwrap();
                with_default(registry().with(filter), || {
                    tracing::enabled!(target: $target, Level::$level)
                })
            }};
        }
        assert!(shows!("ssid=info", "unum_raft::log", INFO));
        assert!(shows!("ssid=info", "ssid::node", INFO));
        assert!(!shows!("ssid=info", "unum_raft::log", DEBUG));
        assert!(!shows!("ssid=info", "openraft", ERROR));
        assert!(!shows!("ssid=info,unum_raft=error", "unum_raft", WARN));
        assert!(shows!("ssid::agree=debug", "unum_raft::recovery", DEBUG));
        assert!(shows!("ssid::cluster=info", "ssid::drain::untied", INFO));
        assert!(shows!(
            "ssid::cluster::moves",
            "ssid::placement::moves",
            INFO
        ));
        assert!(shows!(
            "warn, ssid::council::seal=debug",
            "ssid::membership::ca_key",
            DEBUG
        ));
        assert!(shows!(
            "ssid::peer::task=trace",
            "ssid::transport::peer::task::links",
            TRACE
        ));
    }

    #[test]
    fn unknown_words_are_named_and_do_not_silence_the_log() {
        for good in [
            "",
            "WARN",
            "3",
            "off",
            "ssid",
            "info,openraft",
            "ssid::node",
            "other=debug",
        ] {
            assert_eq!(check_words(good), Ok(()));
            assert_eq!(without_unknown_words(good), good);
        }
        for (bad, level) in [
            ("warning", LevelFilter::INFO),
            ("error, warning", LevelFilter::ERROR),
        ] {
            assert!(check_words(bad).unwrap_err().contains("\"warning\""));
            let filter = EnvFilter::try_new(without_unknown_words(bad)).unwrap();
            assert!(
                filter
                    .to_string()
                    .split(',')
                    .any(|d| d == level.to_string()),
                "{filter}"
            );
        }
    }

    #[test]
    fn other_filters_stay_as_they_are() {
        for filter in [
            "",
            "info,openraft=error",
            "ssid::membership=debug",
            "ssidx=info",
        ] {
            assert_eq!(with_current_names(filter), filter);
        }
    }
}

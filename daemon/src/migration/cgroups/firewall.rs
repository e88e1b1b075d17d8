// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the cgroups that rules of the firewall name, as with `NFTSet=`. Such a rule would not match a new cgroup. Blocks.

use std::path::Path;

use crate::base::command;
use crate::process::cgroup_limits::levels;

/// The modules that match packets by their cgroup, and the commands that list their rules.
const MATCHERS: [(&str, &[&str]); 3] = [
    ("nft_socket", &["nft", "list", "ruleset"]),
    ("xt_cgroup", &["iptables-save"]),
    ("xt_cgroup", &["ip6tables-save"]),
];

fn named_in<'a>(rules: &str, cgroup: &'a str) -> Option<&'a str> {
    // iptables-save doubles the backslashes in the names of units.
    let plain = |path: &str| path.trim_matches('/').replace('\\', "");
    let paths = rules
        .split([' ', '\n', '"'])
        .filter(|_| rules.contains("cgroup"));
    let paths = Vec::from_iter(paths.map(plain));
    levels(cgroup).find(|level| paths.contains(&plain(level)))
}

/// The innermost of the [`levels`] of a cgroup that a rule names.
pub(super) fn named_level(cgroup: &str) -> Option<&str> {
    levels(cgroup).next()?;
    let is_loaded = |module| Path::new("/sys/module").join(module).exists();
    let mut in_use = MATCHERS.into_iter().filter(|one| is_loaded(one.0));
    in_use.find_map(|(_, list)| {
        let rules = command::output(["10"].iter().chain(list)).ok()?;
        named_in(&String::from_utf8_lossy(&rules), cgroup)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_counts_for_the_cgroups_below_the_one_that_it_names() {
        for rules in [
            "socket cgroupv2 level 2 \"lab.slice/job.scope\" drop\n",
            "type cgroupsv2\nelements = { \"a.slice\",\n\t\"lab.slice/job.scope\" }\n",
            "-A OUTPUT -m cgroup --path /lab.slice/job.scope -j DROP\n",
        ] {
            let named = named_in(rules, "/lab.slice/job.scope/part");
            assert_eq!(named, Some("/lab.slice/job.scope"), "{rules}");
            assert_eq!(named_in(rules, "/lab.slice/other.scope"), None);
        }
    }
}

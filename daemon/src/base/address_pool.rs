// SPDX-License-Identifier: MIT OR Apache-2.0

//! The IPv4 addresses that programs may have as their own.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

/// Addresses that the administrator has set aside for programs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressPool(Vec<RangeInclusive<Ipv4Addr>>);

impl AddressPool {
    /// Parses addresses like `10.0.0.7`, and ranges like `10.0.0.100-10.0.0.199`.
    ///
    /// # Errors
    /// Says which entry is neither.
    pub fn parse(entries: &[String]) -> Result<Self, String> {
        let range = |text: &String| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            let range = first.parse().ok().zip(last.parse().ok());
            let range = range.map(|(first, last)| first..=last);
            range.filter(|r| !r.is_empty()).ok_or_else(|| {
                format!("addresses: {text:?} is neither an IPv4 address nor a range FIRST-LAST")
            })
        };
        entries
            .iter()
            .map(range)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// Checks that programs may have this address.
    ///
    /// # Errors
    /// Says which addresses they may have.
    pub fn check(&self, address: Ipv4Addr) -> Result<(), String> {
        if self.0.iter().any(|range| range.contains(&address)) {
            return Ok(());
        }
        if self.0.is_empty() {
            return Err("it has no addresses for programs (addresses in ssid.toml)".to_owned());
        }
        let ranges = self.0.iter().map(|r| format!("{}-{}", r.start(), r.end()));
        let ranges = ranges.collect::<Vec<_>>().join(", ");
        Err(format!(
            "{address} is not among its addresses for programs: {ranges}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(entries: &[&str]) -> Result<AddressPool, String> {
        AddressPool::parse(&entries.iter().map(|e| (*e).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn a_pool_has_the_ends_of_its_ranges_and_nothing_beyond() {
        let pool = pool(&["10.0.0.7", "10.0.0.250-10.0.1.3"]).unwrap();
        let has = |text: &str| pool.check(text.parse().unwrap()).is_ok();
        assert!(has("10.0.0.7") && has("10.0.0.250") && has("10.0.1.3"));
        assert!(!has("10.0.0.8") && !has("10.0.0.249") && !has("10.0.1.4"));
        let none = AddressPool::default().check(Ipv4Addr::LOCALHOST);
        assert!(none.unwrap_err().contains("ssid.toml"));
    }

    #[test]
    fn other_entries_are_named() {
        for entry in ["", "10.0.0.9-10.0.0.1", "10.0.0.0/24", "::1", "10.0.0.1-"] {
            assert!(pool(&[entry]).unwrap_err().contains(entry));
        }
    }
}

// SPDX-License-Identifier: MIT OR Apache-2.0

//! The policies for choosing a node for a program.

use crate::failure::Failure;

/// A policy for choosing a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// The node on which the program gets the largest share of a processor.
    #[default]
    LeastLoaded,
    /// All nodes in turn; nodes with more free processors are chosen more often.
    WeightedRoundRobin,
    /// The node with the fewest connections per processor.
    LeastConnections,
    /// The node with the best combination of processors, memory and stalls.
    ResourceBased,
}

impl Policy {
    /// All policies with their names in the interface.
    pub const ALL: [(&'static str, Policy); 4] = [
        ("least_loaded", Policy::LeastLoaded),
        ("weighted_round_robin", Policy::WeightedRoundRobin),
        ("least_connections", Policy::LeastConnections),
        ("resource_based", Policy::ResourceBased),
    ];

    /// Its name in the interface.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].0
    }

    /// The policy that a caller has named, or else the default.
    ///
    /// # Errors
    /// `no-policy`.
    pub fn chosen(name: Option<&str>) -> Result<Self, Failure> {
        let name = name.unwrap_or(Self::default().name());
        Self::named(name).ok_or_else(|| {
            let names = Self::ALL.map(|(name, _)| name).join(", ");
            Failure::declined(
                "no-policy",
                format!("there is no policy {name}, only {names}"),
            )
        })
    }

    /// The policy with this name, if there is one.
    pub fn named(name: &str) -> Option<Self> {
        let found = Self::ALL.iter().find(|(n, _)| *n == name);
        found.map(|(_, policy)| *policy)
    }
}

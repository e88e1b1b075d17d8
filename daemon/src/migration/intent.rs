// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a command wants of a move. The plans of two ways of moving differ only where their intents do.

/// Where the processes go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Medium {
    /// Another node, in a live move.
    Node,
    /// An image on the disk of this machine.
    Disk,
    /// An image that goes to an edge node, or comes from one.
    Edge,
}

/// The harm that is better than a refusal. Each level includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Accepts {
    Nothing,
    /// Changes and losses that concern only the program.
    Losses,
    /// Limits of cgroups that become looser, which takes an administrator.
    LooserLimits,
    /// A refused program would end with its machine.
    Anything,
}

/// One way of moving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Intent {
    pub to: Medium,
    /// Whether the source remains in reach, so that it can keep files open for the processes.
    pub forwards: bool,
    /// Whether the closed temporary files of the user go along.
    pub takes_files: bool,
    /// Whether listening unix sockets stay, because the target could not bind them in an earlier attempt.
    pub leaves_listeners: bool,
    /// Whether open files go along as in a drain only for the sake of a listener. The source keeps open what cannot.
    pub follows_listener: bool,
    /// Whether the processes go on on this machine, and only once. Then they can keep their connections to other machines.
    pub returns: bool,
    /// Whether they return into a unit that confines them as now, by its mounts and by the filters of its cgroup.
    pub in_unit: bool,
    /// Whether the processes would end with their node if they stayed. Then split files and `sudoers` refuse nothing.
    pub is_last_chance: bool,
    pub accepts: Accepts,
}

impl Intent {
    pub(crate) const MIGRATE: Self = Self {
        to: Medium::Node,
        forwards: true,
        takes_files: false,
        leaves_listeners: false,
        follows_listener: false,
        returns: false,
        in_unit: false,
        is_last_chance: false,
        accepts: Accepts::Losses,
    };
    pub(crate) const BALANCE: Self = Self {
        accepts: Accepts::Nothing,
        ..Self::MIGRATE
    };
    /// A drain, or the way back from one.
    pub(crate) const DRAIN: Self = Self {
        forwards: false,
        takes_files: true,
        accepts: Accepts::LooserLimits,
        ..Self::MIGRATE
    };
    pub(crate) const SUSPEND: Self = Self {
        to: Medium::Disk,
        accepts: Accepts::Losses,
        ..Self::DRAIN
    };
    /// A single checkpoint, or one of a protection.
    pub(crate) const CHECKPOINT: Self = Self {
        takes_files: false,
        ..Self::SUSPEND
    };
    pub(crate) const PARK: Self = Self {
        returns: true,
        accepts: Accepts::Anything,
        ..Self::SUSPEND
    };
    pub(crate) const EDGE: Self = Self {
        to: Medium::Edge,
        accepts: Accepts::Nothing,
        ..Self::CHECKPOINT
    };
    /// The move from an edge node that sleeps or shuts down.
    pub(crate) const EVICTION: Self = Self {
        accepts: Accepts::Anything,
        ..Self::EDGE
    };

    /// The intent with the rights of the user who has asked.
    pub(crate) fn asked_by(mut self, is_admin: bool) -> Self {
        if is_admin && self.accepts == Accepts::Losses {
            self.accepts = Accepts::LooserLimits;
        }
        self
    }

    /// The intent to take a listener along, and so all other open files that can go.
    pub(crate) fn with_listener(self) -> Self {
        Self {
            forwards: false,
            follows_listener: true,
            ..self
        }
    }

    /// Whether nobody has asked for the move.
    pub(crate) fn is_automatic(self) -> bool {
        self == Self::BALANCE
    }
}

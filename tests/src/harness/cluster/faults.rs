// SPDX-License-Identifier: MIT OR Apache-2.0

//! Faults of nodes and wires, made on purpose.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Cluster, Node, locked};

/// Longest time for a boot, and for the shutdown before it.
const BOOT: Duration = Duration::from_mins(20);

impl Cluster {
    /// Stops the processors of a node. To the other nodes it is merely silent.
    pub fn freeze(&self, node: Node) -> Result<()> {
        self.plain_verb(&["freeze", &node.to_string()]).map(drop)
    }

    /// Lets a frozen node continue, and sets its clock, which stood still as well.
    pub fn thaw(&self, node: Node) -> Result<()> {
        self.plain_verb(&["thaw", &node.to_string()])?;
        let output = self.exec(node, &["/usr/lib/unum/agent", "clock"])?;
        ensure!(output.status == 0, "{}", output.evidence());
        Ok(())
    }

    /// Cuts the power of a node.
    pub fn kill(&self, node: Node) -> Result<()> {
        locked(&self.pushed).retain(|(at, _)| *at != node);
        self.plain_verb(&["kill", &node.to_string()]).map(drop)
    }

    /// Reboots a node that keeps its disk, as its administrator would: with its previous kernel, or one of another series.
    pub fn reboot(&self, node: Node, series: Option<&str>) -> Result<()> {
        locked(&self.pushed).retain(|(at, _)| *at != node);
        let name = node.to_string();
        let words: Vec<&str> = ["reboot", &name].into_iter().chain(series).collect();
        let output = self.verb(&words, BOOT)?;
        ensure!(
            output.status == 0,
            "vm/cluster reboot {node}: {}",
            output.evidence()
        );
        Ok(())
    }

    /// Whether the VM of a node has ended. It does when the node would go through its firmware.
    pub fn is_off(&self, node: Node) -> Result<bool> {
        let machines = String::from_utf8(self.command(&["status"]).output()?.stdout)?;
        Ok(machines.contains(&format!("{node} off")))
    }

    /// Boots a node that was killed.
    pub fn start(&self, node: Node) -> Result<()> {
        self.start_with(node, &[])
    }

    /// Boots a node that was killed, with a kernel of another series.
    pub fn start_with_kernel(&self, node: Node, series: &str) -> Result<()> {
        self.start_with(node, &[series])
    }

    fn start_with(&self, node: Node, words: &[&str]) -> Result<()> {
        locked(&self.pushed).retain(|(at, _)| *at != node);
        let node = node.to_string();
        let output = self.verb(&[&["start", &node], words].concat(), BOOT)?;
        ensure!(
            output.status == 0,
            "vm/cluster start {node}: {}",
            output.evidence()
        );
        Ok(())
    }

    /// Drops every frame between two nodes from now on.
    pub fn cut(&self, a: Node, b: Node) -> Result<()> {
        self.cut_all(&[(a, b)])
    }

    /// Like [`Cluster::cut`], for several pairs at the same moment.
    pub fn cut_all(&self, wires: &[(Node, Node)]) -> Result<()> {
        self.wires("cut", wires)
    }

    /// Reverts [`Cluster::cut`].
    pub fn heal(&self, a: Node, b: Node) -> Result<()> {
        self.heal_all(&[(a, b)])
    }

    /// Reverts [`Cluster::cut_all`].
    pub fn heal_all(&self, wires: &[(Node, Node)]) -> Result<()> {
        self.wires("heal", wires)
    }

    fn wires(&self, verb: &str, wires: &[(Node, Node)]) -> Result<()> {
        let ends = wires
            .iter()
            .flat_map(|(a, b)| [a.to_string(), b.to_string()]);
        let words: Vec<String> = [verb.to_owned()].into_iter().chain(ends).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.plain_verb(&words).map(drop)
    }
}

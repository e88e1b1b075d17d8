// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts and ends the daemon of a node, and loads its module again.

use anyhow::{Context, Result};

use super::{Cluster, Node};

impl Cluster {
    /// Stops the daemon of a node, as an administrator would.
    pub fn stop_daemon(&self, node: Node) -> Result<()> {
        if self.has_systemd() {
            return self.sh(node, "systemctl stop ssid").map(drop);
        }
        self.end_daemon(node, "TERM")
    }

    /// Kills the daemon of a node that has no systemd, and waits for its end.
    pub fn kill_daemon(&self, node: Node) -> Result<()> {
        self.end_daemon(node, "KILL")
    }

    fn end_daemon(&self, node: Node, signal: &str) -> Result<()> {
        let script = format!(
            "pkill -{signal} -x ssid; for i in $(seq 100); do pgrep -x ssid >/dev/null || exit 0; sleep 0.1; done; exit 1"
        );
        self.sh(node, &script)
            .context("ssid does not end")
            .map(drop)
    }

    /// Starts the daemon of a node, and waits until it answers.
    pub fn start_daemon(&self, node: Node) -> Result<()> {
        if self.has_systemd() {
            return self.sh(node, "systemctl start ssid").map(drop);
        }
        let script = "setsid ssid --config /etc/ssid/ssid.toml </dev/null >>/var/log/ssid.log 2>&1 &
            for i in $(seq 40); do sleep 0.5; ssictl version >/dev/null 2>&1 && exit 0; done; exit 1";
        self.sh(node, script)
            .context("ssid does not answer")
            .map(drop)
    }

    /// Unloads the module as soon as nothing uses it. Fails after a time limit.
    pub fn unload(&self, node: Node) -> Result<()> {
        let script = "for i in $(seq 150); do error=$(rmmod ssi 2>&1) && exit 0; sleep 0.1; done
            echo \"$error, users: $(cat /sys/module/ssi/refcnt), tasks in it:\"
            for task in /proc/[0-9]*/task/*; do
                grep -q '\\[ssi' $task/stack && cat $task/comm $task/stack
            done
            ps -eo pid,ppid,stat,comm | grep -v ' \\['; exit 1";
        self.sh(node, script)
            .context("the module cannot be unloaded")
            .map(drop)
    }

    /// Does something on a node that has neither the daemon nor the module meanwhile.
    pub fn without_unum<T>(&self, node: Node, act: impl FnOnce() -> Result<T>) -> Result<T> {
        self.stop_daemon(node)?;
        self.unload(node)?;
        let done = act()?;
        self.load(node, "").map(|()| done)
    }

    /// Loads the module, and starts the daemon.
    fn load(&self, node: Node, parameters: &str) -> Result<()> {
        self.sh(node, &format!("insmod /opt/unum/ssi.ko {parameters}"))?;
        self.start_daemon(node)
    }

    /// Loads the module again on all nodes, with other parameters.
    pub fn reload(&self, parameters: &str) -> Result<()> {
        self.reload_on(&self.nodes(), parameters)
    }

    /// Like [`Cluster::reload`], on some of the nodes.
    pub fn reload_on(&self, nodes: &[Node], parameters: &str) -> Result<()> {
        self.on_all(nodes, |node| self.stop_daemon(node))?;
        self.on_all(nodes, |node| {
            self.unload(node)?;
            self.load(node, parameters)
        })?;
        self.wait_linked(&self.nodes())
    }
}

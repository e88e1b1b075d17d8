// SPDX-License-Identifier: MIT OR Apache-2.0

//! The commands for manifests. `ssictl` has them for its help and manual, and hands its arguments to `ssi-pods`.
//! So the spellings and units that both programs accept are here too.
#![forbid(unsafe_code)]

pub mod habits;
pub mod units;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

/// The commands.
#[derive(Debug, Subcommand)]
pub enum PodCommand {
    /// Create or change the Deployments, Services and other objects of Kubernetes manifests
    Apply {
        /// A file, a directory of files, or - for standard input
        #[arg(short, long, required = true, value_name = "FILE")]
        filename: Vec<PathBuf>,
        /// Change nothing. With client, only read the files
        #[arg(long, value_enum, num_args = 0..=1, require_equals = true, default_missing_value = "server")]
        dry_run: Option<DryRun>,
        /// The namespace of the objects that name none
        #[arg(short, long)]
        namespace: Option<String>,
    },
    /// List pods, deployments, services, ingresses, pvc, configmaps, secrets, namespaces, nodes, or all
    Get {
        /// Which
        #[command(flatten)]
        which: Which,
        /// Output format
        #[arg(short, long, value_enum)]
        output: Option<Format>,
        /// Add a column with the labels
        #[arg(long)]
        show_labels: bool,
        /// Leave out the first line
        #[arg(long)]
        no_headers: bool,
        /// Go on, and print the lines that change
        #[arg(short, long)]
        watch: bool,
    },
    /// Show the details of pods, deployments or services, and why they wait
    Describe(Which),
    /// Print the output of a container
    Logs(Logs),
    /// Set the number of replicas of a Deployment
    Scale {
        /// Which
        #[command(flatten)]
        which: Which,
        /// The new number
        #[arg(long, value_name = "COUNT")]
        replicas: u32,
    },
    /// Follow or undo the update of a Deployment
    #[command(subcommand)]
    Rollout(Rollout),
    /// Delete what manifests have created. A deleted pod is replaced
    Delete {
        /// Which
        #[command(flatten)]
        which: Which,
        /// All of that type
        #[arg(long)]
        all: bool,
        /// Succeed if it does not exist
        #[arg(long)]
        ignore_not_found: bool,
        /// Wait until the pods have ended
        #[arg(long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
        wait: bool,
    },
    /// Manage the addresses for Services of the type LoadBalancer
    #[command(subcommand)]
    Pool(Pool),
}

/// Names objects.
#[derive(Args, Debug, Default)]
pub struct Which {
    /// TYPE, TYPE NAME..., or TYPE/NAME...
    #[arg(value_name = "OBJECT", required_unless_present = "filename")]
    pub words: Vec<String>,
    /// Those of a manifest
    #[arg(short, long, value_name = "FILE", conflicts_with = "words")]
    pub filename: Vec<PathBuf>,
    /// Only those with these labels, such as app=web,tier!=test
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Another namespace than default
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Those of all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

/// How much of an `apply` is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DryRun {
    /// Without the cluster
    Client,
    /// Also look for the images
    Server,
}

/// The format of `get`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// More columns
    Wide,
    /// TYPE/NAME
    Name,
    /// Manifests with their status
    Json,
    /// The same in YAML
    Yaml,
}

/// `ssictl logs`.
#[derive(Args, Debug)]
pub struct Logs {
    /// A pod, or deployment/NAME for one of its pods
    #[arg(required_unless_present = "selector")]
    pub pod: Option<String>,
    /// The same as -c
    #[arg(value_name = "CONTAINER", conflicts_with = "container")]
    pub second: Option<String>,
    /// All pods with these labels
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "pod")]
    pub selector: Option<String>,
    /// Another container than the first
    #[arg(short, long)]
    pub container: Option<String>,
    /// Go on until the pod has gone
    #[arg(short, long)]
    pub follow: bool,
    /// Only the last lines
    #[arg(long, value_name = "LINES", allow_negative_numbers = true)]
    pub tail: Option<i64>,
    /// Another namespace than default
    #[arg(short, long)]
    pub namespace: Option<String>,
}

/// `ssictl rollout`.
#[derive(Debug, Subcommand)]
pub enum Rollout {
    /// Wait until all replicas are new and available
    Status {
        /// Which
        #[command(flatten)]
        which: Which,
        /// Give up after this time, such as 90s or 5m
        #[arg(long, value_name = "DURATION", value_parser = units::span_or_zero)]
        timeout: Option<Duration>,
    },
    /// Go back to an earlier revision, with the images that it had
    Undo {
        /// Which
        #[command(flatten)]
        which: Which,
        /// Another one than the previous
        #[arg(long, value_name = "NUMBER")]
        to_revision: Option<u64>,
    },
    /// List the revisions
    History(Which),
    /// Replace all pods, with the newest images of their names
    Restart(Which),
}

/// `ssictl pool`.
#[derive(Debug, Subcommand)]
pub enum Pool {
    /// Add IPv4 addresses of the nodes' network that no machine or DHCP server uses
    Add(Addresses),
    /// Remove addresses that no Service has
    Rm(Addresses),
    /// List the addresses, their Services, and the nodes that hold them
    Ls,
}

/// Addresses of the pool.
#[derive(Args, Debug)]
pub struct Addresses {
    /// An address, or FIRST-LAST
    #[arg(required = true, value_name = "ADDRESS")]
    pub ranges: Vec<String>,
}

/// `ssictl node label`.
#[derive(Args, Debug)]
pub struct Label {
    /// Node: `2`, `n2` or its name
    pub node: String,
    /// KEY=VALUE sets a label, and KEY- removes it. Without any, they are listed
    #[arg(value_name = "LABEL")]
    pub changes: Vec<String>,
    /// Allow a new value for a label that has one
    #[arg(long)]
    pub overwrite: bool,
}

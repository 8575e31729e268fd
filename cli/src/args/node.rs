//! `cairn node …` and `cairn what-if`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::values::parse_absence;

/// What can be done with nodes.
#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// List nodes with their zone, rack and state, and the cluster's running and pending replica moves
    #[command(after_help = "Examples:
  cairn node list
  cairn node list -o json | jq .at_rest")]
    List,
    /// Drain a node: wait until it can stop without making a volume unavailable
    ///
    /// Volumes whose only replica is on the node move first, and move back afterwards. The node transfers its
    /// leaderships, and gets a drain approval. While the approval is valid, the node's replicas are not rebuilt, and no
    /// other node gets an approval that would break a quorum.
    ///
    /// You must move the clients that use volumes through this node's engine yourself. If the command times out, the
    /// drain continues: run it again to keep waiting.
    #[command(after_help = "Examples:
  cairn node drain node-b --dry-run
  cairn node drain node-b && ssh node-b reboot
  cairn node drain node-b --for 4h
  cairn node drain node-b --retire --timeout 60m     decommission the node: move all replicas")]
    Drain(DrainArgs),
    /// End a node's drain or retirement, so that it accepts replicas again and other nodes can be drained
    #[command(after_help = "Examples:
  cairn node return node-b")]
    Return {
        /// The node's name or id
        node: String,
    },
}

/// Arguments of `cairn node drain`.
#[derive(Args, Debug, Clone)]
pub struct DrainArgs {
    /// The node's name or id
    pub node: String,
    /// Decommission the node: first move all its replicas to other nodes; rejected if they lack the space
    #[arg(long)]
    pub retire: bool,
    /// How long the node may be offline, at most 24h; after that its replicas are rebuilt, as for any unreachable node
    #[arg(long = "for", value_name = "TIME", default_value = "30m", value_parser = parse_absence, conflicts_with = "retire")]
    pub valid: Duration,
    /// Start the drain, show its progress and return
    #[arg(long)]
    pub no_wait: bool,
    /// Show which replicas the drain would move, and which volumes would be degraded or block it; changes nothing
    #[arg(long, conflicts_with = "no_wait")]
    pub dry_run: bool,
}

/// Arguments of `cairn what-if`.
#[derive(Args, Debug, Clone)]
pub struct WhatIfArgs {
    /// What is offline at the same time: NODE, zone=ZONE or rack=RACK; repeat the flag, or separate values by commas
    #[arg(long, required = true, value_name = "WHAT", value_delimiter = ',')]
    pub without: Vec<String>,
}

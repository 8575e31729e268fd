//! `cairn node …` and `cairn what-if`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::parse_validity;

/// What can be done with nodes.
#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// List nodes with zone, rack and state, and what the cluster is moving or waiting for
    #[command(after_help = "Examples:
  cairn node list
  cairn node list -o json | jq .at_rest")]
    List,
    /// Drain a node: wait until it can stop without making a volume unavailable
    ///
    /// Volumes with their only replica there move first, and come back afterwards; leaderships are handed over. While the permit lasts the
    /// node is not replaced, and no other node gets a permit that would take a majority. Clients that use volumes through this node's engine
    /// are yours to move. If the time runs out, the drain goes on, and the same command goes on waiting.
    #[command(after_help = "Examples:
  cairn node drain node-b --dry-run
  cairn node drain node-b && ssh node-b reboot
  cairn node drain node-b --for 4h
  cairn node drain node-b --retire --timeout 60m     it leaves for good: all replicas move")]
    Drain(DrainArgs),
    /// End a node's drain or retirement, so that it takes replicas again and others may be drained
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
    /// It leaves for good: move all its replicas to other nodes first
    #[arg(long)]
    pub retire: bool,
    /// How long it may be away, at most 24h; after that it is replaced like any silent node
    #[arg(long = "for", value_name = "TIME", default_value = "30m", value_parser = parse_validity, conflicts_with = "retire")]
    pub valid: Duration,
    /// Begin the drain and say how far it is
    #[arg(long)]
    pub no_wait: bool,
    /// Show which volumes would stop or lose a replica if the node went now; changes nothing
    #[arg(long, conflicts_with = "no_wait")]
    pub dry_run: bool,
}

/// Arguments of `cairn what-if`.
#[derive(Args, Debug, Clone)]
pub struct WhatIfArgs {
    /// What would be away at the same time: NODE, zone=ZONE or rack=RACK; repeat it, or separate several by commas
    #[arg(long, required = true, value_name = "WHAT", value_delimiter = ',')]
    pub without: Vec<String>,
}

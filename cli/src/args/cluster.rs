//! `cairn cluster …`.

use clap::{Args, Subcommand};

use super::parse_engine;

/// What can be done with a cluster.
#[derive(Subcommand, Debug)]
pub enum ClusterCommand {
    /// Initialise a cluster from the engines named with --engine
    ///
    /// Every engine must run and belong to no cluster yet. One without disks serves volumes and keeps nothing of them. If an earlier
    /// attempt stopped half-way, the same command finishes it.
    #[command(after_help = "Examples:
  cairn cluster init --engine 10.0.0.1,10.0.0.2,10.0.0.3
  cairn cluster init --engine 127.0.0.1:7400 --engine 127.0.0.1:7410 --engine 127.0.0.1:7420 --name lab")]
    Init(InitArgs),
    /// Add engines to a cluster that runs
    ///
    /// Each must run and belong to no cluster yet. It starts empty: volumes that are created later use its disks, and the balance
    /// moves replicas to them after a while (`balance_after_s` of the engines).
    #[command(after_help = "Examples:
  cairn cluster add 10.0.0.4 --engine 10.0.0.1,10.0.0.2        --engine names engines of the cluster")]
    Add(AddArgs),
    /// Remove a node that is gone for good
    ///
    /// What it held is made anew on the other nodes, and its name is free for another one. This also happens by itself after a while
    /// (`lost_after_s` of the engines). Refused while the node answers; one that comes back after all is used again.
    #[command(after_help = "Examples:
  cairn cluster remove node4
  cairn disk list                                    how far its disks are")]
    Remove(RemoveArgs),
    /// Show nodes, volumes and leaders
    #[command(after_help = "Examples:
  cairn cluster status
  cairn --engine 10.0.0.1,10.0.0.2 cluster status -o json")]
    Status,
}

/// Arguments of `cairn cluster init`.
#[derive(Args, Debug, Clone)]
pub struct InitArgs {
    /// What to call the cluster [default: cairn]
    #[arg(long)]
    pub name: Option<String>,
}

/// Arguments of `cairn cluster remove`.
#[derive(Args, Debug, Clone)]
pub struct RemoveArgs {
    /// The node's name or id
    pub node: String,
}

/// Arguments of `cairn cluster add`.
#[derive(Args, Debug, Clone)]
pub struct AddArgs {
    /// Control addresses of the engines to add (port 7400 if left out)
    #[arg(required = true, value_name = "HOST[:PORT]", value_parser = parse_engine)]
    pub newcomers: Vec<String>,
}

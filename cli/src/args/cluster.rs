//! `cairn cluster …`.

use cairn_api::units::ByteSize;
use clap::{Args, Subcommand};

use super::parse_engine;

/// What can be done with a cluster.
#[derive(Subcommand, Debug)]
pub enum ClusterCommand {
    /// Initialise a cluster from the engines named with --engine
    ///
    /// Every engine must be running, and must not belong to a cluster yet. An engine without disks serves volumes but
    /// stores no replicas. If an earlier attempt was interrupted, the same command completes it.
    #[command(after_help = "Examples:
  cairn cluster init --engine 10.0.0.1,10.0.0.2,10.0.0.3
  cairn cluster init --engine 127.0.0.1:7400 --engine 127.0.0.1:7410 --engine 127.0.0.1:7420 --name lab")]
    Init(InitArgs),
    /// Add engines to a running cluster
    ///
    /// Each engine must be running, and must not belong to a cluster yet. It starts empty. New volumes use its disks,
    /// and rebalancing moves replicas to them after the engines' `balance_after_s`. A node that was retired comes back
    /// in the same way.
    #[command(after_help = "Examples:
  cairn cluster add 10.0.0.4 --engine 10.0.0.1,10.0.0.2        --engine names engines of the cluster")]
    Add(AddArgs),
    /// Remove a node that is permanently gone
    ///
    /// Cairn rebuilds the node's replicas on the remaining nodes, and its name can be reused. Rebuilds also start
    /// automatically after the engines' `lost_after_s`. The command is refused while the node is reachable. It needs
    /// --force if a volume has no quorum without the node. That includes volumes in the bin, which stay there until
    /// they expire, even with --force. A removed node that returns is used again, unless it was retired. The command
    /// also clears the notice about a node that was declared lost.
    #[command(after_help = "Examples:
  cairn cluster remove node4
  cairn disk list                                    show the rebuild progress")]
    Remove(RemoveArgs),
    /// Show, limit or pause rebuilds
    ///
    /// Without options, the command shows the setting, and each running rebuild with its rate and time left. The
    /// setting applies to the whole cluster, also to replica moves, and persists across restarts. It never delays a
    /// replica that its volume's quorum needs. `cairn status` warns for as long as rebuilds are paused.
    #[command(after_help = "Examples:
  cairn cluster rebuilds
  cairn cluster rebuilds --rate 50MiB
  cairn cluster rebuilds --pause
  cairn cluster rebuilds --resume --unlimited")]
    Rebuilds(RebuildsArgs),
    /// Restart the meta group after it has permanently lost its quorum
    ///
    /// A last resort. The catalogue is rebuilt from the most recent copy on the remaining engines, and from their disks.
    /// Its last changes may be lost, with the keys of encrypted volumes that they created, but no other volume's data. The
    /// command first says what may be lost, and is refused while the meta group has a quorum. Make sure that the missing nodes are off.
    #[command(after_help = "Examples:
  cairn cluster salvage                              say what may be lost, and ask
  cairn cluster salvage --yes")]
    Salvage(ClusterSalvageArgs),
    /// Show nodes, volumes and leaders
    #[command(after_help = "Examples:
  cairn cluster status
  cairn --engine 10.0.0.1,10.0.0.2 cluster status -o json")]
    Status,
}

/// Arguments of `cairn cluster init`.
#[derive(Args, Debug, Clone)]
pub struct InitArgs {
    /// Name of the cluster [default: cairn]
    #[arg(long)]
    pub name: Option<String>,
}

/// Arguments of `cairn cluster remove`.
#[derive(Args, Debug, Clone)]
pub struct RemoveArgs {
    /// The node's name or id
    pub node: String,
    /// Remove the node even if volumes have no quorum without it
    #[arg(long)]
    pub force: bool,
}

/// Arguments of `cairn cluster rebuilds`.
#[derive(Args, Debug, Clone)]
pub struct RebuildsArgs {
    /// Bytes per second that each disk or region may receive; at least 1MiB
    #[arg(long, value_parser = parse_rate, conflicts_with = "unlimited")]
    pub rate: Option<ByteSize>,
    /// Remove the limit
    #[arg(long)]
    pub unlimited: bool,
    /// Pause rebuilds and moves until --resume
    #[arg(long, conflicts_with = "resume")]
    pub pause: bool,
    /// Resume rebuilds and moves; the rate limit stays
    #[arg(long)]
    pub resume: bool,
}

/// Arguments of `cairn cluster add`.
#[derive(Args, Debug, Clone)]
pub struct AddArgs {
    /// Control addresses of the engines to add; the default port is 7400
    #[arg(required = true, value_name = "HOST[:PORT]", value_parser = parse_engine)]
    pub newcomers: Vec<String>,
}

/// Arguments of `cairn cluster salvage`.
#[derive(Args, Debug, Clone)]
pub struct ClusterSalvageArgs {
    /// Declare that this volume, which is on the disks but not in the catalogue, is not encrypted (repeatable)
    #[arg(long, value_name = "ID")]
    pub unencrypted: Vec<u64>,
    /// Accept the data loss without a confirmation prompt
    #[arg(long)]
    pub yes: bool,
}

/// Refuses 0, which the cluster would read as "no limit". The cluster checks the minimum rate.
fn parse_rate(text: &str) -> Result<ByteSize, String> {
    match text.trim_end_matches("/s").parse::<ByteSize>() {
        Ok(ByteSize(0)) => Err("the rate cannot be 0: use --pause or --unlimited".to_owned()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

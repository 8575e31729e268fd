//! The command line of `cairn-engine`.

use std::path::PathBuf;

use clap::Parser;

use crate::config::{LogFormat, Overrides};

/// Cairn's storage engine: one per node, replicating block volumes on the node's disks.
#[derive(Parser, Debug)]
#[command(name = "cairn-engine", version, about)]
pub struct Args {
    /// Export a volume from a disk, and exit. `cairn disk export` passes its arguments here, as JSON.
    #[arg(long, hide = true, value_name = "REQUEST")]
    pub export: Option<String>,
    /// For the operator's canary pod: fails unless this machine has an address in one of these networks that --data-listen covers.
    #[arg(long, hide = true, value_name = "PREFIX")]
    pub check_network: Vec<ipnet::IpNet>,
    /// Set by the operator: the cluster then reports a problem if the operator stops contacting it.
    #[arg(long, hide = true, env = "CAIRN_HAS_OPERATOR")]
    pub has_operator: bool,

    /// The configuration file.
    #[arg(long, value_name = "FILE", required_unless_present_any = ["print_config", "print_manual", "export", "check_network"])]
    pub config: Option<PathBuf>,
    /// Validate the configuration, check that everything it refers to exists, and exit.
    #[arg(long)]
    pub check: bool,
    /// Create a new cluster's CA and this engine's certificate, and exit. Run this on the first engine before it
    /// starts.
    #[arg(long, value_name = "CLUSTER", conflicts_with = "join")]
    pub new_authority: Option<String>,
    /// Obtain this engine's certificate with a token from `cairn authority token`, and exit. Run this on every other
    /// engine before it starts.
    #[arg(long, value_name = "TOKEN")]
    pub join: Option<String>,
    /// Run as a relay next to the engine: while the engine restarts, forward the connections of its `nbd.socket` to
    /// other engines.
    #[arg(long, conflicts_with_all = ["check", "join", "new_authority"])]
    pub relay: bool,
    /// Print a commented configuration with every key and its default, and exit.
    #[arg(long)]
    pub print_config: bool,
    /// Print the manual page, and exit.
    #[arg(long, hide = true)]
    pub print_manual: bool,
    /// Overrides the key `name`.
    #[arg(long, env = "CAIRN_NODE_NAME")]
    pub name: Option<String>,
    /// Overrides the key `host`: the address or name at which others reach this machine.
    #[arg(long, env = "CAIRN_HOST")]
    pub host: Option<String>,
    /// Overrides the key `data_dir`.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Overrides the key `control.listen`.
    #[arg(long, value_name = "ADDR")]
    pub control_listen: Option<String>,
    /// Overrides the key `data.listen`.
    #[arg(long, value_name = "ADDR")]
    pub data_listen: Option<String>,
    /// Overrides the key `nbd.listen`.
    #[arg(long, value_name = "ADDR")]
    pub nbd_listen: Option<String>,
    /// Overrides the key `nbd.socket`.
    #[arg(long, value_name = "PATH")]
    pub nbd_socket: Option<PathBuf>,
    /// Overrides the key `metrics.listen`.
    #[arg(long, value_name = "ADDR")]
    pub metrics_listen: Option<String>,
    /// Overrides the key `metrics.token_file`.
    #[arg(long, env = "CAIRN_METRICS_TOKEN_FILE", value_name = "FILE")]
    pub metrics_token_file: Option<PathBuf>,
    /// Overrides the key `memory_budget`.
    #[arg(long, env = "CAIRN_MEMORY_BUDGET", value_name = "SIZE")]
    pub memory_budget: Option<String>,
    /// Overrides the key `log.format`.
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,
    /// Overrides the key `log.level`.
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
}

impl Args {
    /// The flags that override values of the configuration file.
    pub fn overrides(&self) -> Overrides {
        Overrides {
            name: self.name.clone(),
            host: self.host.clone(),
            data_dir: self.data_dir.clone(),
            control_listen: self.control_listen.clone(),
            data_listen: self.data_listen.clone(),
            nbd_listen: self.nbd_listen.clone(),
            nbd_socket: self.nbd_socket.clone(),
            metrics_listen: self.metrics_listen.clone(),
            metrics_token_file: self.metrics_token_file.clone(),
            memory_budget: self.memory_budget.clone(),
            log_format: self.log_format,
            log_level: self.log_level.clone(),
            has_operator: self.has_operator,
            is_enrolling: self.new_authority.is_some() || self.join.is_some(),
        }
    }
}

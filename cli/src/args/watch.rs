//! Arguments of the commands for who looks after a cluster: `audit`, `dashboard` and `report`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::values::parse_period;

/// Arguments of `cairn audit`.
#[derive(Args, Debug, Clone)]
pub struct AuditArgs {
    /// Only the changes that name this volume
    pub volume: Option<String>,
    /// Only those of so long, such as 12h or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    pub since: Option<Duration>,
    /// How many at most, up to 1000
    #[arg(long, value_name = "COUNT", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// Also what drivers and the operator ask for all day: attachments and labels
    #[arg(long)]
    pub all: bool,
}

/// Arguments of `cairn dashboard`.
#[derive(Args, Debug, Clone)]
pub struct DashboardArgs {
    /// The port on 127.0.0.1 [default: any that is free]
    #[arg(long)]
    pub port: Option<u16>,
    /// Show the command of each action, and run none
    #[arg(long)]
    pub read_only: bool,
    /// Let in whoever reaches the port: for a pod that only `kubectl port-forward` leads to
    #[arg(long, requires = "read_only")]
    pub no_sign_in: bool,
    /// For `kubectl cairn dashboard`: write commands as its user types them, and end when the input does
    #[arg(long, hide = true)]
    pub forwarded: bool,
}

/// Arguments of `cairn report`.
#[derive(Args, Debug, Clone)]
pub struct ReportArgs {
    /// The archive to write; it must not exist
    #[arg(long, value_name = "FILE", default_value = "cairn-report.tar.gz")]
    pub file: PathBuf,
}

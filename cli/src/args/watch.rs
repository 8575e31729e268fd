//! Arguments of the monitoring and support commands: `audit`, `dashboard` and `report`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::values::parse_period;

/// Arguments of `cairn audit`.
#[derive(Args, Debug, Clone)]
pub struct AuditArgs {
    /// Show only changes to this volume
    pub volume: Option<String>,
    /// Show only changes within this period, such as 12h or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    pub since: Option<Duration>,
    /// Maximum number of entries, up to 1000
    #[arg(long, value_name = "COUNT", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// Include the routine requests of drivers and the operator: attachments and labels
    #[arg(long)]
    pub all: bool,
}

/// Arguments of `cairn dashboard`.
#[derive(Args, Debug, Clone)]
pub struct DashboardArgs {
    /// The port on 127.0.0.1 [default: any free port]
    #[arg(long)]
    pub port: Option<u16>,
    /// The cluster's display name [default: its name, or with `kubectl cairn` the kubectl context]
    #[arg(long)]
    pub name: Option<String>,
    /// Show each action's command, but do not run it
    #[arg(long)]
    pub read_only: bool,
    /// Disable authentication: anyone who can reach the port, or a forwarded one, sees every page
    #[arg(long, requires = "read_only")]
    pub no_sign_in: bool,
    /// For `kubectl cairn dashboard`: show commands in the plugin's form, and exit when stdin closes
    #[arg(long, hide = true)]
    pub forwarded: bool,
    /// For the chart: show commands in the plugin's form, and start even if no engine answers
    #[arg(long, hide = true)]
    pub unattended: bool,
}

/// Arguments of `cairn report`.
#[derive(Args, Debug, Clone)]
pub struct ReportArgs {
    /// The archive to write; it must not exist
    #[arg(long, value_name = "FILE", default_value = "cairn-report.tar.gz")]
    pub file: PathBuf,
}

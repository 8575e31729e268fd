//! `cairn key …`, and what `cairn volume rewrap` takes.

use clap::{Args, Subcommand};

/// What can be done with the keys of encrypted volumes.
#[derive(Subcommand, Debug)]
pub enum KeyCommand {
    /// Show an engine's key service, and which master key versions the volumes depend on
    ///
    /// You may destroy a version that is not the current one and that no volume uses. Purged volumes whose data keys
    /// it wrapped then become permanently unreadable, including any copies (crypto-shredding).
    #[command(after_help = "Examples:
  cairn key status
  cairn key status --engine 10.0.0.2     check from another engine
  cairn key status -o json | jq '.keys[] | select(.volumes == 0 and (.current | not))'")]
    Status,
}

/// Arguments of `cairn volume rewrap`.
#[derive(Args, Debug, Clone)]
pub struct RewrapArgs {
    /// The volume
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    pub name: Option<String>,
    /// Rewrap every encrypted volume of the cluster
    #[arg(long)]
    pub all: bool,
    /// Switch to this master key, instead of keeping the volume's current one
    #[arg(long, value_name = "NAME")]
    pub key_name: Option<String>,
}

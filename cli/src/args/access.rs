//! `cairn authority …`, `cairn login` and `cairn context …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::parse_validity;

/// What can be done with the authority of a cluster.
#[derive(Subcommand, Debug)]
pub enum AuthorityCommand {
    /// Create a cluster's certificate authority; its key can issue certificates for any role
    ///
    /// Keep authority.key where backups of secrets are: engines and users need authority.pem only.
    #[command(after_help = "Examples:
  cairn authority create /root/cairn-authority --cluster prod")]
    Create(AuthorityCreateArgs),
    /// Issue a certificate for a role and a name
    ///
    /// ROLE is engine, administrator, viewer, operator, csi-controller, csi-node or volume; the NAME of an engine and of a csi-node is that of its node, and who has a
    /// volume's certificate may use that volume over NBD and do nothing else. The folder
    /// gets certificate.pem, key.pem and authority.pem: what `[tls]` of an engine names, and what `cairn login` takes.
    #[command(after_help = "Examples:
  cairn authority issue engine/node-a --authority /root/cairn-authority --to /etc/cairn/tls
  cairn authority issue administrator/alice --authority /root/cairn-authority --to alice --days 90
  cairn authority issue engine/node-a --host node-a,10.0.0.1 --authority /var/lib/cairn/tls --to /etc/cairn/nbd     for [nbd.tls]")]
    Issue(AuthorityIssueArgs),
    /// Create a single-use token for obtaining a certificate
    ///
    /// An engine makes it that has the authority's key: one that got its certificate by `cairn-engine --new-authority` or `--join`.
    #[command(after_help = "Examples:
  cairn authority token engine/node-b                  on node-b: cairn-engine --config FILE --join TOKEN
  cairn authority token administrator/alice            for alice: cairn login prod --token TOKEN")]
    Token(AuthorityTokenArgs),
}

/// Arguments of `cairn authority token`.
#[derive(Args, Debug, Clone)]
pub struct AuthorityTokenArgs {
    /// The role and name in the certificate
    #[arg(value_name = "ROLE/NAME")]
    pub who: String,
    /// Lifetime of the token: a number and s, m, h or d; at most 7d
    #[arg(long, value_name = "TIME", default_value = "60m", value_parser = parse_validity)]
    pub valid: Duration,
}

/// Arguments of `cairn authority create`.
#[derive(Args, Debug, Clone)]
pub struct AuthorityCreateArgs {
    /// The folder to put authority.pem and authority.key into
    pub folder: PathBuf,
    /// The cluster's name in all certificates: letters, digits, '.', '-' and '_'
    #[arg(long, default_value = "cairn")]
    pub cluster: String,
}

/// Arguments of `cairn authority issue`.
#[derive(Args, Debug, Clone)]
pub struct AuthorityIssueArgs {
    /// The role and name in the certificate
    #[arg(value_name = "ROLE/NAME")]
    pub identity: String,
    /// The folder with authority.pem and authority.key
    #[arg(long, value_name = "FOLDER")]
    pub authority: PathBuf,
    /// The folder to put the files into
    #[arg(long, value_name = "FOLDER")]
    pub to: PathBuf,
    /// The name or the address of a host at which its owner answers; several, with a comma between them. For the certificate in `[nbd.tls]` of an engine
    #[arg(long, value_delimiter = ',')]
    pub host: Vec<String>,
    /// Validity of the certificate
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub days: u32,
    /// The cluster's name, where the authority was not made by `cairn authority create`
    #[arg(long)]
    pub cluster: Option<String>,
}

/// Arguments of `cairn login`.
#[derive(Args, Debug, Clone)]
pub struct LoginArgs {
    /// Name of the new context
    pub name: String,
    /// The folder with certificate.pem, key.pem and authority.pem; they are copied
    #[arg(long, value_name = "FOLDER", required_unless_present = "token")]
    pub identity: Option<PathBuf>,
    /// Instead, a token of `cairn authority token`: it gets them, and names an engine
    #[arg(long, value_name = "TOKEN", conflicts_with = "identity")]
    pub token: Option<String>,
}

/// What can be done with contexts.
#[derive(Subcommand, Debug)]
pub enum ContextCommand {
    /// Show the clusters that this user has logged in to
    #[command(after_help = "Examples:
  cairn context list")]
    List,
    /// Switch the current context
    #[command(after_help = "Examples:
  cairn context use prod")]
    Use(ContextUseArgs),
}

/// Arguments of `cairn context use`.
#[derive(Args, Debug, Clone)]
pub struct ContextUseArgs {
    /// The context
    pub name: String,
}

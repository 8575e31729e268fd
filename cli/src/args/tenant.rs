//! Arguments for tenants and usage reports.

use std::path::PathBuf;

use cairn_api::units::ByteSize;
use clap::{Args, Subcommand};

use super::volume::Ceiling;

/// `cairn tenant …`
#[derive(Subcommand, Debug)]
pub enum TenantCommand {
    /// Show tenants' usage and limits
    #[command(
        visible_alias = "show",
        after_help = "Examples:
  cairn tenant list"
    )]
    List {
        /// Only this tenant
        name: Option<String>,
    },
    /// Set limits of a tenant; others stay as they are, and `none` removes one
    #[command(after_help = "Examples:
  cairn tenant set shop --volumes 20 --capacity 3TiB --capacity fast=600GiB
  cairn tenant set shop --iops 50000 --default-iops 2000")]
    Set(Box<QuotaArgs>),
    /// Remove a tenant's quota. Its volumes stay
    #[command(after_help = "Examples:
  cairn tenant delete shop")]
    Delete {
        /// The tenant
        name: String,
    },
}

/// Arguments of `cairn tenant set`.
#[derive(Args, Debug)]
pub struct QuotaArgs {
    /// The tenant
    pub name: String,
    /// Number of volumes
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub volumes: Option<Ceiling>,
    /// Number of snapshots
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub snapshots: Option<Ceiling>,
    /// Space that only snapshots use, multiplied by the replica count
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub snapshot_space: Option<Ceiling>,
    /// Space in backup targets
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub backup_space: Option<Ceiling>,
    /// Sum of the volumes' IOPS limits
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub iops: Option<Ceiling>,
    /// IOPS limit of volumes without their own
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub default_iops: Option<Ceiling>,
    /// Sum of the volumes' bandwidth limits, per second
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub bandwidth: Option<Ceiling>,
    /// Bandwidth limit of volumes without their own, per second
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub default_bandwidth: Option<Ceiling>,
    /// Volume size multiplied by the replica count, in all pools or in one; repeatable
    #[arg(long, value_name = "[POOL=]SIZE", value_parser = parse_capacity)]
    pub capacity: Vec<(String, Ceiling)>,
    /// The only pools that its volumes may be created in or moved to
    #[arg(long, value_name = "POOLS", value_delimiter = ',')]
    pub allowed_pools: Vec<String>,
    /// Allow every pool again
    #[arg(long, conflicts_with = "allowed_pools")]
    pub all_pools: bool,
}

/// How the rows of a usage report are grouped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Grouping {
    /// Each tenant.
    Tenant,
    /// Each volume.
    Volume,
    /// Each value of this label.
    Label(String),
}

/// Arguments of `cairn usage`.
#[derive(Args, Debug)]
pub struct UsageArgs {
    /// The month, in UTC [default: the current one]
    #[arg(long, value_name = "YYYY-MM", value_parser = parse_month)]
    pub month: Option<u32>,
    /// A CSV file with the columns resource, price and, optionally, pool; - for standard input
    #[arg(long, value_name = "FILE", overrides_with = "prices")]
    pub prices: Option<PathBuf>,
    /// Group the report by tenant, volume or label:KEY
    #[arg(long, value_name = "GROUP", default_value = "tenant", value_parser = parse_grouping)]
    pub by: Grouping,
}

fn parse_count(text: &str) -> Result<Ceiling, String> {
    (text != "none")
        .then(|| text.parse())
        .transpose()
        .map(Ceiling)
        .map_err(|_| "write a whole number, or none".to_owned())
}

fn parse_bytes(text: &str) -> Result<Ceiling, String> {
    (text != "none")
        .then(|| text.parse::<ByteSize>().map(|size| size.0))
        .transpose()
        .map(Ceiling)
        .map_err(|error| error.to_string())
}

fn parse_capacity(text: &str) -> Result<(String, Ceiling), String> {
    Ok(match text.split_once('=') {
        Some((pool, size)) => (cairn_api::quota::capacity_in(pool), parse_bytes(size)?),
        None => (cairn_api::quota::CAPACITY.to_owned(), parse_bytes(text)?),
    })
}

fn parse_month(text: &str) -> Result<u32, String> {
    match text
        .split_once('-')
        .map(|(year, month)| (year.parse::<u32>(), month.parse::<u32>()))
    {
        Some((Ok(year @ 2000..3000), Ok(month @ 1..=12))) => Ok(year * 100 + month),
        _ => Err("write a month such as 2026-11".to_owned()),
    }
}

fn parse_grouping(text: &str) -> Result<Grouping, String> {
    match (text, text.strip_prefix("label:")) {
        ("tenant", _) => Ok(Grouping::Tenant),
        ("volume", _) => Ok(Grouping::Volume),
        (_, Some(key)) if !key.is_empty() => Ok(Grouping::Label(key.to_owned())),
        _ => Err("write tenant, volume or label:KEY".to_owned()),
    }
}

//! `cairn dev`.

use std::path::PathBuf;

use cairn_api::spec::syntax::{Replicas, Syntax as _};
use cairn_api::units::ByteSize;
use clap::Args;

use super::parse_size;

/// The number of engines in a new `cairn dev` directory.
pub const ENGINES_DEFAULT: u8 = 3;
/// The first engine's control port in a new `cairn dev` directory.
pub const BASE_PORT_DEFAULT: u16 = 7400;
/// The size of each engine's disk file in a new `cairn dev` directory.
pub const DISK_SIZE_DEFAULT: ByteSize = ByteSize(2 << 30);

/// Arguments of `cairn dev`.
#[derive(Args, Debug, Clone)]
pub struct DevArgs {
    /// The cluster's directory; created if it does not exist
    #[arg(long)]
    pub dir: PathBuf,
    /// Number of engines, for a new directory [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub engines: Option<u8>,
    /// Size of each engine's disk file, for a new directory; the file is written in full [default: 2GiB]
    #[arg(long, value_parser = parse_size)]
    pub disk_size: Option<ByteSize>,
    /// First port, for a new directory: engine i uses PORT+10*i for control, and the next three for replication,
    /// metrics and NBD [default: 7400]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..=65_400))]
    pub base_port: Option<u16>,
    /// The cairn-engine binary [default: next to this program, else in PATH]
    #[arg(long, value_name = "PATH", env = "CAIRN_ENGINE_BINARY")]
    pub engine_binary: Option<PathBuf>,
    /// Restart an engine automatically when it dies
    #[arg(long)]
    pub restart: bool,
    /// Create this volume if it does not exist
    #[arg(long, value_name = "NAME")]
    pub volume: Option<String>,
    /// Size of that volume [default: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size, requires = "volume")]
    pub volume_size: Option<ByteSize>,
    /// Replicas of that volume [default: 3, or 1 with fewer than three engines]
    #[arg(long, value_name = "COUNT", requires = "volume", value_parser = Replicas::parse)]
    pub replicas: Option<u32>,
}

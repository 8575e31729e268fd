//! Limiting and pausing the cluster's rebuilds.

use std::num::NonZeroU64;

use cairn_api::units::ByteSize;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, founded, invalid};
use crate::rebuilds::RebuildSettings;
use crate::records::Cluster;

/// The lowest rebuild limit. A lower one would in effect pause rebuilds without any warning.
const BYTES_PER_S_MIN: u64 = 1 << 20;

/// Decides on [`crate::MaintenanceCommand::SetRebuilds`].
pub(crate) fn set(catalogue: &Catalogue, bytes_per_s: Option<u64>, is_paused: Option<bool>) -> Decision {
    let cluster: &Cluster = founded(catalogue)?;
    if let Some(rate @ 1..BYTES_PER_S_MIN) = bytes_per_s {
        return Err(invalid("rate", ByteSize(rate), "it must be at least 1 MiB a second"));
    }
    let rebuilds = RebuildSettings {
        bytes_per_s: bytes_per_s.map_or(cluster.rebuilds.bytes_per_s, NonZeroU64::new),
        is_paused: is_paused.unwrap_or(cluster.rebuilds.is_paused),
    };
    let change: Option<Change> = (rebuilds != cluster.rebuilds).then(|| {
        Change::Cluster(Cluster {
            rebuilds,
            ..cluster.clone()
        })
    });
    Ok((Outcome::Done, Vec::from_iter(change)))
}

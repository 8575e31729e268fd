//! A node's disks, from the catalogue's record and the node's own report.

use cairn_api::control::{Disk, DiskCondition, DiskSymptom, NodeStatus};

use crate::regions;

/// Protocol: `cairn disk export` begins a line with this while the disk is in use, and `kubectl cairn` then stops the engine.
/// The two may be of different releases, so it must never change.
pub const EXPORT_WAITING_MARKER: &str = "Waiting for disk ";

/// What the cluster knows of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskStatus {
    /// The disk's engine has reported this condition.
    Reported(DiskCondition),
    /// Its engine does not answer.
    Unknown,
    /// Its engine answers, and does not have it.
    Missing,
    /// It was replaced or removed.
    Removed,
}

impl DiskStatus {
    /// How full the disk is, if writes to it wait for garbage collection.
    pub const fn shortage(self) -> Option<&'static str> {
        match self {
            Self::Reported(DiskCondition::NearlyFull) => Some("nearly full"),
            Self::Reported(DiskCondition::Full) => Some("full"),
            _ => None,
        }
    }
}

/// Whether this is a gateway pseudo-disk, which stores nothing and is hidden from users. A record that was stored
/// before pools existed names no pool either, but has a size.
pub fn is_gateway(disk: &Disk) -> bool {
    disk.pool.is_empty() && disk.size_bytes == 0 && !disk.disk_id.is_empty()
}

/// Merges a node's report, which has its disks' condition, with the catalogue's record of all disks that it ever had. A
/// disk that the node cannot read has no id, and gets that of the recorded disk at its path.
pub fn of_node(node: &NodeStatus) -> Vec<(Disk, DiskStatus)> {
    let whole = |all: &[Disk]| regions::disks(all).into_iter().filter(|disk| !is_gateway(disk));
    let recorded = node.spec.iter().flat_map(|spec| whole(&spec.disks));
    let Some(info) = &node.info else {
        return recorded.map(|disk| (disk, DiskStatus::Unknown)).collect();
    };
    let reported = whole(&info.disks).map(|disk| (disk.clone(), DiskStatus::Reported(disk.condition())));
    let mut all: Vec<(Disk, DiskStatus)> = reported.collect();
    for known in recorded {
        if all.iter().any(|(disk, _)| disk.disk_id == known.disk_id) {
            continue;
        }
        match all
            .iter_mut()
            .find(|(disk, _)| disk.disk_id.is_empty() && disk.path == known.path)
        {
            Some((nameless, _)) => nameless.disk_id = known.disk_id,
            None => all.push((known, DiskStatus::Missing)),
        }
    }
    all
}

/// Which of a disk's regions are as full as its condition says, if it has several.
pub fn fullest_regions(disk: &Disk) -> Option<String> {
    let is_crowded: bool = disk.condition().serves() && disk.condition() != DiskCondition::Ok;
    (disk.regions > 1 && is_crowded).then(|| {
        let with: &str = match disk.crowded_volumes.len() {
            0 => "",
            1 => ", with volume ",
            _ => ", with volumes such as ",
        };
        format!(
            "in {} of {} regions{with}{}",
            disk.regions_in_state,
            disk.regions,
            disk.crowded_volumes.join(", ")
        )
    })
}

/// A symptom's name, and its description.
pub fn describe_symptom(symptom: i32) -> (&'static str, &'static str) {
    match DiskSymptom::try_from(symptom).unwrap_or_default() {
        DiskSymptom::Unlinked => (
            "unlinked",
            "its file was deleted or replaced, so its data is lost when the engine stops",
        ),
        DiskSymptom::Unstartable => (
            "unstartable",
            "it was truncated or overwritten, or does not keep what is written to it, so it may not start again",
        ),
        DiskSymptom::BadBlocks => ("bad-blocks", "it keeps losing blocks"),
        DiskSymptom::SpareLow => ("spare-low", "the drive is running out of spare capacity"),
        DiskSymptom::Unreliable => ("unreliable", "the drive reports degraded reliability"),
        DiskSymptom::ReadOnly => ("read-only", "the drive has become read-only"),
        DiskSymptom::PowerLossProtection => ("power-loss-protection", "the drive's power-loss protection has failed"),
        DiskSymptom::Unspecified => ("unknown", "a later release of this command can say why"),
    }
}

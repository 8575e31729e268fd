//! Records the replicas that differ from their volume's leader: [`crate::Command::SetAside`]. Only a salvage ends that.
//!
//! The first report wins. A replica that is set aside may lead for a moment, and find the others different. Its report
//! is ignored, so the version that clients have seen stays in service.
//!
//! Clients keep writing, also to the replicas that are set aside. A snapshot preserves each replica's own version from
//! those writes. The same command asks for it, so no failure can come between the two, and the leader's repeated report
//! is the retry of both.

use cairn_api::ids::{ReplicaId, SnapshotId};
use cairn_core::event::Difference;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome};
use crate::command::DifferenceReport;
use crate::commands::snapshots;
use crate::records::{SnapshotPhase, SnapshotRecord, VolumeRecord};

/// Decides on [`crate::Command::SetAside`]. A report that is late changes nothing.
pub(crate) fn set_aside(catalogue: &Catalogue, report: &DifferenceReport) -> Decision {
    let volume = catalogue.volumes.get(&report.group);
    let Some(mut volume) = volume
        .filter(|volume| volume.is_news(report.by, &report.difference))
        .cloned()
    else {
        return Ok((Outcome::Done, Vec::new()));
    };
    let set_aside: &mut Vec<ReplicaId> = &mut volume.member_changes.set_aside;
    set_aside.extend(&report.difference.set_aside);
    set_aside.sort_unstable();
    set_aside.dedup();
    let mut changes: Vec<Change> = Vec::new();
    if catalogue.versions_snapshot(&volume).is_none()
        && let Some((snapshot, creation)) = keep_versions(catalogue, &volume, report.found_unix_s)
    {
        volume.member_changes.versions_snapshot = Some(snapshot);
        changes = creation;
    }
    changes.push(Change::Volume(volume));
    Ok((Outcome::Done, changes))
}

/// Requests a snapshot under an unused name. `None` if the volume is at its snapshot limit, which must not prevent
/// recording the difference.
fn keep_versions(catalogue: &Catalogue, volume: &VolumeRecord, now_unix_s: u64) -> Option<(SnapshotId, Vec<Change>)> {
    let first: u32 = u32::from(volume.member_changes.generation()) + 1;
    let name: String = (first..u32::MAX)
        .map(|number| format!("difference-{number}"))
        .find(|name| catalogue.snapshot_by_name(volume.group, name).is_none())?;
    match snapshots::create_for_difference(catalogue, volume.group, &name, now_unix_s) {
        Ok((Outcome::Snapshot(snapshot), changes)) => Some((snapshot, changes)),
        _ => None,
    }
}

impl Catalogue {
    /// The snapshot that keeps the versions of a volume whose replicas differ, unless it has been deleted.
    pub fn versions_snapshot(&self, volume: &VolumeRecord) -> Option<&SnapshotRecord> {
        let snapshot: SnapshotId = volume.member_changes.versions_snapshot?;
        let record: Option<&SnapshotRecord> = self.snapshots.get(&(volume.group, snapshot));
        record.filter(|own| !own.hidden && own.phase != SnapshotPhase::Deleting)
    }
}

impl VolumeRecord {
    /// The recorded difference between the volume's replicas, in the form that the core takes. `None` during a salvage,
    /// which resolves it.
    pub fn difference(&self) -> Option<Difference> {
        let changes = &self.member_changes;
        (!changes.set_aside.is_empty() && !changes.is_salvaging()).then(|| Difference {
            generation: changes.generation(),
            set_aside: changes.set_aside.clone(),
        })
    }

    /// Whether the difference that leader `by` has found is credible, and not yet recorded.
    pub fn is_news(&self, by: ReplicaId, found: &Difference) -> bool {
        let changes = &self.member_changes;
        !self.deleting
            && !changes.is_salvaging()
            && changes.generation() == found.generation
            && !changes.set_aside.contains(&by)
            && found.set_aside.iter().any(|own| !changes.set_aside.contains(own))
    }
}

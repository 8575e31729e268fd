//! A volume's protection, and the requests to keep a recovery point or to revert.
//!
//! Both requests are snapshot records of a special kind. The volume's log decides on each once, by its id.

use cairn_api::history::Point;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::limits::{BIN_S_MAX, CLAIM_BYTES_MAX};

use super::settings::edit;
use super::snapshots;
use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Refusal, invalid};
use crate::records::{SnapshotPhase, SnapshotRecord};
use crate::undo::{Protection, SnapshotKind};

pub(crate) fn protect(catalogue: &Catalogue, group: GroupId, change: &Protection) -> Decision {
    check_retention(change.bin_s)?;
    if let Some(claim) = change.claim.as_ref().filter(|claim| claim.len() > CLAIM_BYTES_MAX) {
        return Err(invalid(
            "the length of the PVC's description",
            claim.len(),
            format!("it has at most {CLAIM_BYTES_MAX} bytes"),
        ));
    }
    edit(catalogue, group, |volume| {
        let old: Protection = std::mem::take(&mut volume.policy.protection);
        volume.policy.protection = Protection {
            bin_s: change.bin_s.or(old.bin_s),
            points: change.points.or(old.points),
            claim: change.claim.clone().or(old.claim),
        };
        Ok(())
    })
}

pub(super) fn check_retention(bin_s: Option<u64>) -> Result<(), Refusal> {
    bin_s.filter(|seconds| *seconds > BIN_S_MAX).map_or(Ok(()), |seconds| {
        Err(invalid(
            "the time in the bin",
            format!("{seconds}s"),
            "choose at most 365d",
        ))
    })
}

pub(crate) fn keep(catalogue: &Catalogue, group: GroupId, id: SnapshotId) -> Decision {
    let point: Point = Point::of(id).ok_or_else(|| invalid("the id", id, "it must be that of a recovery point"))?;
    snapshots::create(catalogue, group, &point.name(), point.unix_s, SnapshotKind::Kept(id))
}

pub(crate) fn revert(catalogue: &Catalogue, group: GroupId, target: SnapshotId, name: &str, unix_s: u64) -> Decision {
    if catalogue
        .snapshots
        .get(&(group, target))
        .is_none_or(|own| own.phase != SnapshotPhase::Ready)
    {
        return Err(Refusal::Precondition("the snapshot is not ready".to_owned()));
    }
    snapshots::create(catalogue, group, name, unix_s, SnapshotKind::BeforeRevert(target))
}

pub(crate) fn cancel(catalogue: &Catalogue, group: GroupId, undo: SnapshotId) -> Vec<Change> {
    let begun: Option<&SnapshotRecord> = catalogue
        .snapshots
        .get(&(group, undo))
        .filter(|own| own.phase == SnapshotPhase::Ready);
    Vec::from_iter(begun.map(|own| {
        Change::Snapshot(SnapshotRecord {
            kind: SnapshotKind::BeforeRevert(undo),
            ..own.clone()
        })
    }))
}

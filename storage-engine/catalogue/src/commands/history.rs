//! A volume's settings for the bin and recovery points, and the requests to keep a recovery point or to revert.
//!
//! Both requests are snapshot records of a special kind. The volume's log decides on each once, by its id.

use cairn_api::history::Point;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::limits::{BIN_S_MAX, CLAIM_BYTES_MAX};

use super::settings::edit;
use super::snapshots;
use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, invalid};
use crate::records::{SnapshotPhase, SnapshotRecord};
use crate::undo::{Protection, SnapshotKind};
use crate::wire::{RevertRecord, RevertStage, RevisionChange};

const REVISION_CHANGES_MAX: usize = 10;
const REVERTS_MAX: usize = 32;
/// The longest text in a revert or revision record: enough for a resource's kind, namespace and name.
const NOTE_BYTES_MAX: usize = 400;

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
            rewrite: change.rewrite.clone().or(old.rewrite),
            temporary: change.temporary.or(old.temporary),
            ..old
        };
        let protection: &mut Protection = &mut volume.policy.protection;
        change
            .revision_changes
            .iter()
            .try_for_each(|own| add_revision_change(&mut protection.revision_changes, own))?;
        change.reverts.iter().try_for_each(|own| record_revert(protection, own))
    })
}

fn check_texts(texts: &[&String]) -> Result<(), Refusal> {
    texts
        .iter()
        .find(|text| text.len() > NOTE_BYTES_MAX)
        .map_or(Ok(()), |text| {
            Err(invalid(
                "the length of a name",
                text.len(),
                format!("it has at most {NOTE_BYTES_MAX} bytes"),
            ))
        })
}

fn add_revision_change(all: &mut Vec<RevisionChange>, change: &RevisionChange) -> Result<(), Refusal> {
    check_texts(&[&change.from, &change.to])?;
    if all.last().is_none_or(|last| last.point < change.point) {
        all.push(change.clone());
        all.drain(..all.len().saturating_sub(REVISION_CHANGES_MAX));
    }
    Ok(())
}

fn record_revert(protection: &mut Protection, record: &RevertRecord) -> Result<(), Refusal> {
    check_texts(&[&record.uid, &record.request, &record.kept])?;
    protection.reverts.retain(|own| own.uid != record.uid);
    match (record.stage(), protection.reservation()) {
        (RevertStage::Unspecified, _) => Ok(()),
        (RevertStage::Reserved, Some(other)) => Err(Refusal::Precondition(format!(
            "it is being reverted for {}: wait for that",
            other.request
        ))),
        _ => {
            protection.reverts.push(record.clone());
            // Drop the oldest revert record that is not the reservation. Its snapshots stay.
            if protection.reverts.len() > REVERTS_MAX {
                let oldest: usize = (protection.reverts[0].stage() == RevertStage::Reserved).into();
                protection.reverts.remove(oldest);
            }
            Ok(())
        }
    }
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

pub(crate) fn set_kept(catalogue: &Catalogue, group: GroupId, id: SnapshotId, is_kept: bool) -> Decision {
    let known: &SnapshotRecord = catalogue
        .snapshots
        .get(&(group, id))
        .filter(|own| !own.hidden && own.phase == SnapshotPhase::Ready)
        .ok_or_else(|| Refusal::NotFound("the snapshot was deleted meanwhile".to_owned()))?;
    let name: String = known.kept_name();
    match (known.owner().is_worker(), is_kept) {
        // The worker has released the snapshot meanwhile, so the user is its last holder.
        (false, false) => snapshots::delete(catalogue, group, id),
        (false, true) => Ok((Outcome::Snapshot(id), Vec::new())),
        _ if catalogue
            .snapshot_by_name(group, &name)
            .is_some_and(|other| other.id != id) =>
        {
            Err(Refusal::Exists(format!(
                "another snapshot is called '{name}': delete that first"
            )))
        }
        _ => Ok((
            Outcome::Snapshot(id),
            vec![Change::Snapshot(SnapshotRecord {
                is_kept,
                ..known.clone()
            })],
        )),
    }
}

pub(crate) fn disown(catalogue: &Catalogue, group: GroupId, id: SnapshotId) -> Decision {
    match catalogue.snapshots.get(&(group, id)) {
        Some(own) if own.owner().is_worker() => snapshots::delete(catalogue, group, id),
        _ => Ok((Outcome::Done, Vec::new())),
    }
}

pub(crate) fn revert(
    catalogue: &Catalogue,
    group: GroupId,
    target: SnapshotId,
    name: &str,
    unix_s: u64,
    reverted_epoch: u64,
) -> Decision {
    if catalogue
        .snapshots
        .get(&(group, target))
        .is_none_or(|own| own.phase != SnapshotPhase::Ready)
    {
        return Err(Refusal::Precondition("the snapshot is not ready".to_owned()));
    }
    let (outcome, mut changes): (Outcome, Vec<Change>) =
        snapshots::create(catalogue, group, name, unix_s, SnapshotKind::BeforeRevert(target))?;
    for change in &mut changes {
        if let Change::Snapshot(undo) = change {
            undo.reverted_epoch = reverted_epoch;
        }
    }
    Ok((outcome, changes))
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

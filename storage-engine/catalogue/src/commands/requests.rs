//! Tells a retry from another request for the same name.
//!
//! A client that has lost a reply must be able to ask again, but nobody else may be told that an existing volume or snapshot is the
//! new one that they asked for. Neither the name nor the settings tell the two apart. So the client chooses an id, and the entry that
//! creates a record stores the id in it. A retry therefore finds it under any meta leader, for as long as the record exists.
//!
//! The id only turns a success that changes nothing into a refusal. So an engine that ignores it arrives at the same records otherwise.

use cairn_api::ids::{GroupId, RequestId};

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal};
use crate::command::{Command, SnapshotCommand};
use crate::records::SnapshotPhase;

/// Refuses a volume name that another request has created. If that volume is being deleted, the creation refuses it.
pub fn check_volume(catalogue: &Catalogue, name: &str, id: RequestId) -> Result<(), Refusal> {
    match catalogue.volume_by_name(name) {
        Some(own) if !own.deleting && own.request != Some(id) => {
            Err(Refusal::Exists(format!("volume '{name}' already exists")))
        }
        _ => Ok(()),
    }
}

/// Refuses a snapshot name that another request has created, unless that snapshot is being deleted.
pub fn check_snapshot(catalogue: &Catalogue, group: GroupId, name: &str, id: RequestId) -> Result<(), Refusal> {
    match catalogue.snapshot_by_name(group, name) {
        Some(own) if own.phase != SnapshotPhase::Deleting && own.request != Some(id) => Err(Refusal::Exists(format!(
            "snapshot '{name}' of {} already exists, and lacks any later writes",
            catalogue.group_name(group)
        ))),
        _ => Ok(()),
    }
}

/// Stores the request's id in the records that a creation makes, or refuses a name that another request created.
pub(crate) fn identify(catalogue: &Catalogue, id: RequestId, command: &Command, decision: Decision) -> Decision {
    let (outcome, mut changes): (Outcome, Vec<Change>) = decision?;
    match (command, &outcome) {
        (Command::Snapshot(SnapshotCommand::Create { group, name, .. }), _) => {
            check_snapshot(catalogue, *group, name, id)?;
        }
        (Command::Snapshot(SnapshotCommand::CreateTogether { groups, name, .. }), _) => {
            groups
                .iter()
                .try_for_each(|group| check_snapshot(catalogue, *group, name, id))?;
        }
        (_, Outcome::Volume(group)) if let Some(existing) = catalogue.volumes.get(group) => {
            check_volume(catalogue, &existing.name, id)?;
        }
        _ => {}
    }
    for change in &mut changes {
        match change {
            Change::Volume(volume) => volume.request = Some(id),
            Change::Snapshot(snapshot) => snapshot.request = Some(id),
            _ => {}
        }
    }
    Ok((outcome, changes))
}

//! A form's subject: the volume, snapshot, node or disk that it acts on, fetched from the engines. The pages' cached
//! state may be minutes old.
//!
//! The subject is fetched twice: when the form is shown, and when it is submitted. The command runs only if both
//! [agree](Subject::agrees_with), so it never hits a later volume of the same name, or replaces a value that the form
//! did not show.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::holder::AttachedTo;
use cairn_api::notes::ORPHANED;
use cairn_api::reserved::Owner;
use cairn_api::spec::VolumeSpec;
use cairn_api::units::ByteSize;
use cairn_client::Client;
use tonic::{Response, Status};

use super::Fields;
use super::source::Source;
use crate::error::{CliError, Kind};
use crate::views::{BinEntryView, NodeNames, VolumeView, count, size, time_left};

/// The most snapshots that the form for deleting a volume lists by name.
const NAMED_MAX: usize = 10;

#[derive(Default)]
pub(super) struct Subject {
    /// The display name, which the user types to confirm a destructive action.
    pub(super) name: String,
    /// The unique ID, which unlike the name is never reused. Empty for something that is yet to be created.
    pub(super) id: String,
    /// The current values, with which the form's inputs are prefilled.
    pub(super) present: BTreeMap<&'static str, String>,
    /// What the user agrees to by sending the form.
    pub(super) terms: Vec<String>,
    /// Extra flags that make the command do what `terms` say.
    pub(super) flags: Vec<&'static str>,
    /// Further information for the user, which may change without invalidating the form.
    pub(super) remarks: Vec<String>,
    /// Why the dashboard does not offer the action.
    pub(super) obstacle: Option<String>,
}

/// Finds the subject that a link names.
pub(super) type Examine = fn(&Arc<Source>, &Fields) -> Result<Subject, CliError>;

impl Subject {
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        (&self.id, &self.present, &self.terms, &self.obstacle)
            == (&other.id, &other.present, &other.terms, &other.obstacle)
    }

    fn of(volume: &VolumeView) -> Self {
        Self {
            name: volume.title().to_owned(),
            id: volume.volume_id.to_string(),
            ..Self::default()
        }
    }

    /// Adds a term that says whether a deletion goes to the bin. The meta leader is asked, since only it knows its
    /// default retention.
    fn add_fate(&mut self, source: &Source, volume: &str, snapshot: &str) -> Result<(), CliError> {
        let request = api::PlanDeletionRequest {
            volume: volume.to_owned(),
            snapshot: snapshot.to_owned(),
        };
        let term: String = match ask(source, async |client| client.plan_deletion(request.clone()).await) {
            Ok(api::DeletionPlan { bin_s: 0 }) => {
                // On an internal snapshot, `--now` would also override the protection of a standby's last sync cycle.
                self.flags.extend((!Owner::of(snapshot).is_worker()).then_some("--now"));
                "It does not go to the bin: this cannot be undone.".to_owned()
            }
            Ok(plan) => format!(
                "It goes to the bin for {}, and can be undeleted there.",
                time_left(plan.bin_s)
            ),
            Err(error) if error.code.is_some_and(cairn_api::features::is_unsupported) => {
                "Until all engines are upgraded, they cannot tell whether it goes to the bin. Assume that this cannot be undone."
                    .to_owned()
            }
            Err(error) => return Err(error),
        };
        self.terms.push(term);
        Ok(())
    }
}

fn ask<T>(source: &Source, request: impl AsyncFn(&mut Client) -> Result<Response<T>, Status>) -> Result<T, CliError> {
    source.ask(async |engines| Ok(engines.call("the form cannot be used", request).await?.into_inner()))
}

fn gone(name: &str) -> CliError {
    CliError::new(Kind::NotFound, format!("there is no {name}"), "")
}

fn volume_of(source: &Source, fields: &Fields) -> Result<VolumeView, CliError> {
    let request = api::GetVolumeRequest {
        name: fields.get("volume").to_owned(),
    };
    let volume: api::Volume = ask(source, async |client| client.get_volume(request.clone()).await)?;
    Ok(VolumeView::new(&volume, &NodeNames::new()))
}

fn is_bound(volume: &VolumeView) -> bool {
    volume.claim.is_some() && !ORPHANED.is_set(&volume.labels)
}

/// Formats a size with a unit, or in bytes if a unit would round it.
fn exact(bytes: u64) -> String {
    let text: String = ByteSize(bytes).to_string().replace(' ', "");
    if text.parse() == Ok(ByteSize(bytes)) {
        text
    } else {
        bytes.to_string()
    }
}

pub(super) fn volume(source: &Arc<Source>, fields: &Fields) -> Result<Subject, CliError> {
    Ok(Subject::of(&volume_of(source, fields)?))
}

pub(super) fn volume_size(source: &Arc<Source>, fields: &Fields) -> Result<Subject, CliError> {
    let volume: VolumeView = volume_of(source, fields)?;
    let of_pvc: &str =
        "This volume belongs to a Kubernetes PVC, which would not reflect this change. Expand the PVC instead.";
    Ok(Subject {
        present: [("size", exact(volume.size_bytes))].into(),
        terms: Vec::from_iter(is_bound(&volume).then(|| of_pvc.to_owned())),
        remarks: vec![format!("Its size is {}.", ByteSize(volume.size_bytes))],
        ..Subject::of(&volume)
    })
}

pub(super) fn volume_limits(source: &Arc<Source>, fields: &Fields) -> Result<Subject, CliError> {
    let volume: VolumeView = volume_of(source, fields)?;
    let spec: VolumeSpec = VolumeSpec::from_labels(&volume.labels);
    let rules: [Option<String>; 2] = [
        spec.iops_per_gib.flatten().map(|rule| format!("{} IOPS", rule.each)),
        spec.bandwidth_per_gib
            .flatten()
            .map(|rule| format!("{}/s", ByteSize(rule.each))),
    ];
    let term = |each: String| format!("It gets {each} for each GiB of its size. A new value replaces that rule.");
    let or_none = |limit: Option<String>| limit.unwrap_or_else(|| "none".to_owned());
    Ok(Subject {
        present: [
            ("iops", or_none(volume.limits.iops.map(|iops| iops.to_string()))),
            ("bandwidth", or_none(volume.limits.bytes_per_s.map(exact))),
        ]
        .into(),
        terms: rules.into_iter().flatten().map(term).collect(),
        ..Subject::of(&volume)
    })
}

/// Describes a volume's data. One that is asleep (archived) or being restored has more than it has allocated.
fn content(volume: &VolumeView) -> Option<String> {
    match volume.origin.as_ref().filter(|origin| origin.backup && !origin.whole) {
        Some(origin) if origin.is_asleep => {
            Some(format!("It is asleep, and its data is in the backup {}.", origin.name))
        }
        Some(origin) => Some(format!("It is being restored from {}.", origin.name)),
        None => volume
            .allocated_bytes
            .map(|bytes| format!("It contains {} of data.", ByteSize(bytes))),
    }
}

pub(super) fn volume_to_delete(source: &Arc<Source>, fields: &Fields) -> Result<Subject, CliError> {
    let volume: VolumeView = volume_of(source, fields)?;
    let mut subject: Subject = Subject::of(&volume);
    if is_bound(&volume) {
        subject.obstacle = Some("This volume belongs to a Kubernetes PVC. Delete the PVC instead.".to_owned());
        return Ok(subject);
    }
    subject.add_fate(source, &volume.name, "")?;
    if let Some(own) = &volume.replication {
        if volume.attached_to.as_deref().map(AttachedTo::of) == Some(AttachedTo::Fence) {
            subject.obstacle = Some(format!(
                "This volume is a standby of the copy {}. Release it from that first.",
                own.copy
            ));
        }
        subject.terms.push(format!(
            "It is a member of the copy {}. Unless you remove it from there, the copy stops for its other volumes too.",
            own.copy
        ));
    }
    let request = api::ListSnapshotsRequest {
        volume: volume.name.clone(),
        without_space: true,
        ..Default::default()
    };
    let all: Vec<api::Snapshot> = ask(source, async |client| client.list_snapshots(request.clone()).await)?.snapshots;
    // Internal snapshots of backups and copies change all the time, so they are not listed. The command deletes them if
    // there are no others.
    let names: Vec<&str> = all
        .iter()
        .map(|own| own.name.as_str())
        .filter(|name| !Owner::of(name).is_worker())
        .collect();
    if !names.is_empty() {
        let more: &str = if names.len() > NAMED_MAX { " and others" } else { "" };
        let newest: String = names[names.len().saturating_sub(NAMED_MAX)..].join(", ");
        subject
            .terms
            .push(format!("It has {}: {newest}{more}.", count(names.len(), "snapshot")));
        subject.present.insert("snapshots", "keep-snapshots".to_owned());
    }
    subject.remarks.extend(content(&volume));
    subject.remarks.extend(
        volume
            .attached_to
            .iter()
            .map(|user| format!("It is attached to {user}.")),
    );
    Ok(subject)
}

pub(super) fn snapshot(source: &Arc<Source>, fields: &Fields) -> Result<Subject, CliError> {
    let request = api::GetSnapshotRequest {
        volume: fields.get("volume").to_owned(),
        name: fields.get("snapshot").to_owned(),
    };
    let snapshot: api::Snapshot = ask(source, async |client| client.get_snapshot(request.clone()).await)?;
    Ok(Subject {
        name: format!("{}@{}", snapshot.volume, snapshot.name),
        id: snapshot.snapshot_id.to_string(),
        remarks: vec![match snapshot.created_unix_s {
            0 => "A salvage has found it, so its age is unknown.".to_owned(),
            unix_s => format!("It was taken at {}.", cairn_backup::time_text(unix_s)),
        }],
        ..Subject::default()
    })
}

pub(super) fn snapshot_to_delete(source: &Arc<Source>, fields: &Fields) -> Result<Subject, CliError> {
    let mut subject: Subject = snapshot(source, fields)?;
    subject.add_fate(source, fields.get("volume"), fields.get("snapshot"))?;
    // An error is ignored, since the snapshot's volume may be deleted.
    if volume_of(source, fields).is_ok_and(|own| own.versions_snapshot.as_deref() == Some(fields.get("snapshot"))) {
        let term: &str = "The volume's replicas differ. Without this snapshot, you can neither compare their versions nor return to one.";
        subject.terms.push(term.to_owned());
    }
    Ok(subject)
}

pub(super) fn bin_entry(source: &Arc<Source>, fields: &Fields) -> Result<Subject, CliError> {
    let all: api::BinEntries = ask(source, async |client| {
        client.list_bin(api::ListBinRequest::default()).await
    })?;
    let is_meant = |own: &BinEntryView| own.name() == fields.get("entry") && own.id.to_string() == fields.get("id");
    let entry: Option<BinEntryView> = all.entries.iter().map(BinEntryView::new).find(is_meant);
    let entry: BinEntryView = entry.ok_or_else(|| gone("such entry in the bin"))?;
    let (bytes, deleted): (String, String) = (
        size(Some(entry.size_bytes)),
        cairn_backup::time_text(entry.deleted_unix_s),
    );
    let of_pvc =
        |claim: &String| format!("It belonged to the PVC {claim}, which only `kubectl cairn undelete` brings back.");
    Ok(Subject {
        name: entry.name(),
        id: entry.id.to_string(),
        // The deletion time is part of the terms, because an entry keeps its ID if it is undeleted, used and deleted
        // again.
        terms: vec![format!(
            "It has the ID {} and a size of {bytes}, and was deleted at {deleted}.",
            entry.id
        )],
        remarks: Vec::from_iter(entry.claim.iter().filter(|_| entry.snapshot.is_none()).map(of_pvc)),
        present: [("new", entry.snapshot.unwrap_or(entry.volume))].into(),
        ..Subject::default()
    })
}

pub(super) fn node(source: &Arc<Source>, fields: &Fields) -> Result<Subject, CliError> {
    let request = api::GetHealthRequest { without_leader: true };
    let health: api::Health = ask(source, async |client| client.get_health(request).await)?;
    let node = health
        .nodes
        .into_iter()
        .find(|own| own.name == fields.get("node") && !own.gone);
    let node: api::NodeHealth = node.ok_or_else(|| gone("such node"))?;
    let term: Option<&str> = match (node.retiring, node.holders.is_empty()) {
        (true, _) => Some("It is being retired."),
        (_, false) => Some("A drain of it has been requested."),
        _ => None,
    };
    Ok(Subject {
        name: node.name,
        id: node.node_id,
        terms: Vec::from_iter(term.map(str::to_owned)),
        ..Subject::default()
    })
}

/// Looks a disk up in the cached state. That is safe, because the command names the disk by its unique ID.
pub(super) fn disk(source: &Arc<Source>, fields: &Fields) -> Result<Subject, CliError> {
    let (cached, _) = source.cached();
    let mut disks = cached
        .iter()
        .flat_map(|cached| &cached.state.cluster.nodes)
        .flat_map(|node| &node.disks);
    let disk = disks
        .find(|disk| disk.disk_id == fields.get("disk"))
        .ok_or_else(|| gone("such disk"))?;
    Ok(Subject {
        name: format!("{}:{}", disk.node, disk.path),
        id: disk.disk_id.clone(),
        ..Subject::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sleeping_volume_is_not_called_empty() {
        let volume = api::Volume {
            asleep: true,
            origin: Some(api::VolumeOrigin {
                name: "vault/v@asleep".to_owned(),
                backup: "pin".to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        assert_eq!(
            content(&VolumeView::new(&volume, &NodeNames::new())).unwrap(),
            "It is asleep, and its data is in the backup vault/v@asleep."
        );
    }

    #[test]
    fn a_present_value_is_never_rounded() {
        assert_eq!(
            [3 << 29, 100 << 20, 10_000_003_072].map(exact),
            ["1.5GiB", "100MiB", "10000003072"]
        );
    }
}

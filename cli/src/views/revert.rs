//! Recovery points, reverts and rollbacks.

use cairn_api::control::RevertPlan;
use cairn_api::units::ByteSize;
use cairn_backup::time_text;
use serde::{Deserialize, Serialize};

use super::table::Table;
use super::{View, printable};

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct PointView {
    /// The name that `cairn volume revert --to` accepts.
    pub(crate) name: String,
    pub(crate) time: String,
    /// Whether the point was taken just before a pod started.
    pub(crate) before_pod: bool,
    /// The data that was overwritten between this point and the next.
    pub(crate) kept_bytes: u64,
}

/// A volume's recovery points.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct PointListView {
    /// Whether the volume gets new recovery points.
    pub(crate) enabled: bool,
    /// Sorted by age, the oldest first.
    pub(crate) points: Vec<PointView>,
    /// The revision of the Kubernetes workload that uses the volume.
    pub(crate) revision: Option<String>,
    /// The workload's previous revision, if it is known.
    pub(crate) previous_revision: Option<String>,
    /// The recovery point between the previous and the current revision.
    pub(crate) rollout_point: Option<String>,
}

impl View for PointListView {
    fn table(&self) -> String {
        if self.points.is_empty() {
            let why: &str = if self.enabled {
                "yet"
            } else {
                "until `cairn volume protect NAME --points on`"
            };
            return format!("There are no recovery points {why}.");
        }
        let before = |own: &PointView| match self
            .revision
            .as_ref()
            .filter(|_| self.rollout_point.as_ref() == Some(&own.name))
        {
            Some(revision) => format!("revision {}", printable(revision)),
            None => if own.before_pod { "a pod" } else { "-" }.to_owned(),
        };
        Table::of(&self.points)
            .words("NAME", |point| &point.name)
            .words("TIME", |point| &point.time)
            .number("KEEPS", |point| ByteSize(point.kept_bytes))
            .words("BEFORE", before)
            .render()
    }
}

/// A revert that is planned or complete.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct RevertView {
    pub(crate) volume: String,
    /// The snapshot or recovery point that the volume returns to.
    pub(crate) to: String,
    /// When that snapshot or recovery point was taken.
    pub(crate) time: String,
    pub(crate) write_bytes: u64,
    pub(crate) trim_bytes: u64,
    /// The snapshot of the content before the revert, once that is complete.
    pub(crate) undo_snapshot: Option<String>,
}

impl RevertView {
    pub(crate) fn new(volume: &str, plan: &RevertPlan, undo_snapshot: Option<String>) -> Self {
        Self {
            volume: volume.to_owned(),
            to: plan.to.clone(),
            time: time_text(plan.unix_s),
            write_bytes: plan.write_bytes,
            trim_bytes: plan.trim_bytes,
            undo_snapshot,
        }
    }
}

impl View for RevertView {
    fn table(&self) -> String {
        let Self { volume, to, time, .. } = self;
        match &self.undo_snapshot {
            None => format!(
                "A revert of {volume} to {to} ({time}) writes back {} and discards {}.",
                ByteSize(self.write_bytes),
                ByteSize(self.trim_bytes)
            ),
            Some(undo) => {
                format!("Reverted {volume} to {to} ({time}). To undo: cairn volume revert {volume} --to {undo}")
            }
        }
    }
}

/// A workload's rollback that is planned or complete.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct RollbackView {
    /// The StatefulSet or Deployment, as KIND/NAME.
    pub(crate) workload: String,
    /// The revision to roll back to; absent if only the data is reverted.
    pub(crate) revision: Option<String>,
    /// The container images before and after the rollback.
    pub(crate) images: [Vec<String>; 2],
    /// Each PVC, with its revert unless it stays as it is.
    pub(crate) claims: Vec<(String, Option<RevertView>)>,
    /// The revisions that `--to-revision` can choose, the newest first.
    pub(crate) revisions: Vec<RevisionView>,
}

/// A workload revision whose data can be restored.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct RevisionView {
    /// The revision's number in `kubectl rollout history`.
    pub(crate) number: u64,
    /// The value of the revision label on the workload's pods.
    pub(crate) name: String,
    pub(crate) images: Vec<String>,
    /// When the workload last left this revision.
    pub(crate) time: String,
}

impl RollbackView {
    pub(crate) fn choices(&self) -> String {
        let table: String = Table::of(&self.revisions)
            .words("REVISION", |revision| revision.number)
            .words("NAME", |revision| &revision.name)
            .words("DATA OF", |revision| &revision.time)
            .words("IMAGES", |revision| revision.images.join(", "))
            .render();
        format!("--to-revision chooses among:\n{table}")
    }
}

impl View for RollbackView {
    fn table(&self) -> String {
        let [from, to]: [String; 2] = self.images.each_ref().map(|images| printable(&images.join(", ")));
        let mut text: String = match &self.revision {
            Some(revision) => format!("{}: back to revision {revision}, from {from} to {to}", self.workload),
            None => format!("{}: keeps {from}", self.workload),
        };
        for (claim, revert) in &self.claims {
            let change: String = match revert {
                None => "stays, as the new revision has not started on it".to_owned(),
                Some(own) if own.undo_snapshot.is_some() => format!("reverted to {}", own.time),
                Some(own) => format!(
                    "back to {} ({}), writes back {} and discards {}",
                    own.time,
                    own.to,
                    ByteSize(own.write_bytes),
                    ByteSize(own.trim_bytes)
                ),
            };
            text += &format!("\n  PVC {}", printable(&format!("{claim}: {change}")));
        }
        if let Some(undo) = self
            .claims
            .iter()
            .find_map(|(_, revert)| revert.as_ref()?.undo_snapshot.as_ref())
        {
            text += &format!("\nThe replaced data is in the snapshot {}.", printable(undo));
        }
        text
    }
}

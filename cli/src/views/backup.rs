//! Output of the commands that list, show, create and restore backups.

use std::collections::BTreeMap;
use std::ops::Range;

use cairn_api::units::{BLOCK_BYTES, ByteSize};
use cairn_backup::{BackupId, Figures, Listed, Lost, Manifest, Origin};
use serde::Serialize;
use serde_json::{Value, json};

use super::lost::{ROWS_MAX, omitted_ranges};
use super::snapshot::utc;
use super::table::{Table, properties};
use super::{View, or_nothing};

/// A backup as `cairn backup list` shows it.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct ListedBackupView {
    pub(crate) target: String,
    pub(crate) volume: String,
    pub(crate) name: String,
    /// The point in time that the backup captures.
    pub(crate) created_unix_s: u64,
    /// The volume's size.
    pub(crate) size_bytes: u64,
    /// When the whole backup was last verified.
    pub(crate) verified_unix_s: Option<u64>,
    /// Whether the backup depends on data that was found corrupt.
    pub(crate) damaged: bool,
    /// The size of the blocks that the backup lacks because its volume had lost them.
    pub(crate) lost_bytes: u64,
    /// The ID of the volume's cluster; absent if the manifest is corrupt.
    pub(crate) cluster: Option<String>,
    pub(crate) volume_id: Option<u64>,
}

impl ListedBackupView {
    pub(crate) fn new(
        target: &str,
        Listed {
            id,
            verified_unix_s,
            is_damaged,
            lost_bytes,
        }: &Listed,
        origin: Option<Origin>,
    ) -> Self {
        Self {
            target: target.to_owned(),
            volume: id.volume.clone(),
            name: id.name.clone(),
            created_unix_s: id.created_unix_s,
            size_bytes: id.size_bytes,
            verified_unix_s: *verified_unix_s,
            damaged: *is_damaged,
            lost_bytes: *lost_bytes,
            volume_id: origin.as_ref().map(|origin| origin.volume_id),
            cluster: origin.map(|origin| origin.cluster),
        }
    }

    fn path(&self) -> String {
        format!("{}/{}@{}", self.target, self.volume, self.name)
    }

    fn verified(&self) -> String {
        if self.lost_bytes > 0 && !self.damaged {
            return "INCOMPLETE".to_owned();
        }
        self.verified_unix_s
            .map_or_else(|| if self.damaged { "DAMAGED" } else { "never" }.to_owned(), utc)
    }
}

#[derive(Serialize, Clone, Debug)]
pub(crate) struct BackupListView {
    /// Sorted by target and volume, the oldest first.
    pub(crate) backups: Vec<ListedBackupView>,
}

impl View for BackupListView {
    fn table(&self) -> String {
        if self.backups.is_empty() {
            return "There is no such backup. `cairn backup create VOLUME --to TARGET` makes one.".to_owned();
        }
        Table::of(&self.backups)
            .words("BACKUP", ListedBackupView::path)
            .number("SIZE", |backup| ByteSize(backup.size_bytes))
            .words("CREATED", |backup| utc(backup.created_unix_s))
            .words("VERIFIED", ListedBackupView::verified)
            .words("CLUSTER", |backup| {
                format!("{:.8}", or_nothing(backup.cluster.as_deref()))
            })
            .number("VOLUME ID", |backup| or_nothing(backup.volume_id))
            .render()
    }
}

/// A backup as `cairn backup show` shows it.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct BackupView {
    #[serde(flatten)]
    pub(crate) listed: ListedBackupView,
    /// The amount of data that a restore writes.
    pub(crate) data_bytes: u64,
    /// How much data the backup found changed, read and stored.
    #[serde(flatten)]
    pub(crate) figures: Figures,
    /// A digest of the content. Backups in one repository with equal content have equal digests.
    pub(crate) digest: String,
    /// Until this time, an object lock keeps anyone from deleting the backup.
    pub(crate) locked_until_unix_s: Option<u64>,
    /// The volumes that were backed up as one crash-consistent group.
    pub(crate) together: Vec<String>,
    /// The volume's labels, and those that a backup schedule has added.
    pub(crate) labels: BTreeMap<String, String>,
    /// The ranges that the backup lacks, sorted by offset.
    pub(crate) lost: Vec<LackingView>,
}

/// Consecutive blocks that a backup lacks.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct LackingView {
    pub(crate) offset_bytes: u64,
    /// A multiple of 4096.
    pub(crate) length_bytes: u64,
}

impl LackingView {
    pub(crate) fn all(lost: &Lost) -> Vec<Self> {
        let view = |blocks: Range<u64>| Self {
            offset_bytes: blocks.start * BLOCK_BYTES,
            length_bytes: (blocks.end - blocks.start) * BLOCK_BYTES,
        };
        lost.ranges().into_iter().map(view).collect()
    }

    /// A table of the first ranges, after an empty line. Empty if there are none.
    fn table(all: &[Self]) -> String {
        if all.is_empty() {
            return String::new();
        }
        let table: String = Table::of(all.iter().take(ROWS_MAX))
            .number("LOST AT BYTE", |range| range.offset_bytes)
            .number("LENGTH", |range| ByteSize(range.length_bytes))
            .render();
        format!("\n\n{table}{}", omitted_ranges(all.len()))
    }
}

impl BackupView {
    /// Builds the view from the manifest alone, without the results of verification.
    pub(crate) fn made(target: &str, id: &BackupId, manifest: &Manifest) -> Self {
        Self {
            listed: ListedBackupView::new(
                target,
                &Listed {
                    id: id.clone(),
                    verified_unix_s: None,
                    is_damaged: false,
                    lost_bytes: manifest.lost.bytes(),
                },
                Some(Origin::of(&manifest.subject)),
            ),
            data_bytes: manifest.data_bytes(),
            figures: manifest.figures,
            digest: manifest.digest.0.to_string(),
            locked_until_unix_s: Some(manifest.locked_until_unix_s).filter(|until| *until > 0),
            together: manifest.subject.together.clone(),
            labels: manifest.subject.labels.clone(),
            lost: LackingView::all(&manifest.lost),
        }
    }
}

impl View for BackupView {
    fn table(&self) -> String {
        let figures: Figures = self.figures;
        let [data, changed, read, stored]: [ByteSize; 4] = [
            self.data_bytes,
            figures.changed_bytes,
            figures.read_bytes,
            figures.stored_bytes,
        ]
        .map(ByteSize);
        properties(&[
            ("Backup", self.listed.path()),
            ("Cluster", or_nothing(self.listed.cluster.as_deref())),
            ("Created", utc(self.listed.created_unix_s)),
            ("Verified", self.listed.verified()),
            (
                "Size",
                format!("{}, of which {data} are data", ByteSize(self.listed.size_bytes)),
            ),
            ("Cost", format!("{changed} changed, {read} read, {stored} stored")),
            ("Same instant", self.together.join(", ")),
            ("Locked until", or_nothing(self.locked_until_unix_s.map(utc))),
            ("Digest", self.digest.clone()),
        ]) + &LackingView::table(&self.lost)
    }
}

/// The result of `cairn backup create`.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct BackupsMadeView {
    pub(crate) backups: Vec<BackupView>,
}

impl View for BackupsMadeView {
    fn table(&self) -> String {
        Table::of(&self.backups)
            .words("BACKUP", |backup| backup.listed.path())
            .number("DATA", |backup| ByteSize(backup.data_bytes))
            .number("CHANGED", |backup| ByteSize(backup.figures.changed_bytes))
            .number("READ", |backup| ByteSize(backup.figures.read_bytes))
            .number("STORED", |backup| ByteSize(backup.figures.stored_bytes))
            .render()
    }
}

/// The result of `cairn backup restore`.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct RestoredView {
    /// The backup, as `TARGET/VOLUME@NAME`.
    pub(crate) backup: String,
    /// The new volume.
    pub(crate) volume: String,
    pub(crate) size_bytes: u64,
    pub(crate) data_bytes: u64,
    /// The id of the cluster that made the backup.
    pub(crate) cluster: String,
    /// Whether the volume is fully restored.
    pub(crate) whole: bool,
    /// Whether a client had attached the volume before this command, and so may have changed it.
    pub(crate) was_attached: bool,
    /// The blocks that the backup lacks. Reads of them fail.
    pub(crate) lost: Vec<LackingView>,
}

impl View for RestoredView {
    fn table(&self) -> String {
        let (volume, backup, data): (&str, &str, ByteSize) = (&self.volume, &self.backup, ByteSize(self.data_bytes));
        let state: String = match self.whole {
            true if self.was_attached => format!(
                "Volume '{volume}' was restored from {backup}. It has been attached, so its content may differ."
            ),
            true => format!("Volume '{volume}' holds {backup}: {data} of data, whose digest is that of the backup."),
            false => format!("Volume '{volume}' is being restored from {backup}: {data} are still to be fetched."),
        };
        state + &LackingView::table(&self.lost)
    }
}

/// A Kubernetes `List` for `kubectl apply`. It is printed as JSON in both output formats.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct ObjectListView(Value);

impl ObjectListView {
    pub(crate) fn new(items: Vec<Value>) -> Self {
        Self(json!({"apiVersion": "v1", "kind": "List", "items": Value::Array(items)}))
    }
}

impl View for ObjectListView {
    fn table(&self) -> String {
        format!("{:#}", self.0)
    }
}

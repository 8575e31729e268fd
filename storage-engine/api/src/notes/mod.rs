//! Notes: all of Cairn's own state that is kept in labels of volumes, backups and rounds, with its keys and encodings.
//!
//! Every release reads what the others wrote, so no key or encoding may change. Times are Unix times in seconds.

mod key;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeMap;
use std::fmt::Display;

pub use key::{Change, Decode, Family, LabelMap, Note};
pub use values::{CopyLease, CopyReport, CopyRole, FailedAt, LastBackup, Rollout};

/// JSON text. The crate that writes it has its type.
pub type Json = str;

/// The start of all labels that Cairn sets.
pub const OWN_PREFIX: &str = "cairn.storage/";

/// NAMESPACE/NAME of the PVC that has the volume, or had it last.
pub const CLAIM: Note<str> = Note::new("cairn.storage/claim");
/// The StorageClass of the PVC in [`CLAIM`].
pub const CLASS: Note<str> = Note::new("cairn.storage/class");
/// The time since when no PVC wants the volume.
pub const ORPHANED: Note<i64> = Note::new("cairn.storage/orphaned");
/// The revision of the workload that uses the volume.
pub const ROLLOUT: Note<Rollout> = Note::new("cairn.storage/rollout");
/// The creation time and generation of the newest `Volume` object whose spec was applied.
pub const SPEC_VERSION: Note<Json> = Note::new("cairn.storage/spec-version");
/// The volume's size in bytes when its filesystem was found nearly full.
pub const NEARLY_FULL: Note<u64> = Note::new("cairn.storage/nearly-full");
/// The time of the last complete trim of its filesystem.
pub const TRIMMED: Note<u64> = Note::new("cairn.storage/trimmed");
/// The setting `sector-size`. A round's notes have it, too.
pub const SECTOR_SIZE: Note<u32> = Note::new("cairn.storage/sector-size");

/// The newest backup that was committed.
pub const LAST_BACKUP: Note<LastBackup> = Note::new("cairn.storage/last-backup");
/// By [`failed_backup`]: the name of a failed backup's snapshot. Without a snapshot, the start of such names and [`UNOPENED`].
pub const FAILED_BACKUPS: Family<str> = Family::new("cairn.storage/failed-");
/// Ends the value of one of [`FAILED_BACKUPS`] if the backup has failed before it had a snapshot.
pub const UNOPENED: &str = "unopened";
/// By [`short`] repository id: the time after which a running backup is presumed dead.
pub const BACKUP_DUE: Family<u64> = Family::new("cairn.storage/backup-due-");
/// By [`backup_lease`]: the time until which a worker needs a snapshot.
pub const BACKUP_LEASES: Family<u64> = Family::new("cairn.storage/backup-lease-");
/// By snapshot name, which is also the value: the backups whose point in time was reported to a caller before they were
/// committed.
pub const CUTS: Family<str> = Family::new("cairn.storage/cut-");
/// By [`short`] repository id: the time up to which the scrub of the volume's backups has done its work.
pub const SCRUBBED: Family<u64> = Family::new("cairn.storage/backups-scrubbed-");
/// A restore's checkpoint.
pub const RESTORING: Note<Json> = Note::new("cairn.storage/restoring");
/// The time after which a restore counts as stalled. The meta leader sets it when a restore or wake begins, and workers postpone it.
pub const RESTORE_DUE: Note<u64> = Note::new("cairn.storage/restore-due");
/// The id that the volume had when the backup that it reads from was found to be corrupt or missing. Each sleep gives it another.
pub const ORIGIN_DAMAGED: Note<u64> = Note::new("cairn.storage/origin-damaged");
/// The time at which a worker last found all of the backup that the volume sleeps in.
pub const ORIGIN_CONFIRMED: Note<u64> = Note::new("cairn.storage/origin-confirmed");

/// The [`copy_id`] of the copy that the volume is a member of.
pub const COPY: Note<str> = Note::new("cairn.storage/copy");
/// The copy that the volume has left. It outweighs [`COPY`], which a paused worker may still set.
pub const COPY_LEFT: Note<str> = Note::new("cairn.storage/copy-left");
/// By `COPY_HASH.EPOCH.SEQUENCE`: what a member contains. That is [`MARK_OWN`], [`MARK_NO_ROUND`], or the name of a round's snapshot.
pub const COPY_MARKS: Family<str> = Family::new("cairn.storage/copy.");
/// The mark for what the volume's own clients have written.
pub const MARK_OWN: &str = "own";
/// The mark of a standby that has no complete round.
pub const MARK_NO_ROUND: &str = "no-round";
/// By salvage generation: that salvage started from a replica which a copy's worker had fenced, and which may contain
/// half a round. A worker removes the label once it has checked the volume.
pub const COPY_SALVAGED: Family<str> = Family::new("cairn.storage/copy-salvaged.");
/// The value of each of [`COPY_SALVAGED`].
pub const UNCHECKED: &str = "unchecked";
/// A primary's lease.
pub const COPY_LEASE: Note<CopyLease> = Note::new("cairn.storage/copy-lease");
/// The text of [`COPY_LEASE`] when a worker last found that its cluster is not the primary. It fences and unfences nothing.
pub const COPY_LEASE_OVER: Note<str> = Note::new("cairn.storage/copy-lease-over");
/// The copy's state.
pub const COPY_REPORT: Note<CopyReport> = Note::new("cairn.storage/copy-report");
/// The volume has had all of its primary's settings. Without it, a default may only mean that an earlier release has not copied a setting.
pub const COPY_CONFIGURED: Note<bool> = Note::new("cairn.storage/copy-configured");
/// The placement settings of its primary that a standby's cluster has refused, as words `NAME:HASH`. The hash is of the standby's value.
pub const COPY_UNMET: Note<str> = Note::new("cairn.storage/copy-unmet");

/// In a backup: the tenant of its volume.
pub const TENANT: Note<str> = Note::new("cairn.storage/tenant");
/// In a backup: the zones of its volume, separated by commas.
pub const ZONES: Note<str> = Note::new("cairn.storage/zones");
/// In a backup: the master key of its volume.
pub const KEY_NAME: Note<str> = Note::new("cairn.storage/key-name");
/// In a backup: the pool of its volume.
pub const POOL: Note<str> = Note::new("cairn.storage/pool");
/// In a backup: its PersistentVolumeClaim and PersistentVolume, as an array.
pub const OBJECTS: Note<Json> = Note::new("cairn.storage/objects");
/// In a backup: the class of its group allows no lost blocks. The CSI calls that poll a group or its members carry no class.
pub const NEEDS_ALL_BLOCKS: Note<bool> = Note::new("cairn.storage/group-needs-all-blocks");
/// In a backup or a round: all settings of the volume.
pub const SETTINGS: Note<Json> = Note::new("cairn.storage/settings");
/// In a round: what the operator has recorded of the volume's PVC.
pub const CLAIM_MANIFEST: Note<Json> = Note::new("cairn.storage/claim-manifest");

/// The first eight characters of an id or a hash, which stand for it in notes.
pub fn short(id: impl Display) -> String {
    format!("{:.8}", id.to_string())
}

/// The note in [`FAILED_BACKUPS`] for this kind of failure and this repository.
pub fn failed_backup(at: FailedAt, repository: impl Display) -> Note<str> {
    let word: &str = match at {
        FailedAt::Backup => "backup",
        FailedAt::Group => "group",
        FailedAt::Target => "target",
    };
    FAILED_BACKUPS.of(format!("{word}-{}", short(repository)))
}

/// The note in [`BACKUP_LEASES`] for this repository and snapshot.
pub fn backup_lease(repository: impl Display, snapshot_id: u64) -> Note<u64> {
    BACKUP_LEASES.of(format!("{}-{snapshot_id}", short(repository)))
}

/// The namespace and the name in [`CLAIM`].
pub fn claim<'a>(labels: impl LabelMap<'a>) -> Option<(&'a str, &'a str)> {
    CLAIM.text(labels)?.split_once('/')
}

/// `NAME@REPOSITORY`, by which volumes name a copy.
pub fn copy_id(name: &str, repository: impl Display) -> String {
    format!("{name}@{}", short(repository))
}

/// The [`copy_id`] of the copy that a volume is in, and has not left.
pub fn copy_of<'a>(labels: impl LabelMap<'a>) -> Option<&'a str> {
    COPY.text(labels).filter(|_| !COPY_LEFT.is_set(labels))
}

/// The name of the copy that a volume is in, without its repository.
pub fn copy_name<'a>(labels: impl LabelMap<'a>) -> Option<&'a str> {
    copy_of(labels)?.split('@').next()
}

/// The changes that take a volume out of a copy. Its marks stay, since a release needs them.
pub fn leaving(copy: &str) -> BTreeMap<String, String> {
    let lease: [Change; 2] = [COPY_LEASE.clear(), COPY_LEASE_OVER.clear()];
    let state: [Change; 3] = [COPY_REPORT.clear(), COPY_CONFIGURED.clear(), COPY_UNMET.clear()];
    let membership: [Change; 2] = [COPY.clear(), COPY_LEFT.set(copy)];
    membership.into_iter().chain(lease).chain(state).collect()
}

/// Whether backups leave this label of their volume out. The keys of all of a copy's notes begin with that of [`COPY`].
pub fn is_transient(key: &str) -> bool {
    let families: [&str; 5] = [CUTS.0, SCRUBBED.0, FAILED_BACKUPS.0, BACKUP_LEASES.0, BACKUP_DUE.0];
    let begins = |start: &str| key.starts_with(start);
    let is_origin: bool = begins(ORIGIN_CONFIRMED.key()) || begins(ORIGIN_DAMAGED.key());
    is_origin || begins(COPY.key()) || begins(LAST_BACKUP.key()) || families.into_iter().any(begins)
}

/// Whether usage reports keep this label.
pub fn is_for_reports(key: &str) -> bool {
    !key.starts_with(OWN_PREFIX) || key == CLAIM.key() || key == CLASS.key()
}

//! The keys and encodings that released programs write.

use super::*;

const REPOSITORY: &str = "0123456789abcdef";

/// The change that stores what a text decodes to.
fn recoded<T: Display + Decode>(note: &Note<T>, text: &str) -> Change {
    let labels = BTreeMap::from([(note.key().to_owned(), text.to_owned())]);
    note.read(&labels)
        .map_or_else(|| note.clear(), |value| note.set(&value))
}

#[test]
fn notes_are_written_as_released() {
    use crate::ids::SnapshotId as Id;
    #[rustfmt::skip]
    let table = [
        (CLAIM.set("shop/db"), "claim=shop/db"),
        (CLASS.set("fast"), "class=fast"),
        (ORPHANED.set(&1000), "orphaned=1000"),
        (ROLLOUT.set(&Rollout { seen: Id(1), job_unix_s: 2, point: Id(3), revision: "b".into(), previous: "a".into() }), "rollout=1,2,3,b,a"),
        (SPEC_VERSION.set("[60,2]"), "spec-version=[60,2]"),
        (NEARLY_FULL.set(&4096), "nearly-full=4096"),
        (TRIMMED.set(&1000), "trimmed=1000"),
        (SECTOR_SIZE.set(&512), "sector-size=512"),
        (LAST_BACKUP.set(&LastBackup { volume_id: 7, index: 40, created_unix_s: 1000, snapshot: "s".into(), name: "n".into(), snapshot_id: Some(9) }), "last-backup=7 40 1000 s n 9"),
        (failed_backup(FailedAt::Backup, REPOSITORY).set("s"), "failed-backup-01234567=s"),
        (failed_backup(FailedAt::Group, REPOSITORY).set("s"), "failed-group-01234567=s"),
        (failed_backup(FailedAt::Target, REPOSITORY).set(UNOPENED), "failed-target-01234567=unopened"),
        (BACKUP_DUE.of(short(REPOSITORY)).set(&1000), "backup-due-01234567=1000"),
        (backup_lease(REPOSITORY, 9).set(&1000), "backup-lease-01234567-9=1000"),
        (CUTS.of("s").set("s"), "cut-s=s"),
        (SCRUBBED.of(short(REPOSITORY)).set(&1000), "backups-scrubbed-01234567=1000"),
        (RESTORING.set("[]"), "restoring=[]"),
        (RESTORE_DUE.set(&1000), "restore-due=1000"),
        (ORIGIN_DAMAGED.set(&7), "origin-damaged=7"),
        (ORIGIN_CONFIRMED.set(&1000), "origin-confirmed=1000"),
        (COPY.set(&copy_id("shop", REPOSITORY)), "copy=shop@01234567"),
        (COPY_LEFT.set("shop@1"), "copy-left=shop@1"),
        (COPY_MARKS.of("a.1.2").set(MARK_OWN), "copy.a.1.2=own"),
        (COPY_MARKS.of("a.0.0").set(MARK_NO_ROUND), "copy.a.0.0=no-round"),
        (COPY_SALVAGED.of(1).set(UNCHECKED), "copy-salvaged.1=unchecked"),
        (COPY_LEASE.set(&CopyLease { seconds: 30, written_unix_s: Some(1000) }), "copy-lease=30,1000"),
        (COPY_LEASE_OVER.set("30,1000"), "copy-lease-over=30,1000"),
        (COPY_REPORT.set(&CopyReport { role: CopyRole::Primary, since_unix_s: 1, changed_unix_s: 2, due_unix_s: 3, standby_unix_s: None, volumes: 4 }), "copy-report=Primary 1 2 3 0 4"),
        (COPY_CONFIGURED.set(&true), "copy-configured=true"),
        (COPY_UNMET.set("zones:1"), "copy-unmet=zones:1"),
        (TENANT.set("shop"), "tenant=shop"),
        (ZONES.set("a,b"), "zones=a,b"),
        (KEY_NAME.set("main"), "key-name=main"),
        (POOL.set("hdd"), "pool=hdd"),
        (OBJECTS.set("[]"), "objects=[]"),
        (NEEDS_ALL_BLOCKS.set(&true), "group-needs-all-blocks=true"),
        (SETTINGS.set("{}"), "settings={}"),
        (CLAIM_MANIFEST.set("{}"), "claim-manifest={}"),
        // Texts of other releases, and malformed ones.
        (recoded(&ROLLOUT, "1,2,3,b,"), "rollout=1,2,3,b,"),
        (recoded(&ROLLOUT, "1,2,3,b,a,more"), "rollout="),
        (recoded(&LAST_BACKUP, "7 40 1000 s n 9 more"), "last-backup=7 40 1000 s n 9"),
        (recoded(&LAST_BACKUP, "7 40 1000 s n"), "last-backup=7 40 1000 s n"),
        (recoded(&COPY_LEASE, "30,soon"), "copy-lease=30,"),
        (recoded(&COPY_REPORT, "Standby 1 2 3 4 5 more"), "copy-report=Standby 1 2 3 4 5"),
        (recoded(&COPY_REPORT, "Other 1 2 3 4 5"), "copy-report="),
    ];
    for ((key, value), expected) in table {
        assert_eq!(format!("{key}={value}"), format!("cairn.storage/{expected}"));
    }
}

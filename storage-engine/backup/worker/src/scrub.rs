//! Schedules the scrubbing of backups, so that all their objects are read regularly.
//!
//! Each day has its share of a repository's objects. Daily maintenance reads that share of all backups. Where no
//! maintenance runs, a volume's next backup reads the shares of the days that have passed, of that volume's backups. A
//! label of the volume records the progress of either, so the work is not done twice, and `cairn status` can tell when
//! nobody does it.

use std::collections::BTreeSet;

use cairn_api::control::Volume;
use cairn_api::notes::{Note, SCRUBBED, short};
use cairn_backup_core::format::BackupId;
use cairn_backup_core::{Error, Filter, Repository, Result};
use cairn_backup_store::now_unix_s;

use crate::cluster::{Cluster, if_found};
use crate::target::SCRUB_DAYS;

const DAY_S: u64 = 86_400;

pub(crate) fn scrubbed(repository: &Repository) -> Note<u64> {
    SCRUBBED.of(short(repository.key().id()))
}

/// The number of the repository's share that is scrubbed on the day of this time.
pub fn share_at(unix_s: u64) -> u8 {
    u8::try_from(unix_s / DAY_S % u64::from(SCRUB_DAYS)).unwrap_or(0)
}

/// The shares of the full days since `since_s`, and the time at which the last of those days ends.
fn due(since_s: u64, now_s: u64) -> (Vec<u8>, u64) {
    let since_s: u64 = since_s.min(now_s);
    let days: u64 = (now_s - since_s) / DAY_S;
    let shares = (1..=days.min(SCRUB_DAYS.into())).map(|day| share_at(since_s + day * DAY_S));
    (shares.collect(), since_s + days * DAY_S)
}

impl Cluster {
    /// Scrubs the overdue shares of a volume's backups, and returns the corrupt objects, which the next backup avoids.
    pub fn scrub_due(&self, repository: &Repository, name: &str) -> Result<Vec<Error>> {
        let (note, volume): (Note<u64>, Volume) = (scrubbed(repository), self.volume(name)?);
        let Some(since_s) = note.read(&volume.labels) else {
            return Ok(Vec::new());
        };
        let (shares, until_s): (Vec<u8>, u64) = due(since_s, now_unix_s());
        if shares.is_empty() {
            return Ok(Vec::new());
        }
        let damage: Vec<Error> = repository.scrub_some(Some(name), &shares, SCRUB_DAYS)?;
        self.report(name, note.set(&until_s));
        Ok(damage)
    }

    /// Runs [`Self::scrub_due`] for all volumes whose backups were not scrubbed yesterday, since daily maintenance
    /// reads only today's share.
    pub fn scrub_missed(&self, repository: &Repository) -> Result<Vec<Error>> {
        let (note, today): (Note<u64>, u64) = (scrubbed(repository), now_unix_s() / DAY_S);
        let mut behind: Vec<String> = Vec::new();
        self.each_volume(|volume| {
            if note.read(&volume.labels).is_some_and(|time| time / DAY_S + 1 < today) {
                behind.push(volume.name.clone());
            }
        })?;
        let mut damage: Vec<Error> = Vec::new();
        for name in behind {
            damage.extend(if_found(self.scrub_due(repository, &name))?.unwrap_or_default());
        }
        Ok(damage)
    }

    /// Starts tracking the scrubbing of a volume's backups in a label, unless that is set already.
    pub fn expect_scrubs(&self, repository: &Repository, name: &str) {
        let note: Note<u64> = scrubbed(repository);
        if self.volume_once(name).is_ok_and(|volume| !note.is_set(&volume.labels)) {
            self.report(name, note.set(&now_unix_s()));
        }
    }

    /// Removes a volume's scrub label, if the volume has no backup left.
    pub(crate) fn stop_expecting_scrubs(&self, repository: &Repository, volume: &Volume) {
        let note: Note<u64> = scrubbed(repository);
        if note.is_set(&volume.labels) && repository.backups(Some(&volume.name)).is_ok_and(|all| all.is_empty()) {
            self.report(&volume.name, note.clear());
        }
    }

    /// Removes the scrub label of every volume that has no backup left, whoever has deleted its backups.
    pub(crate) fn stop_expecting_needless_scrubs(&self, repository: &Repository) -> Result<()> {
        let note: Note<u64> = scrubbed(repository);
        let mut expected: BTreeSet<String> = BTreeSet::new();
        self.each_volume(|volume| expected.extend(note.is_set(&volume.labels).then(|| volume.name.clone())))?;
        // List the backups after reading the labels, since a label is set only after a backup is committed.
        for id in repository.backups(None)? {
            expected.remove(&id.volume);
        }
        expected.iter().for_each(|name| self.report(name, note.clear()));
        Ok(())
    }

    /// Counts a full read of a backup as a scrub, if it is the volume's newest, on which the next backup builds.
    pub(crate) fn report_read(&self, repository: &Repository, volume: &Volume, id: &BackupId) {
        let note: Note<u64> = scrubbed(repository);
        let own = Filter {
            cluster: Some(self.id().to_owned()),
            ..Filter::default()
        };
        if note.is_set(&volume.labels)
            && let Ok(all) = repository.matches(Some(&id.volume), &own)
            && all.candidates.iter().map(|one| &one.id).max() == Some(id)
        {
            self.report(&volume.name, note.set(&now_unix_s()));
        }
    }

    /// Records that the day's maintenance has scrubbed a repository, and what it has found.
    pub fn report_scrubbed(&self, repository: &Repository, damage: &[Error]) -> Result<()> {
        if !damage.is_empty() {
            for backup in repository.list(None)?.iter().filter(|backup| backup.is_damaged) {
                self.report_verified(repository, &backup.id, false);
            }
        }
        let note: Note<u64> = scrubbed(repository);
        self.each_volume(|volume| {
            if note.is_set(&volume.labels) {
                self.report(&volume.name, note.set(&now_unix_s()));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_day_is_due_once_however_the_backups_are_spaced() {
        let (mut since_s, mut read): (u64, Vec<u8>) = (1000, Vec::new());
        for hours in [1, 23, 25, 47, 200, 201, 721] {
            let (shares, until_s) = due(since_s, 1000 + hours * 3600);
            read.extend(shares);
            since_s = until_s;
        }
        read.sort_unstable();
        assert_eq!(read, Vec::from_iter(0..SCRUB_DAYS));
        assert_eq!(due(0, 400 * DAY_S).0.len(), usize::from(SCRUB_DAYS));
        assert_eq!(due(9 * DAY_S, DAY_S), (Vec::new(), DAY_S));
    }
}

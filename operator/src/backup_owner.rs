//! The namespace that a scheduled backup belongs to.
//!
//! The repository has it in the backup's name, `SCHEDULE-HASH-DATE-TIME`, where the hash covers cluster and namespace. A tenant chooses
//! only the schedule's name, which may imitate the other parts. So a name is always read from its end.

use cairn_backup::name_at;

use crate::hash::hash;

/// A namespace of one cluster.
pub(crate) struct BackupOwner {
    hash: String,
}

impl BackupOwner {
    pub(crate) fn new(cluster: &str, namespace: &str) -> Self {
        Self {
            hash: hash(&format!("{cluster}/{namespace}")),
        }
    }

    /// The name of the backups that one of its schedules makes for this time.
    pub(crate) fn backup_name(&self, schedule: &str, unix_s: u64) -> String {
        format!("{schedule}-{}-{}", self.hash, name_at(unix_s))
    }

    /// The schedule that has made a backup, or `None` if the backup is not this owner's.
    pub(crate) fn schedule_of<'a>(&self, backup: &'a str) -> Option<&'a str> {
        let mut parts = backup.rsplitn(4, '-').skip(2);
        parts.next().filter(|hash| *hash == self.hash)?;
        parts.next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_released_form_and_one_owner() {
        let [shop, ci]: [BackupOwner; 2] = ["shop", "ci"].map(|namespace| BackupOwner::new("here", namespace));
        let name: String = shop.backup_name("every-night", 86_400);
        assert_eq!(name, format!("every-night-{}-19700102-000000", hash("here/shop")));
        assert_eq!(shop.schedule_of(&name), Some("every-night"));
        assert_eq!(ci.schedule_of(&name), None);
        assert_eq!(BackupOwner::new("elsewhere", "shop").schedule_of(&name), None);
        assert_eq!(shop.schedule_of(&ci.backup_name(&name, 0)), None);
        assert_eq!(shop.schedule_of("monday"), None);
    }
}

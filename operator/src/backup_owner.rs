//! The namespace that a scheduled backup belongs to.
//!
//! The repository has it in the backup's name, `SCHEDULE-HASH-DATE-TIME`, where the hash covers cluster and namespace. A tenant chooses
//! only the schedule's name, which may imitate the other parts. So a name is always read from its end.
//!
//! A namespace's name may go to another team. The time tells its owners apart: it is when the backup was due, which is never before the
//! schedule was created. The API server dates both the schedule and the namespace, and no tenant can change either date.

use anyhow::{Context as _, Result};
use cairn_backup::{name_at, parse_instant};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, Client, ResourceExt as _};

use crate::binding;
use crate::hash::hash;

pub(crate) struct ScheduledName<'a> {
    /// `SCHEDULE-HASH`, which all backups of one schedule share.
    pub(crate) stem: &'a str,
    schedule: &'a str,
    hash: &'a str,
    pub(crate) due_unix_s: u64,
}

impl<'a> ScheduledName<'a> {
    pub(crate) fn parse(backup: &'a str) -> Option<Self> {
        let (before_time, _): (usize, &str) = backup.rmatch_indices('-').nth(1)?;
        let stem: &str = &backup[..before_time];
        let (schedule, hash): (&str, &str) = stem.rsplit_once('-').filter(|(_, hash)| hash.len() == 16)?;
        let due_unix_s: u64 = parse_instant(&backup[before_time + 1..]).ok()?;
        Some(Self {
            stem,
            schedule,
            hash,
            due_unix_s,
        })
    }

    /// Whether the name uses the old, weak hash, so that only the backup's manifest proves its namespace.
    pub(crate) fn is_weak(&self) -> bool {
        !self.hash.starts_with('n')
    }
}

/// The owner of scheduled backups: a namespace of one cluster, from its latest creation on.
pub(crate) struct BackupOwner {
    hash: String,
    /// The weak hash that builds up to abdf5d7 wrote. A namespace's name can be chosen to collide with it.
    former_hash: String,
    created_unix_s: u64,
}

impl BackupOwner {
    pub(crate) fn new(cluster: &str, namespace: &str, created_unix_s: u64) -> Self {
        let text = format!("{cluster}/{namespace}");
        Self {
            // The prefix `n` tells this hash from the weak one, which has only hexadecimal digits.
            hash: format!("n{}", &blake3::hash(text.as_bytes()).to_hex()[..15]),
            former_hash: hash(&text),
            created_unix_s,
        }
    }

    /// Like [`Self::find`], but fails if the namespace does not exist.
    pub(crate) async fn read(client: &Client, cluster: &str, namespace: &str) -> Result<Self> {
        let found: Option<Self> = Self::find(client, cluster, namespace).await?;
        found.with_context(|| format!("there is no namespace {namespace}"))
    }

    /// The owner that the namespace of this name is today, or `None` if there is no such namespace.
    pub(crate) async fn find(client: &Client, cluster: &str, namespace: &str) -> Result<Option<Self>> {
        let Some(object) = binding::get(&Api::<Namespace>::all(client.clone()), namespace).await? else {
            return Ok(None);
        };
        let created = object
            .creation_timestamp()
            .context("a namespace has no creation time")?;
        Ok(Some(Self::new(cluster, namespace, created.0.as_second().try_into()?)))
    }

    /// The name of the backups that one of this namespace's schedules creates for the given time.
    pub(crate) fn backup_name(&self, schedule: &str, unix_s: u64) -> String {
        format!("{schedule}-{}-{}", self.hash, name_at(unix_s))
    }

    /// The schedule that has made a backup, or `None` if the backup is not this owner's. See also [`ScheduledName::is_weak`].
    pub(crate) fn schedule_of<'a>(&self, backup: &'a str) -> Option<&'a str> {
        let name: ScheduledName<'_> = ScheduledName::parse(backup)?;
        let is_own: bool = name.hash == self.hash || name.hash == self.former_hash;
        (is_own && name.due_unix_s >= self.created_unix_s).then_some(name.schedule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_released_form_and_one_owner() {
        let [shop, ci]: [BackupOwner; 2] = ["shop", "ci"].map(|namespace| BackupOwner::new("here", namespace, 0));
        let name: String = shop.backup_name("every-night", 86_400);
        let released = format!("every-night-{}-19700102-000000", hash("here/shop"));
        assert_eq!(
            (shop.schedule_of(&released), released.len()),
            (Some("every-night"), name.len())
        );
        let colliding = BackupOwner {
            former_hash: hash("here/shop"),
            ..BackupOwner::new("here", "ci", 0)
        };
        assert_eq!(colliding.schedule_of(&name), None);
        assert_eq!(shop.schedule_of(&name), Some("every-night"));
        assert_eq!(ci.schedule_of(&name), None);
        assert_eq!(BackupOwner::new("elsewhere", "shop", 0).schedule_of(&name), None);
        assert_eq!(shop.schedule_of(&ci.backup_name(&name, 0)), None);
        assert_eq!(shop.schedule_of("monday"), None);
    }

    #[test]
    fn a_namespace_owns_no_backup_from_before_its_creation() {
        let shop = BackupOwner::new("here", "shop", 100);
        let is_owned = |unix_s: u64| shop.schedule_of(&shop.backup_name("nightly", unix_s)).is_some();
        assert_eq!([99, 100].map(is_owned), [false, true]);
    }
}

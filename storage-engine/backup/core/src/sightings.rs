//! Detects abandoned backup sessions and pins without trusting a clock.
//!
//! Each check writes an empty object, a *sighting*. Only the store's own timestamps are compared, and no gap between
//! two of them counts for more than half of the time limit. So a clock that is wrong, or that jumps once by any amount,
//! expires nothing that is in use. A limit of an hour or less lacks the protection against jumps, so that one check can
//! decide.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::format::{BackupId, Id};
use crate::pins::Pin;
use crate::repository::Repository;
use crate::store::Object;

/// Up to this time limit, a single check can decide that something is abandoned.
const SINGLE_CHECK_MAX_S: u64 = 3600;

/// The `step` under which a sleep's backup is timed once a cluster stops needing it. No session has this many packs.
const UNNEEDED: usize = u32::MAX as usize;

/// One check for abandoned backup sessions and pins.
#[derive(Clone, Copy, Debug)]
pub struct IdleCheck {
    /// A random id, unique to this check.
    pub id: Id,
    /// Whatever makes no progress for this long is abandoned: everything at 0, and nothing at `u64::MAX`.
    pub limit_s: u64,
}

impl Repository {
    /// Whether `subject` has stayed at one `step` of its work for the check's time limit. The time counts from
    /// `since_unix_s`, by the store's clock, or else from the first check.
    pub(crate) fn is_abandoned(
        &self,
        subject: Id,
        step: usize,
        since_unix_s: Option<u64>,
        idle_check: IdleCheck,
    ) -> Result<bool> {
        if matches!(idle_check.limit_s, 0 | u64::MAX) {
            return Ok(idle_check.limit_s == 0);
        }
        let folder = format!("sightings/{subject}/");
        let prefix = format!("{folder}{step}-");
        match self
            .store
            .create(&format!("{prefix}{}", idle_check.id), Bytes::new(), None)
            .wait()
        {
            // A full store may refuse this write, and must be collected nevertheless.
            Ok(_) | Err(Error::Failed(_)) => {}
            Err(error) => return Err(error),
        }
        let mut times: BTreeSet<u64> = self.scan(&folder, |object: Object| {
            object.key.starts_with(&prefix).then_some(object.written_unix_s)
        })?;
        times.extend(since_unix_s);
        let gap_max_s: u64 = match idle_check.limit_s {
            short @ ..=SINGLE_CHECK_MAX_S => short,
            long => long.div_ceil(2),
        };
        let gaps = times.iter().zip(times.iter().skip(1));
        Ok(gaps.map(|(before, after)| (after - before).min(gap_max_s)).sum::<u64>() >= idle_check.limit_s)
    }

    /// For a sleep's backup that the caller's cluster does not need: whether no other cluster, such as a duplicate of
    /// this one, has needed it within the time limit. Always true without a pin, since no volume sleeps in such a
    /// backup.
    pub fn has_stayed_unneeded(&self, id: &BackupId, idle_check: IdleCheck) -> Result<bool> {
        Ok(self.manifest_of_pin(&Pin::of_sleep(id))?.is_none()
            || self.is_abandoned(id.session, UNNEEDED, None, idle_check)?)
    }

    /// Records that a sleeping volume needs this backup, which restarts the timer of [`Self::has_stayed_unneeded`].
    pub fn note_needed(&self, id: &BackupId) -> Result<()> {
        let keys: BTreeSet<String> =
            self.scan(&format!("sightings/{}/", id.session), |object: Object| Some(object.key))?;
        self.delete_all(keys.into_iter())
    }

    /// Deletes the sighting objects of sessions and pins that have ended.
    pub(crate) fn drop_sightings(&self) -> Result<()> {
        let all: BTreeSet<(Id, String)> = self.scan("sightings/", |object: Object| {
            Some((Id::parse(object.key.split('/').nth(1)?)?, object.key))
        })?;
        if all.is_empty() {
            return Ok(());
        }
        let mut active: BTreeSet<Id> = self.pins()?.into_keys().map(|pin| pin.id).collect();
        active.extend(self.sessions(None)?.0.iter().map(|session| session.id.session));
        self.delete_all(
            all.into_iter()
                .filter(|(subject, _)| !active.contains(subject))
                .map(|(_, key)| key),
        )
    }
}

//! Keeps the volumes' membership in a copy consistent with its role record, even if the store refuses the new role or
//! the worker dies.
//!
//! A volume joins before the new role is written, and leaves again if the write is refused. A removed volume leaves
//! only after the write, since the old role promises its lease until then. The previous role names the removed volumes,
//! so any worker can finish their removal.

use std::collections::BTreeSet;

use super::Replicator;
use super::records::{Phase, Role};
use super::release::{dismiss, preview_release};
use super::site::{Mark, VolumeState};
use crate::error::{Error, Result};

impl Replicator<'_> {
    /// Removes the volumes that a failed request has added, unless the role has advanced beyond `epoch`: a later role
    /// may include them.
    pub(super) fn undo_enrolment(self, epoch: u64, volumes: &BTreeSet<String>) -> Result<()> {
        if self.journal.last_role()?.map_or(0, |role| role.epoch) != epoch {
            return Ok(());
        }
        volumes.iter().try_for_each(|volume| dismiss(self.site, volume))
    }

    /// The volumes that this cluster, as the primary, removed from the copy in the current role.
    fn leavers(self, role: &Role) -> Result<BTreeSet<String>> {
        let staying: &BTreeSet<String> = match role.phase_of(self.site.id()) {
            Some(Phase::Primary) => &role.settings.volumes,
            Some(Phase::Deleted) => &BTreeSet::new(),
            Some(Phase::Promoting | Phase::Demoting | Phase::Demoted) | None => return Ok(BTreeSet::new()),
        };
        let was_primary = |before: &Role| before.phase_of(self.site.id()) == Some(Phase::Primary);
        let before: Option<Role> = self.journal.role_before(role)?.filter(was_primary);
        Ok(before.map(|own| &own.settings.volumes - staying).unwrap_or_default())
    }

    /// Takes the volumes that the current role has dropped out of the copy, and returns their names.
    pub(super) fn dismiss_leavers(self, role: &Role) -> Result<BTreeSet<String>> {
        let leavers: BTreeSet<String> = self.leavers(role)?;
        for volume in &leavers {
            let state: VolumeState = self.site.state(volume)?;
            // A member without a mark is just joining again, and must stay.
            if state == VolumeState::Outside || self.site.mark(volume)? == Mark::default() {
                continue;
            }
            self.journal.confirm(role)?;
            self.site.lease(volume, 0)?;
            if self.site.is_fenced(volume)? {
                self.reopen(role, volume)?;
            }
            dismiss(self.site, volume)?;
        }
        Ok(leavers)
    }

    /// Like `dismiss_leavers`, and also for deleted volumes in the recycle bin.
    pub(super) fn finish_removal(self, role: &Role) -> Result<BTreeSet<String>> {
        let leavers: BTreeSet<String> = self.dismiss_leavers(role)?;
        leavers.iter().try_for_each(|own| self.site.dismiss_deleted(own))?;
        Ok(leavers)
    }

    /// Unfences a removed volume whose lease expired before its removal finished. A volume that would need a rollback
    /// stays fenced until an administrator releases it.
    fn reopen(self, role: &Role, volume: &str) -> Result<()> {
        let only: BTreeSet<String> = [volume.to_owned()].into();
        let token: u64 = self.fence(role, &only, false)?[volume];
        match preview_release(self.site, &only) {
            Ok(None) => self.site.unfence(volume, token),
            Ok(Some(_)) | Err(Error::Conflict(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

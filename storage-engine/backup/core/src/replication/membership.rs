//! Keeps the volumes' membership in step with a role that the store may refuse, or whose worker may die.
//!
//! A volume joins before the role says so, and a refusal takes that back. It leaves only afterwards, since the role promises its lease
//! until then. The role before names those volumes, so any worker can finish that.

use std::collections::BTreeSet;

use super::Replicator;
use super::records::{Phase, Role};
use super::release::{dismiss, preview_release};
use super::site::{Mark, VolumeState};
use crate::error::{Error, Result};

impl Replicator<'_> {
    /// After a failed request that has read this epoch. A later role may have these volumes, and then keeps them.
    pub(super) fn take_enrolment_back(self, epoch: u64, volumes: &BTreeSet<String>) -> Result<()> {
        if self.journal.last_role()?.map_or(0, |role| role.epoch) != epoch {
            return Ok(());
        }
        volumes.iter().try_for_each(|volume| dismiss(self.site, volume))
    }

    /// The volumes that this cluster, as the primary, has left out of the current role.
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

    /// Takes them out of the copy, and returns them.
    pub(super) fn dismiss_leavers(self, role: &Role) -> Result<BTreeSet<String>> {
        let leavers: BTreeSet<String> = self.leavers(role)?;
        for volume in &leavers {
            let state: VolumeState = self.site.state(volume)?;
            // Only a volume that is just joining again has no mark.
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

    /// The same, also for those in the bin.
    pub(super) fn finish_removal(self, role: &Role) -> Result<BTreeSet<String>> {
        let leavers: BTreeSet<String> = self.dismiss_leavers(role)?;
        leavers.iter().try_for_each(|own| self.site.dismiss_deleted(own))?;
        Ok(leavers)
    }

    /// A lease can expire before an interrupted removal is finished. Only a person releases a volume that needs a rollback.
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

//! Makes the volumes' fences match the role.
//!
//! A worker takes a fencing token first, and reads the role afterwards. Whoever acts on a later role takes a later
//! token, so a worker that was paused for any time can neither write nor unfence a volume.

use std::collections::{BTreeMap, BTreeSet};

use super::Replicator;
use super::records::{Phase, Role, Settings, number_of};
use super::site::{Holding, Mark, VolumeState};
use crate::error::{Error, Result};
use crate::mutation::Mutation;

pub(super) type Tokens = BTreeMap<String, u64>;

impl Replicator<'_> {
    /// Renews a primary's leases and unfences its volumes, or fences a former primary's volumes. It is quick, and may
    /// run concurrently with a long sync round.
    pub fn guard(self) -> Result<Role> {
        self.journal.living(self.match_fences()?)
    }

    /// Like [`Self::guard`], but returns the last role even if the copy was deleted.
    pub(super) fn match_fences(self) -> Result<Option<Role>> {
        let asked_s: u64 = self.site.now_s();
        let role: Option<Role> = self.journal.last_role()?;
        // A former primary is fenced even if the new primary has deleted the copy since.
        if let Some(role) = &role
            && let Some(tenure) = role.tenures.get(self.site.id())
        {
            self.site
                .each(&tenure.volumes, &|volume| self.guard_volume(role, volume, asked_s))?;
        }
        Ok(role)
    }

    /// Only renews a primary's leases, which works even while its volumes are unavailable.
    pub fn renew(self) -> Result<()> {
        let (asked_s, role): (u64, Role) = (self.site.now_s(), self.journal.role()?);
        if role.phase_of(self.site.id()) != Some(Phase::Primary) || role.settings.fence_after_s == 0 {
            return Ok(());
        }
        self.site.each(&role.settings.volumes, &|volume| {
            self.lease(&role.settings, volume, asked_s)
        })
    }

    /// Renews a volume's lease. The lease counts from `asked_s`, a time before the role was read.
    pub(super) fn lease(self, settings: &Settings, volume: &str, asked_s: u64) -> Result<()> {
        let spent_s: u64 = if Mutation::LeaseCountedLate.is_on() {
            0
        } else {
            self.site.now_s() - asked_s
        };
        let left_s: u64 = settings.fence_after_s.saturating_sub(spent_s);
        if left_s * 3 < settings.fence_after_s {
            return Err(Error::Unavailable(format!(
                "the lease of volume '{volume}' was not renewed: the store or the cluster is too slow"
            )));
        }
        self.site.lease(volume, left_s)
    }

    fn guard_volume(self, role: &Role, volume: &str, asked_s: u64) -> Result<()> {
        let only: BTreeSet<String> = [volume.to_owned()].into();
        match (role.phase_of(self.site.id()), self.site.state(volume)?) {
            (_, VolumeState::Outside) | (Some(Phase::Deleted), _) | (Some(Phase::Demoting), VolumeState::Open) => {
                Ok(())
            }
            (Some(Phase::Primary), state) => {
                self.lease(&role.settings, volume, asked_s)?;
                if state == VolumeState::Fenced {
                    self.require_promoted(role, volume)?;
                }
                self.site.add_mark(
                    volume,
                    &Mark {
                        version: (role.epoch, 0),
                        holding: Holding::Own,
                    },
                )?;
                if state == VolumeState::Fenced {
                    let token: u64 = self.fence(role, &only, false)?[volume];
                    self.require_whole(role, volume)?;
                    self.site.unfence(volume, token)?;
                }
                Ok(())
            }
            (_, VolumeState::Open) => self.fence(role, &only, true).map(drop),
            (_, VolumeState::Fenced) if Mutation::FencedLeaseEnded.is_on() => self.site.lease(volume, 0),
            // Keep the expired lease: a worker paused here would otherwise end the lease of a later promotion.
            (_, VolumeState::Fenced) => self.site.abandon_lease(volume),
        }
    }

    /// Fails for a standby volume that the last promotion did not complete, such as one that was in the bin then. A
    /// completed promotion leaves a mark that names a snapshot of the promotion's epoch.
    pub(super) fn require_promoted(self, role: &Role, volume: &str) -> Result<()> {
        let Holding::Standby(name) = self.site.mark(volume)?.holding else {
            return Ok(());
        };
        if name
            .as_deref()
            .and_then(number_of)
            .is_some_and(|(epoch, _)| epoch >= role.since)
        {
            return Ok(());
        }
        self.journal.confirm(role)?;
        Err(Error::Locked(format!(
            "volume '{volume}' is a standby that was not promoted with its copy, and may hold half a round, so it stays fenced: `cairn copy release {volume}` gives its last complete round, and `cairn copy set` then copies it again"
        )))
    }

    /// Fences the volumes and returns their tokens, after confirming that this role is still the current one.
    pub(super) fn fence(self, role: &Role, volumes: &BTreeSet<String>, force: bool) -> Result<Tokens> {
        let mut tokens = Tokens::new();
        for volume in volumes {
            self.require_member(volume)?;
            let token: u64 = match self.site.fence(volume, false) {
                Err(Error::Conflict(_)) if force => self
                    .journal
                    .confirm(role)
                    .and_then(|()| self.require_member(volume))
                    .and_then(|()| self.site.fence(volume, true))?,
                token => token?,
            };
            // The volume may have been released from the copy meanwhile.
            if let Err(error) = self.require_member(volume) {
                if self.site.mark(volume)? == Mark::RELEASED {
                    self.site.unfence(volume, token)?;
                }
                return Err(error);
            }
            tokens.insert(volume.clone(), token);
        }
        self.journal.confirm(role).map(|()| tokens)
    }

    /// Fails if the volume was deleted or released.
    pub fn require_member(self, volume: &str) -> Result<()> {
        if self.site.state(volume)? == VolumeState::Outside {
            return Err(Error::NotFound(format!(
                "volume '{volume}' was deleted or released: take it out of copy '{}' with `cairn copy set --remove {volume}`",
                self.journal.name
            )));
        }
        Ok(())
    }
}

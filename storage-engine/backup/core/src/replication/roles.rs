//! Creates, configures, demotes, promotes and deletes a copy. Each request writes one new role, which
//! [`Replicator::step`] then carries out.

use std::collections::BTreeSet;

use super::Replicator;
use super::records::{Phase, Record, Role, Round, Settings};
use super::site::VolumeState;
use crate::error::{Error, Result};

/// How long a promotion waits beyond the lease: for the last renewal to arrive, and for the engines to fence.
const LEASE_MARGIN_S: u64 = 20;

/// A promotion that is ready to be made.
pub struct Promotion {
    role: Role,
    /// The sync round that the promoted volumes will contain.
    pub round: Round,
    /// Why a newer round is not used.
    pub obstacle: Option<Error>,
}

impl Promotion {
    /// The volumes that joined the copy after the round, and so do not exist in this cluster.
    pub fn missing(&self) -> Vec<&str> {
        self.role
            .settings
            .volumes
            .iter()
            .filter(|volume| !self.round.members.contains_key(*volume))
            .map(String::as_str)
            .collect()
    }

    /// Whether the round has all writes of the former primary.
    pub fn is_lossless(&self) -> bool {
        self.role.phase == Phase::Demoted && self.role.admits(&self.round)
    }
}

impl Replicator<'_> {
    fn not_primary(self, role: &Role) -> Error {
        Error::Conflict(format!(
            "this cluster is not the primary of copy '{}': cluster {} is in the phase {:?}",
            self.journal.name, role.site, role.phase
        ))
    }

    /// Like [`Self::create`], but accepts an existing copy of this primary with these settings.
    pub fn create_or_keep(self, settings: &Settings) -> Result<()> {
        let is_same = |role: Role| role.phase_of(self.site.id()) == Some(Phase::Primary) && role.settings == *settings;
        if self.journal.last_role()?.is_some_and(is_same) {
            return self.enrol(settings, Some(settings));
        }
        self.create(settings)
    }

    /// Creates the copy, with this cluster as its primary. A name in use is a conflict.
    pub fn create(self, settings: &Settings) -> Result<()> {
        settings.check()?;
        self.journal.repository.check_writable()?;
        let epoch: u64 = match self.journal.last_role()? {
            None => 0,
            Some(role) if role.phase == Phase::Deleted => self.finish_deletion(&role).map(|_| role.epoch)?,
            Some(_) => {
                return Err(Error::Conflict(format!(
                    "copy '{}' already exists at this target: choose another name, change it with `cairn copy set`, or accept one with the same volumes and times with --keep-existing",
                    self.journal.name
                )));
            }
        };
        self.enrol(settings, None)?;
        let first = Role {
            epoch,
            site: self.site.id().to_owned(),
            phase: Phase::Primary,
            settings: settings.clone(),
            round: None,
            since: epoch + 1,
            wait_s: 0,
            tenures: [].into(),
        };
        self.journal
            .advance(first)
            .inspect_err(|_| drop(self.undo_enrolment(epoch, &settings.volumes)))
    }

    /// Changes the settings, on the primary. Volumes that are left out stay in both clusters.
    pub fn configure(self, settings: &Settings) -> Result<()> {
        settings.check()?;
        let (asked_s, role): (u64, Role) = (self.site.now_s(), self.journal.role()?);
        if role.phase_of(self.site.id()) != Some(Phase::Primary) {
            return Err(self.not_primary(&role));
        }
        if role.settings == *settings {
            self.enrol(settings, Some(settings))?;
            return self.finish_removal(&role).map(drop);
        }
        self.dismiss_leavers(&role)?;
        self.enrol(settings, Some(&role.settings))?;
        let joining: BTreeSet<String> = &settings.volumes - &role.settings.volumes;
        let next = Role {
            settings: settings.clone(),
            ..role.clone()
        };
        self.guard()
            .and_then(|_| self.shorten_leases(settings, &role.settings, asked_s))
            .and_then(|()| self.journal.advance(next))
            .inspect_err(|_| drop(self.undo_enrolment(role.epoch, &joining)))?;
        self.finish_removal(&self.journal.role()?).map(drop)
    }

    /// A promotion waits for the lease time in the role. So a lease is set or shortened before the new role is written,
    /// and extended only afterwards.
    fn shorten_leases(self, settings: &Settings, before: &Settings, asked_s: u64) -> Result<()> {
        if settings.fence_after_s == 0 || (1..=settings.fence_after_s).contains(&before.fence_after_s) {
            return Ok(());
        }
        let staying: BTreeSet<String> = &settings.volumes & &before.volumes;
        self.site
            .each(&staying, &|volume| self.lease(settings, volume, asked_s))
    }

    /// Adds the volumes to the copy. A fenced volume from outside is refused: it may contain a half-applied round, or
    /// another primary's history.
    fn enrol(self, settings: &Settings, before: Option<&Settings>) -> Result<()> {
        for volume in &settings.volumes {
            if before.is_none_or(|before| !before.volumes.contains(volume))
                && self.site.state(volume)? == VolumeState::Fenced
            {
                return Err(Error::Conflict(format!(
                    "volume '{volume}' is a former standby: run `cairn copy release {volume}` first"
                )));
            }
        }
        self.site.enrol(&settings.volumes)
    }

    /// Begins a planned failover. Without `force`, it is refused while a client uses one of the volumes.
    pub fn demote(self, force: bool) -> Result<()> {
        let role: Role = self.journal.role()?;
        match role.phase_of(self.site.id()) {
            Some(Phase::Primary) => {}
            Some(Phase::Demoting | Phase::Demoted) => return Ok(()),
            _ => return Err(self.not_primary(&role)),
        }
        if !force {
            self.require_standby()?;
        }
        let mut volumes = role.settings.volumes.iter();
        volumes.try_for_each(|volume| self.require_promoted(&role, volume))?;
        self.dismiss_leavers(&role)?;
        let begin = || {
            if !force {
                self.fence(&role, &role.settings.volumes, false)?;
            }
            self.journal.advance(Role {
                phase: Phase::Demoting,
                ..role.clone()
            })
        };
        begin().or_else(|refusal| self.guard().and(Err(refusal)))
    }

    /// Refuses a failover if no other cluster is likely to complete its promotion.
    fn require_standby(self) -> Result<()> {
        let mut why: String = "has a complete round: wait for that".to_owned();
        for (site, record) in self
            .journal
            .records()?
            .iter()
            .filter(|(site, _)| *site != self.site.id())
        {
            match (&record.obstacle, record.round()) {
                (None, Some(_)) => return Ok(()),
                (Some(obstacle), _) => {
                    why = format!(
                        "applies its rounds. In cluster {site}, the worker says: {obstacle:?}. Fix that there, and wait for a round"
                    );
                }
                (None, None) => {}
            }
        }
        Err(Error::Locked(format!(
            "no standby of copy '{}' {why}, or add --force",
            self.journal.name
        )))
    }

    /// Tells the primary why this standby cannot apply a round. The first reason stays until its next complete round.
    pub fn note_obstacle(self, obstacle: &str) -> Result<()> {
        let role: Role = self.journal.role()?;
        let mut record: Record = self.own_record(&role)?;
        if role.site == self.site.id() || record.obstacle.is_some() {
            return Ok(());
        }
        record.obstacle = Some(obstacle.to_owned());
        self.save(&mut record)
    }

    /// Applies the outstanding rounds before a promotion. `None` if this cluster needs no promotion; an unfinished
    /// demotion of its own is cancelled.
    pub fn prepare_promotion(self, force: bool) -> Result<Option<Promotion>> {
        let role: Role = self.journal.role()?;
        match role.phase_of(self.site.id()) {
            Some(Phase::Primary | Phase::Promoting) => return Ok(None),
            Some(Phase::Demoting) => {
                return self
                    .journal
                    .advance(Role {
                        phase: Phase::Primary,
                        ..role
                    })
                    .map(|()| None);
            }
            _ if force || role.phase == Phase::Demoted => self.guard()?,
            _ => {
                return Err(Error::Locked(format!(
                    "cluster {} has not handed copy '{}' over: run `cairn copy demote` there, or add --force if that cluster is lost",
                    role.site, self.journal.name
                )));
            }
        };
        // The first pass may only finish an older round.
        let obstacle: Option<Error> = match self.follow(&role).and_then(|()| self.follow(&role)) {
            Err(error) if !force || matches!(error, Error::Unavailable(_) | Error::Conflict(_)) => return Err(error),
            followed => followed.err(),
        };
        let own: Record = self.own_record(&role)?;
        let Some(round) = own.round().cloned() else {
            return Err(obstacle.unwrap_or_else(|| {
                Error::NotFound(format!("copy '{}' has no complete round yet", self.journal.name))
            }));
        };
        // Any failure must come before the role is taken, because that fences the primary.
        let mut is_ready: bool = obstacle.is_none();
        for volume in &role.members_of(&round) {
            is_ready &= self.site.state(volume)? != VolumeState::Outside && self.held(&own, volume)?.is_some();
        }
        if !is_ready {
            self.download(&role, &own, &round, [].into())?;
        }
        let promotion = Promotion { role, round, obstacle };
        (force || promotion.is_lossless())
            .then_some(Some(promotion))
            .ok_or_else(|| self.journal.overtaken())
    }

    /// Makes this cluster the new primary, unless the role has changed since the promotion was prepared.
    pub fn promote(self, Promotion { mut role, round, .. }: Promotion) -> Result<()> {
        role.tenures
            .entry(role.site.clone())
            .and_modify(|tenure| tenure.handed_over = Some(round.number));
        let volumes: BTreeSet<String> = role.members_of(&round);
        let is_leased: bool = role.settings.fence_after_s > 0 && role.phase != Phase::Demoted;
        self.journal.advance(Role {
            site: self.site.id().to_owned(),
            phase: Phase::Promoting,
            since: role.epoch + 1,
            wait_s: if is_leased {
                role.settings.fence_after_s + LEASE_MARGIN_S
            } else {
                0
            },
            settings: Settings {
                volumes,
                ..role.settings
            },
            round: Some(round),
            ..role
        })
    }

    /// Restarts a forced promotion from a newer round, if another worker applied one after the promotion was prepared,
    /// and the chosen round has expired since. Otherwise returns `error`.
    pub(super) fn promote_newer(self, role: Role, error: Error) -> Result<()> {
        if matches!(error, Error::Damaged { .. })
            && let Some((round, _)) = self.own_record(&role)?.complete
            && role.round.as_ref().is_some_and(|chosen| chosen.number < round.number)
        {
            return self.promote(Promotion {
                role,
                round,
                obstacle: None,
            });
        }
        Err(error)
    }

    /// Deletes the copy, on the primary, and returns its volumes, which stay. With `force` any cluster may delete it,
    /// and the primary is then fenced.
    pub fn delete(self, force: bool) -> Result<BTreeSet<String>> {
        let role: Role = match self.journal.last_role()? {
            Some(role) if role.phase == Phase::Deleted => return self.finish_deletion(&role),
            // Refuse before `guard` adjusts any fence, so that the refusal changes nothing.
            Some(role) if !force && role.phase_of(self.site.id()) != Some(Phase::Primary) => {
                return Err(self.not_primary(&role));
            }
            _ => self.guard()?,
        };
        if !force && role.phase_of(self.site.id()) != Some(Phase::Primary) {
            return Err(self.not_primary(&role));
        }
        self.dismiss_leavers(&role)?;
        let last = Role {
            phase: Phase::Deleted,
            site: self.site.id().to_owned(),
            ..role
        };
        self.journal.advance(last.clone())?;
        self.finish_deletion(&Role {
            epoch: last.epoch + 1,
            ..last
        })
    }

    fn finish_deletion(self, role: &Role) -> Result<BTreeSet<String>> {
        let released: BTreeSet<String> = self.finish_removal(role)?;
        self.journal.clear(role).map(|()| released)
    }
}

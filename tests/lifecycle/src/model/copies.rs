//! What the commands of a copy do and promise. There is at most one copy, `vault/shop`.

use std::collections::{BTreeMap, BTreeSet};

use super::effects::require;
use super::{Cluster, Content, Data, Holder, Model, Origin, Role, Volume};
use crate::image::Writes;
use crate::step::Operation::*;
use crate::step::{Name, Site, Step};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Replication {
    primary: Site,
    is_demoted: bool,
    pub(super) members: BTreeSet<Name>,
    /// The newest round in the bucket; empty before the first.
    round: BTreeMap<Name, Data>,
    /// The site that has sent it.
    sender: Site,
    /// For each site, whether it has sent or applied that round.
    has_round: [bool; 2],
    /// Whether the present standby has applied a round.
    has_standby: bool,
    /// Whether nobody has deleted, released or exchanged a member. Only then are its commands promised to succeed.
    is_regular: bool,
    /// Whether a forced promotion has to wait an hour for the primary's lease.
    has_lease: bool,
}

impl Volume {
    const fn fence(&mut self) {
        self.holder = Holder::Fence;
    }

    fn unfence(&mut self, role: Role) {
        self.role = role;
        self.was_copied = true;
        if self.content == Content::MidRound {
            self.content = Content::Whole;
        }
        if self.holder == Holder::Fence {
            self.holder = Holder::Nobody;
        }
    }
}

impl Model {
    pub(super) fn apply_to_copy(&mut self, step: &Step, choice: usize) -> Option<()> {
        if choice == 1 || step.operation == Round {
            self.match_fences_to_role(step);
        }
        let site: Site = step.site;
        if step.operation == Release {
            let cluster: &mut Cluster = self.at_mut(site);
            let copied = cluster.volumes.values_mut().filter(|volume| volume.role != Role::None);
            copied.for_each(|volume| volume.unfence(Role::None));
            return Some(());
        }
        let Some(mut copy) = self.copy.take() else {
            return match step.operation {
                CopyCreate => self.create_copy(step),
                CopyDelete => Some(()),
                _ => None,
            };
        };
        let is_own: bool = copy.primary == site;
        let is_primary: bool = is_own && !copy.is_demoted;
        match step.operation {
            CopyCreate | CopySet if is_primary => {
                let members: BTreeSet<Name> = copy.members_after(step)?;
                self.dismiss(site, &(&copy.members - &members), true);
                copy.is_regular &= members == copy.members;
                copy.members = members;
                self.enrol(&copy)?;
            }
            StalledRound => self.stall(&copy, site)?,
            Round if is_primary => self.send(&mut copy)?,
            // A former primary keeps its own content until there is a newer round.
            Round if !is_own && copy.has_round[site as usize] && choice == 0 => {}
            Round if !is_own => self.follow(&mut copy, site)?,
            Demote if is_primary => self.demote(&mut copy)?,
            Round | Demote if is_own => {}
            Promote | ForcePromote if is_primary => {}
            Promote | ForcePromote => {
                require(!copy.round.is_empty() && (copy.is_demoted || step.operation == ForcePromote))?;
                self.follow(&mut copy, site)?;
                copy.members = copy.applied().into_keys().collect();
                (copy.primary, copy.is_demoted, copy.has_standby) = (site, false, is_own);
                self.enrol(&copy)?;
            }
            CopyDelete if is_own => {
                self.dismiss(site, &copy.members, is_primary || choice == 0);
                return Some(());
            }
            _ => return None,
        }
        self.copy = Some(copy);
        Some(())
    }

    fn create_copy(&mut self, step: &Step) -> Option<()> {
        let mut all = self.clusters.iter().flat_map(|cluster| cluster.volumes.values());
        let copy: Replication = Replication {
            primary: step.site,
            is_demoted: false,
            members: step.members().into_iter().collect(),
            round: BTreeMap::new(),
            sender: step.site,
            has_round: [false; 2],
            has_standby: false,
            is_regular: all.all(|volume| !volume.was_copied),
            has_lease: step.side() == 0,
        };
        self.enrol(&copy)?;
        self.copy = Some(copy);
        Some(())
    }

    /// A member whose data is not all there would block the rounds of the others.
    fn enrol(&mut self, copy: &Replication) -> Option<()> {
        copy.members.iter().try_for_each(|name| {
            let volume: &mut Volume = self.at_mut(copy.primary).volumes.get_mut(name)?;
            volume.unfence(Role::Primary);
            require(volume.content == Content::Whole)
        })
    }

    fn dismiss(&mut self, site: Site, names: &BTreeSet<Name>, releases: bool) {
        self.at_mut(site).dismiss_deleted(names);
        let volumes = self.at_mut(site).volumes.iter_mut();
        for (_, volume) in
            volumes.filter(|(name, volume)| releases && volume.role == Role::Primary && names.contains(*name))
        {
            volume.unfence(Role::None);
        }
    }

    fn send(&mut self, copy: &mut Replication) -> Option<()> {
        let cluster: &Cluster = self.at(copy.primary);
        let data = |name: &Name| Some((*name, cluster.volumes.get(name)?.data.clone()));
        copy.round = copy.members.iter().map(data).collect::<Option<_>>()?;
        copy.sender = copy.primary;
        copy.has_round = Site::ALL.map(|site| site == copy.primary);
        self.sent
            .extend(copy.round.values().map(|data| data.image.written.clone()));
        self.enrol(copy)
    }

    fn demote(&mut self, copy: &mut Replication) -> Option<()> {
        self.send(copy)?;
        // Such a standby could not be promoted.
        let standbys: &BTreeMap<Name, Volume> = &self.at(copy.primary.other()).volumes;
        let is_plain = |name: &Name| {
            standbys
                .get(name)
                .is_some_and(|own| own.role == Role::Standby && !own.data.is_encrypted)
        };
        require(
            !copy
                .round
                .iter()
                .any(|(name, data)| data.is_encrypted && is_plain(name)),
        )?;
        copy.is_demoted = true;
        copy.members.iter().try_for_each(|name| {
            let volume: &mut Volume = self.at_mut(copy.primary).volumes.get_mut(name)?;
            require(volume.is_free())?;
            volume.fence();
            Some(())
        })
    }

    /// Brings the site's volumes to the newest round.
    fn follow(&mut self, copy: &mut Replication, site: Site) -> Option<()> {
        copy.has_round[site as usize] = true;
        for (name, data) in copy.applied() {
            require(!self.at(site).is_kept(name))?;
            let volumes: &mut BTreeMap<Name, Volume> = &mut self.clusters[site as usize].volumes;
            let volume: &mut Volume = volumes.entry(name).or_insert_with(|| Volume {
                role: Role::Standby,
                ..Volume::new(data.clone(), 1, Origin::Copied)
            });
            let own: &Writes = &volume.data.image.written;
            match volume.role {
                // Somebody else's volume of that name may be taken only if that destroys nothing.
                Role::None => require(own.is_empty())?,
                Role::Primary if !own.is_empty() && !self.sent.contains(own) => {
                    volume.diverged.insert(own.clone());
                }
                Role::Primary | Role::Standby => {}
            }
            require(volume.data.is_encrypted || !data.is_encrypted)?;
            copy.is_regular &= volume.role != Role::None;
            // Initiators log in again automatically, with caches of the content that is replaced.
            volume.is_exported = false;
            volume.data.image.overwrite(&data.image);
            volume.content = Content::Whole;
            // The sender's own settings are newer than its round's.
            if copy.sender != site {
                (volume.data.settings, volume.data.has_full_labels) = (data.settings, data.has_full_labels);
            }
            (volume.role, volume.was_copied, copy.has_standby) = (Role::Standby, true, true);
            volume.fence();
        }
        Some(())
    }

    /// The only member gets the round's size and settings. It must have data to download, or the round would not stall.
    fn stall(&mut self, copy: &Replication, site: Site) -> Option<()> {
        let (name, data): (&Name, &Data) = copy.round.first_key_value()?;
        let volume: &mut Volume = self.at_mut(site).volumes.get_mut(name)?;
        let lacks = |(address, write): (&u32, &u32)| volume.data.image.written.get(address) != Some(write);
        require(copy.is_regular && copy.round.len() == 1 && copy.primary != site && volume.role == Role::Standby)?;
        require(data.image.written.iter().any(lacks))?;
        volume.data.image.blocks = volume.data.image.blocks.max(data.image.blocks);
        (volume.data.settings, volume.data.has_full_labels) = (data.settings.clone(), data.has_full_labels);
        volume.content = Content::MidRound;
        Some(())
    }

    /// A cluster learns from the bucket that the other one was promoted, also if that has deleted the copy since, or that it is still
    /// the primary.
    pub(super) fn match_fences_to_role(&mut self, step: &Step) {
        let reads_role: bool = step.operation.is_of_copy() || matches!(step.operation, CopyCreate | CopySet);
        if reads_role && self.copy.as_ref().is_none_or(|copy| copy.primary != step.site) {
            let volumes = self.at_mut(step.site).volumes.values_mut();
            volumes
                .filter(|volume| volume.role == Role::Primary)
                .for_each(Volume::fence);
        } else if let Some(copy) = self.copy.as_ref().filter(|copy| reads_role && !copy.is_demoted) {
            let volumes = self.clusters[step.site as usize].volumes.iter_mut();
            let members = volumes.filter(|(name, own)| own.role == Role::Primary && copy.members.contains(*name));
            members.for_each(|(_, volume)| volume.unfence(Role::Primary));
        }
    }

    pub(super) fn note_irregularities(&mut self, step: &Step) {
        if let Some(copy) = &mut self.copy {
            let is_removal: bool = matches!(step.operation, Delete | DeleteForce | DeleteNow | DeleteKeep | Salvage);
            let is_return: bool = matches!(step.operation, Undelete | UndeleteAs);
            let is_member: bool = copy.members.contains(step.volume) || copy.members.contains(step.other);
            copy.is_regular &= step.operation != Release && !(is_member && (is_removal || is_return));
        }
    }

    /// Whether the step would only wait for the primary's lease.
    pub(crate) fn waits_for_lease(&self, step: &Step) -> bool {
        let waits = |copy: &Replication| copy.has_lease && !copy.is_demoted && copy.primary != step.site;
        step.operation == ForcePromote && self.copy.as_ref().is_some_and(waits)
    }

    /// No quota or other limit of a user may refuse these.
    pub(super) fn promises_of_copy(&self, step: &Step) -> bool {
        let Some(copy) = self.copy.as_ref().filter(|copy| copy.is_regular) else {
            return false;
        };
        let members = |site: Site| {
            copy.members
                .iter()
                .filter_map(move |name| self.at(site).volumes.get(name))
        };
        let has_stranger: bool = members(copy.primary.other()).any(|volume| volume.role == Role::None);
        let is_own: bool = copy.primary == step.site;
        // A former primary may have grown after its last round, and a volume never shrinks.
        let is_larger = |name: &Name| {
            let blocks = |site: Site| self.at(site).volumes.get(name).map(|own| own.data.image.blocks);
            blocks(copy.primary.other()) > blocks(copy.primary)
        };
        let is_fit: bool = !copy.members.iter().any(is_larger);
        match step.operation {
            Round | StalledRound => is_own || !has_stranger,
            Demote => {
                is_own && (copy.is_demoted || (copy.has_standby && is_fit && members(step.site).all(Volume::is_free)))
            }
            Promote => is_own || (copy.is_demoted && is_fit && !has_stranger),
            ForcePromote => !copy.round.is_empty() && !has_stranger,
            CopyDelete => is_own && !copy.is_demoted,
            _ => false,
        }
    }
}

impl Replication {
    /// The members that `copy create` or `copy set` asks for. Only `--remove` drops one.
    fn members_after(&self, step: &Step) -> Option<BTreeSet<Name>> {
        let named: BTreeSet<Name> = step.members().into_iter().collect();
        match (step.operation, step.side()) {
            (CopySet, 0) => named.is_superset(&self.members).then_some(named),
            (CopySet, _) => Some(&self.members - &[step.volume].into()).filter(|left| !left.is_empty()),
            _ => (step.keeps_existing() && named == self.members).then_some(named),
        }
    }

    /// The round's volumes that are still members, or all if none is.
    fn applied(&self) -> BTreeMap<Name, Data> {
        let mut still: BTreeMap<Name, Data> = self.round.clone();
        still.retain(|name, _| self.members.contains(name));
        if still.is_empty() { self.round.clone() } else { still }
    }
}

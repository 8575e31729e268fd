//! A volume of a run: its creation, its first content, and the state of everything that works on it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::event::{Base, Command, GroupSpec, Member, MemberKind};

use super::ScenarioRun;
use super::agenda::Act;
use super::clones::Cloning;
use super::members::Replacement;
use super::restore::Restore;
use super::snapshots::Snapshots;
use super::users::Slot;
use crate::cluster::SECOND;
use crate::coverage::Feature;
use crate::scenario::{Kind, VolumePlan};
use crate::workload::{BLOCK_SECTORS, Mix, Workload};

/// Stamps of one run's volumes are so far apart.
const STAMPS_APART: u64 = 1 << 36;
/// A volume that rests is used in the first two seconds of each such period.
const REST_PERIOD_S: u64 = 9;

/// How much a volume's clients ask for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    Usual,
    Burst,
    /// The volume is blocked, and they keep writing as much as they can.
    Flood,
    /// Nothing any more, and no other work is begun.
    Over,
}

pub(super) struct Volume {
    pub(super) plan: VolumePlan,
    pub(super) created: GroupSpec,
    /// The highest number that a replica of it ever had.
    pub(super) replica_last: u64,
    pub(super) load: Workload,
    pub(super) slots: Vec<Slot>,
    pub(super) pace: Pace,
    /// It is to have a size that is not applied anywhere yet.
    pub(super) is_growing: bool,
    /// A salvage may have lost acknowledged writes.
    pub(super) is_salvaged: bool,
    pub(super) snapshots: Snapshots,
    pub(super) replacement: Option<Replacement>,
    /// Until its clone is flattened and has all its replicas.
    pub(super) cloning: Option<Cloning>,
    pub(super) restore: Option<Restore>,
    pub(super) features: BTreeSet<Feature>,
}

/// The stamps of what a volume's users write.
pub(super) const fn stamps_of(volume: usize) -> Range<u64> {
    STAMPS_APART * volume as u64..STAMPS_APART * (volume as u64 + 1)
}

impl Volume {
    /// The clients ask for what they usually do, unless the faults are over.
    pub(super) fn calm(&mut self) {
        self.load.mix = Mix {
            write: self.plan.write_percent,
            unaligned: self.plan.unaligned_percent,
            trim: self.plan.trim_percent,
            zero: self.plan.zero_percent,
            flush: 1,
        };
        if self.pace == Pace::Burst {
            self.pace = Pace::Usual;
        }
    }
}

impl ScenarioRun<'_> {
    pub(super) fn group_of(&self, volume: usize) -> GroupId {
        self.volumes[volume].created.group
    }

    pub(super) fn volume_of(&self, group: GroupId) -> Option<usize> {
        self.volumes.iter().position(|own| own.created.group == group)
    }

    /// Creates a volume of the scenario.
    pub(super) fn create(&mut self, plan: &VolumePlan) {
        let spec: GroupSpec = if self.scenario.planner.is_some() {
            self.create_in_catalogue(plan)
        } else {
            self.group_last = self.group_last.next();
            let mut spec: GroupSpec = self.cluster.spec_on(self.group_last, plan.blocks, &plan.members);
            spec.base = plan.restored.then(|| Base::backup(plan.blocks));
            if plan.witness {
                spec.members[2].kind = MemberKind::Witness;
            }
            self.cluster.create(&spec);
            spec
        };
        if plan.encrypted {
            self.cluster.encrypt(spec.group, stamps_of(self.volumes.len()));
        }
        self.add_volume(plan.clone(), spec);
    }

    /// Takes a volume that exists into the run, and returns its number.
    pub(super) fn add_volume(&mut self, plan: VolumePlan, spec: GroupSpec) -> usize {
        let volume: usize = self.volumes.len();
        let mut load: Workload = Workload::with_stamps_after(spec.clone(), self.rng.draw(), stamps_of(volume).start);
        (load.window_blocks, load.blocks_max, load.hot_blocks) = (plan.blocks, plan.blocks_max.max(1), plan.hot_blocks);
        // While disks are damaged or refuse to read, and peers are away, a block may be out of reach for a time.
        let mut kinds = self.scenario.faults.iter().map(|planned| Kind::from(&planned.fault));
        load.tolerates_io_errors =
            kinds.any(|kind| matches!(kind, Kind::ReadErrors | Kind::Misreads) || kind.is_damage());
        self.volumes.push(Volume {
            replica_last: spec.replica_last().get(),
            created: spec,
            load,
            slots: plan.clients.iter().map(Slot::new).collect(),
            pace: if self.is_healing { Pace::Over } else { Pace::Usual },
            is_growing: false,
            is_salvaged: false,
            snapshots: Snapshots::default(),
            replacement: None,
            cloning: None,
            restore: None,
            features: plan.encrypted.then_some(Feature::Cipher).into_iter().collect(),
            plan,
        });
        self.volumes[volume].calm();
        self.atlas.add(self.members(volume));
        self.count_liars();
        (0..self.nodes()).for_each(|node| self.tell_alone_volumes(node));
        volume
    }

    pub(super) fn tell_alone_volumes(&mut self, node: usize) {
        let alone = self.volumes.iter().filter(|own| own.plan.goes_alone);
        let groups: BTreeSet<GroupId> = alone.map(|own| own.created.group).collect();
        if !groups.is_empty() && self.cluster.nodes[node].recovered.is_some() {
            self.cluster.tell(node, Command::SetAloneVolumes(groups));
        }
    }

    /// Writes what a volume has before the faults, and ages it. A volume that is restored gets its content from the backup instead.
    pub(super) fn fill(&mut self, volume: usize) {
        let VolumePlan {
            filled_blocks,
            ageing_writes,
            restored,
            snapshots,
            ..
        } = self.volumes[volume].plan;
        let filled: u64 = filled_blocks.min(self.volumes[volume].plan.blocks);
        if restored || filled == 0 {
            return;
        }
        self.open(volume, self.members(volume)[0]);
        self.volumes[volume].load.sweep = 0..filled;
        let mut left: u64 = ageing_writes;
        let is_filled: bool = self.run_until(Duration::from_secs(300), |run| {
            let (load, cluster) = (&mut run.volumes[volume].load, &mut run.cluster);
            let is_sweeping: bool = !load.sweep.is_empty();
            while load.refusals == 0 && load.clients[0].under_way() < if is_sweeping { 2 } else { 16 } {
                if is_sweeping && !load.sweep.is_empty() {
                    load.submit_one(cluster, 0);
                } else if let Some(rest) = left.checked_sub(1) {
                    let first: u64 = run.rng.below(filled);
                    load.submit_write(cluster, 0, first * BLOCK_SECTORS..filled.min(first + 4) * BLOCK_SECTORS);
                    left = rest;
                } else {
                    break;
                }
            }
            load.clients[0].under_way() == 0
        });
        assert!(
            is_filled,
            "[stuck] volume {volume} is not filled; {}",
            self.cluster.describe_space()
        );
        let load: &mut Workload = &mut self.volumes[volume].load;
        (load.overwritable_blocks, load.sweep) = (filled * u64::from(load.refusals == 0 && !snapshots), 0..0);
        load.close_all(&mut self.cluster);
    }

    /// Starts a volume's clients, and all that works on it.
    pub(super) fn begin_volume(&mut self, volume: usize) {
        for slot in 0..self.volumes[volume].slots.len() {
            self.within_ms(100, Act::Reopen { volume, slot });
        }
        if self.volumes[volume].plan.snapshots {
            self.within_ms(1000, Act::Snapshots(volume));
        }
        if self.volumes[volume].plan.restored {
            self.begin_restore(volume);
        }
    }

    /// Opens a volume for another client, which is its last.
    pub(super) fn open(&mut self, volume: usize, node: usize) {
        let load: &mut Workload = &mut self.volumes[volume].load;
        load.open(&mut self.cluster, node);
        self.devices
            .extend(load.clients.last().map(|client| (client.device, volume)));
    }

    /// Whether anybody wants something new of a volume now.
    pub(super) fn is_in_use(&self, volume: usize) -> bool {
        let own: &Volume = &self.volumes[volume];
        let rests: bool = own.plan.rests && (self.cluster.now / SECOND + volume as u64) % REST_PERIOD_S >= 2;
        own.pace != Pace::Over && !(rests && own.pace == Pace::Usual)
    }

    pub(super) fn note_features(&mut self) {
        for own in &mut self.volumes {
            let mut cores = self.cluster.nodes.iter().flat_map(|node| &node.core);
            let is_idle: bool =
                own.plan.rests && !self.is_healing && cores.any(|core| core.is_hibernating(own.created.group));
            own.features.extend(is_idle.then_some(Feature::Idle));
            own.features.extend(
                own.load
                    .spec
                    .members
                    .iter()
                    .any(Member::is_witness)
                    .then_some(Feature::Witness),
            );
        }
    }
}

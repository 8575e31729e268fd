//! Clones a snapshot under faults. The clone becomes a volume like any other, whose history begins with that snapshot.
//!
//! So it is used, snapshotted and cloned again while it is being flattened. Until that is done, the snapshot is pinned, and both
//! volumes stay on their disks.

use std::collections::BTreeMap;

use cairn_api::ids::SnapshotId;
use cairn_api::units::Lba;
use cairn_core::event::{Base, Command, CommandReply, GroupSpec};
use cairn_core::map::{BlockMap, MapRun};

use super::ScenarioRun;
use super::agenda::Act;
use super::asking::{ANSWERS_WITHIN, GivenCommand};
use super::snapshots::Kept;
use super::volume::stamps_of;
use crate::coverage::Feature;
use crate::scenario::VolumePlan;
use crate::workload::BLOCK_SECTORS;

/// A clone that is being made or flattened.
#[derive(Debug)]
pub(super) struct Cloning {
    /// With the planner, the catalogue assigns its group and its members instead.
    spec: GroupSpec,
    /// The nodes that have not made their replicas yet.
    missing: BTreeMap<usize, Option<GivenCommand>>,
    /// Its number, once a quorum of its replicas is made.
    clone: Option<usize>,
}

impl ScenarioRun<'_> {
    /// Whether a volume is a clone that is not flattened, or has one.
    pub(super) fn is_pinned(&self, volume: usize) -> bool {
        let mut clonings = self.volumes.iter().flat_map(|own| &own.cloning);
        self.volumes[volume].cloning.is_some() || clonings.any(|cloning| cloning.clone == Some(volume))
    }

    /// Now and then begins a volume's clone, sometimes larger, on the disks where the volume is.
    pub(super) fn begin_clone(&mut self, volume: usize) {
        let (own, members) = (&self.volumes[volume], self.members(volume));
        let is_possible: bool =
            own.plan.clones && own.replacement.is_none() && members.iter().all(|node| !self.lost.contains(node));
        let kept: &[Kept] = &own.snapshots.kept;
        let Some(kept) = kept
            .get(self.rng.pick(kept.len().max(1)))
            .filter(|_| is_possible && self.rng.chance(40))
        else {
            return;
        };
        let (group, snapshot, blocks) = (own.created.group, kept.id, kept.cut.len() / BLOCK_SECTORS);
        self.group_last = self.group_last.next();
        let mut spec = GroupSpec {
            group: self.group_last,
            size_blocks: blocks + u64::from(self.rng.chance(30)) * self.rng.below(700),
            base: Some(Base {
                group,
                snapshot,
                blocks,
            }),
            members: own.load.spec.members.clone(),
        };
        spec.members.sort_by_key(|member| member.kind);
        let missing = members
            .into_iter()
            .filter(|_| self.scenario.planner.is_none())
            .map(|node| (node, None))
            .collect();
        let own = &mut self.volumes[volume];
        (own.plan.clones, own.snapshots.pinned) = (false, Some(snapshot));
        own.cloning = Some(Cloning {
            spec,
            missing,
            clone: None,
        });
        self.after_us(0, Act::Clones(volume));
    }

    /// Takes a volume's clone a step further.
    pub(super) fn clones(&mut self, volume: usize) {
        let Some(mut cloning) = self.volumes[volume].cloning.take() else {
            return;
        };
        self.make_replicas(&mut cloning);
        if cloning.clone.is_none() {
            let made: Option<GroupSpec> = match self.scenario.planner {
                Some(_) => self.clone_in_catalogue(volume, &cloning.spec),
                None => Some(cloning.spec.clone()).filter(|spec| 2 * cloning.missing.len() < spec.members.len()),
            };
            cloning.clone = made.map(|spec| self.add_clone(volume, spec));
        }
        if let Some(clone) = cloning.clone {
            // Requests go where the next blocks are filled: that is where they may meet an entry that fills.
            self.volumes[clone].load.hot_first = self.next_to_fill(clone).unwrap_or(0);
            if self.maps(clone).any(|map| map.base().is_none() && !map.is_witness()) {
                self.volumes[volume].snapshots.pinned = None;
            }
        }
        if self.volumes[volume].snapshots.pinned.is_some() || !cloning.missing.is_empty() {
            self.volumes[volume].cloning = Some(cloning);
            self.within_ms(20, Act::Clones(volume));
        }
    }

    fn make_replicas(&mut self, Cloning { spec, missing, .. }: &mut Cloning) {
        missing.retain(|node, asked| {
            if asked.is_none() && self.cluster.nodes[*node].is_running() {
                let replica = spec
                    .members
                    .iter()
                    .find(|member| self.cluster.number_of(member.disk) == *node)
                    .unwrap()
                    .replica;
                *asked = Some(self.ask_node(
                    *node,
                    Command::CreateGroup {
                        spec: spec.clone(),
                        replica,
                    },
                ));
            }
            let answer = self.take_answer(asked, ANSWERS_WITHIN);
            assert!(
                matches!(answer, None | Some(Ok(CommandReply::Done))),
                "[error] node {node} makes no replica of a clone: {answer:?}"
            );
            answer.is_none() && !self.lost.contains(node)
        });
    }

    fn add_clone(&mut self, source: usize, spec: GroupSpec) -> usize {
        let snapshot: SnapshotId = self.volumes[source].snapshots.pinned.unwrap();
        let mut plan = VolumePlan {
            blocks: spec.size_blocks,
            hot_blocks: 32,
            clones: self.volumes[source].created.base.is_none_or(Base::is_backup) && self.rng.chance(50),
            restored: false,
            ..self.volumes[source].plan.clone()
        };
        plan.clients.truncate(1);
        self.note("clones", (source, snapshot, spec.group));
        self.cluster
            .share_key(self.group_of(source), spec.group, stamps_of(self.volumes.len()));
        let clone: usize = self.add_volume(plan, spec);
        let [from, own] = self.volumes.get_disjoint_mut([source, clone]).unwrap();
        let kept: &Kept = from.snapshots.kept.iter().find(|kept| kept.id == snapshot).unwrap();
        own.load.history.reset(self.cluster.now, &[&kept.cut]);
        own.features.insert(Feature::Clone);
        from.features.insert(Feature::Clone);
        self.begin_volume(clone);
        self.burst(clone, 200_000);
        clone
    }

    /// The maps of a volume's replicas on the nodes that run.
    pub(super) fn maps(&self, volume: usize) -> impl Iterator<Item = &BlockMap> {
        let cores = self.cluster.nodes.iter().flat_map(|node| &node.core);
        cores.filter_map(move |core| core.map(self.group_of(volume)))
    }

    /// The first data of a clone's base beyond what its leader has filled.
    fn next_to_fill(&self, clone: usize) -> Option<u64> {
        let core = self.cluster.nodes[self.cluster.leader(self.group_of(clone))?]
            .core
            .as_ref()?;
        let map: &BlockMap = core.map(self.group_of(clone))?;
        let (base, filled): (Base, u64) = (map.base()?, map.base_range().start);
        let view = core.map(base.group)?.snapshot(base.snapshot)?;
        let rest: u64 = view.size_blocks().checked_sub(filled).filter(|rest| *rest > 0)?;
        let first = |_: &BlockMap| {
            view.runs(Lba(filled), rest)
                .find(|run| matches!(run, MapRun::Data { .. }))
        };
        Some(core.map(base.group)?.look(first).ok()??.lba().0)
    }
}

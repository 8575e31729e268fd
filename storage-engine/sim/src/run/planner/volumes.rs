//! The run's volumes in the catalogue: their creation, the ids of their snapshots, their clones, and their members as they change.

use std::rc::Rc;

use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, SnapshotId};
use cairn_api::limits::VolumeLimits;
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::shape::WITNESS_COUNT;
use cairn_catalogue::{Catalogue, Command, PlacementCommand, SnapshotCommand, Source, VolumeRecord};
use cairn_core::event::{Base, GroupSpec};

use crate::cluster::{disk_id, node_id};
use crate::run::ScenarioRun;
use crate::scenario::{ClientPlan, VolumePlan};

/// Names of volumes that the scenario does not list begin so: one is used, the other may be deleted.
pub(super) const ADDED: &str = "added";
pub(super) const UNUSED: &str = "unused";

pub(super) fn creation(name: String, blocks: u64, places: Vec<(NodeId, DiskId)>, source: Option<Source>) -> Command {
    Command::CreateVolume {
        name,
        size_bytes: blocks * BLOCK_BYTES,
        places,
        limits: VolumeLimits::default(),
        encryption: None,
        source,
    }
}

/// Only the count is stored: the planner takes every step.
pub(super) fn recount(group: GroupId, to: usize) -> Command {
    let to: u32 = u32::try_from(to).unwrap();
    PlacementCommand::SetCount {
        group,
        from: None,
        to,
        coming: Vec::new(),
        going: Vec::new(),
    }
    .into()
}

impl ScenarioRun<'_> {
    pub(in crate::run) fn create_in_catalogue(&mut self, plan: &VolumePlan) -> GroupSpec {
        let name: String = format!("v{}", self.volumes.len());
        let places = plan.members.iter().map(|node| (node_id(*node), disk_id(*node)));
        let source: Option<Source> = plan.restored.then(|| Source {
            backup: Some((name.clone(), name.clone())),
            ..Source::default()
        });
        let is_made = |catalogue: &Catalogue| catalogue.volume_by_name(&name).is_some_and(VolumeRecord::has_majority);
        self.request_until(&creation(name.clone(), plan.blocks, places.collect(), source), is_made);
        let spec: GroupSpec = self.catalogue().volume_by_name(&name).unwrap().spec();
        if plan.witness {
            self.request(&recount(spec.group, WITNESS_COUNT));
        }
        spec
    }

    /// Gives the balance some volumes to work with.
    pub(in crate::run) fn begin_planned(&mut self) {
        for _ in (self.volumes.len()..5).filter(|_| self.scenario.planner.is_some()) {
            self.pass(4);
            self.leader().and_then(|leader| self.create_volume(leader));
        }
    }

    /// The id of a volume's snapshot of this number, once the catalogue has assigned it.
    pub(in crate::run) fn snapshot_in_catalogue(&mut self, volume: usize, number: u64) -> Option<SnapshotId> {
        let (group, catalogue) = (self.group_of(volume), self.catalogue());
        let id: Option<SnapshotId> = catalogue
            .snapshot_by_name(group, &format!("s{number}"))
            .map(|record| record.id);
        // The next one is asked for ahead of time.
        let name: String = format!("s{}", number + u64::from(id.is_some()));
        self.request(&Command::Snapshot(SnapshotCommand::Create {
            group,
            name,
            created_unix_s: 0,
        }));
        id
    }

    /// Asks for a clone with this base and size, and returns it once a quorum of its replicas is made.
    pub(in crate::run) fn clone_in_catalogue(&mut self, volume: usize, wanted: &GroupSpec) -> Option<GroupSpec> {
        let (catalogue, name): (Rc<Catalogue>, String) = (self.catalogue(), format!("clone{volume}"));
        if let Some(clone) = catalogue.volume_by_name(&name) {
            return clone.has_majority().then(|| clone.spec());
        }
        let Base {
            group,
            snapshot,
            blocks,
        } = wanted.base.filter(|_| self.rng.chance(5))?;
        let made: Option<(LogIndex, u64)> = Some((LogIndex(1), blocks * BLOCK_BYTES));
        self.request(&Command::Snapshot(SnapshotCommand::Report { group, snapshot, made }));
        let places = catalogue
            .volumes
            .get(&group)?
            .replicas
            .iter()
            .map(|replica| (replica.node, replica.disk));
        let source = Source {
            group,
            snapshot: Some(snapshot),
            ..Source::default()
        };
        self.request(&creation(name, wanted.size_blocks, places.collect(), Some(source)));
        None
    }

    /// Takes new volumes into the run, and tells the clients of the members.
    pub(super) fn follow_catalogue(&mut self) {
        for record in self.catalogue().volumes.values().filter(|record| record.has_majority()) {
            let known: Option<usize> = self.volume_of(record.group);
            let Some(volume) = known.or_else(|| record.name.starts_with(ADDED).then(|| self.use_added(record))) else {
                continue;
            };
            let load = &mut self.volumes[volume].load;
            load.spec = record.present_spec();
            // While the count changes, the smaller quorum may be the one that counts. After a disaster the catalogue may be wrong.
            let count: usize = record
                .shape()
                .data
                .min(record.replicas_wanted())
                .min(record.replicas_planned());
            let has_one_copy: bool = self.plane.is_struck
                || self
                    .plane
                    .memberships
                    .get(&record.group)
                    .is_some_and(|known| known.voters.len() == 1);
            load.copies = if has_one_copy { 1 } else { count / 2 + 1 };
        }
    }

    fn use_added(&mut self, record: &VolumeRecord) -> usize {
        let client = ClientPlan {
            node: self.rng.pick(self.nodes()),
            writes: true,
            depth: 1,
            gap_us: 400_000,
        };
        let plan = VolumePlan {
            blocks: 64,
            blocks_max: 4,
            write_percent: 50,
            clients: vec![client],
            ..VolumePlan::default()
        };
        let volume: usize = self.add_volume(plan, record.spec());
        if self.plane.is_struck {
            self.resume_users(volume);
        } else {
            self.begin_volume(volume);
        }
        volume
    }
}

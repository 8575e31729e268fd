//! The planner on clusters of which only the catalogue is real: every move succeeds by the next
//! planning pass.

mod admission;
mod balance;
mod bin;
mod departures;
mod failing;
mod filling;
mod losses;
mod permits;
mod promises;
mod rebuilds;
mod salvaged;
mod second_copy;
mod stalls;
mod terms;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, ReplicaId};

use super::{Explanation, Planner, Settings};
use crate::observation::{NodeProblem, NodeReport, Observation, ReplicaReport, ReplicaRole};
use crate::samples::{add_volume, disk, node, record, run, sample};
use crate::tests::fixtures::{advance_move, replica_created, replica_dropped};
use crate::tests::replacement::check_counts;
use crate::{
    Catalogue, Command, Domain, DrainRequest, MaintenanceCommand, MoveStep, PlacementCommand, PolicyChange, Source,
};

const GIB: u64 = 1 << 30;

struct Scene {
    catalogue: Catalogue,
    planner: Planner,
    now: Duration,
    silent: BTreeSet<NodeId>,
    failing: BTreeSet<DiskId>,
    /// Replicas that their disks have lost.
    void: BTreeSet<ReplicaId>,
    /// What each volume holds.
    stored_bytes: u64,
    /// Volumes that hold another amount, which also counts against their disks' free space.
    written: BTreeMap<GroupId, u64>,
    /// What the bin has on each disk.
    binned: BTreeMap<DiskId, u64>,
    /// The node that uses all volumes.
    user: Option<NodeId>,
    is_slowing_writes: bool,
    has_lost_blocks: bool,
    /// Nodes of the previous release.
    outdated: BTreeSet<NodeId>,
}

impl Scene {
    /// Volumes of 1 GiB on these nodes. Disks are lost after 600 s, and balanced after 1800.
    fn new(nodes: u8, volumes: &[&[u8]]) -> Self {
        let mut catalogue: Catalogue = sample(nodes);
        for (number, places) in volumes.iter().enumerate() {
            add_volume(&mut catalogue, &format!("v{number}"), GIB, places);
        }
        let settings = Settings {
            lost_after: Some(Duration::from_secs(600)),
            balance_after: Some(Duration::from_secs(1800)),
            move_pause: Duration::ZERO,
            follow_after: Some(Duration::from_secs(600)),
        };
        Self {
            catalogue,
            planner: Planner::new(settings),
            now: Duration::ZERO,
            silent: BTreeSet::new(),
            failing: BTreeSet::new(),
            void: BTreeSet::new(),
            user: None,
            is_slowing_writes: false,
            has_lost_blocks: false,
            outdated: BTreeSet::new(),
            stored_bytes: 0,
            written: BTreeMap::new(),
            binned: BTreeMap::new(),
        }
    }

    fn run(&mut self, command: impl Into<Command>) {
        run(&mut self.catalogue, &command.into()).unwrap();
    }

    fn silence(&mut self, nodes: &[u8]) {
        self.silent = nodes.iter().copied().map(node).collect();
    }

    /// Reports every replica as made.
    fn made(&mut self) {
        for volume in self.catalogue.volumes.clone().values().cloned() {
            for replica in volume.replicas {
                self.run(replica_created(volume.group, replica.id));
            }
        }
    }

    /// Puts the disks of these nodes into a pool, as their configurations would.
    fn pool(&mut self, nodes: &[u8], pool: &str) {
        for number in nodes {
            let mut own = record(*number);
            pool.clone_into(&mut own.disks[0].pool);
            self.run(Command::RegisterNode(own));
        }
    }

    fn send(&mut self, group: GroupId, pool: &str) {
        let change = PolicyChange {
            pool: Some(pool.to_owned()),
            ..PolicyChange::default()
        };
        self.run(MaintenanceCommand::SetPolicy { group, change });
    }

    fn set_strict(&mut self, group: GroupId) {
        let change = PolicyChange {
            is_strict: Some(true),
            ..PolicyChange::default()
        };
        self.run(MaintenanceCommand::SetPolicy { group, change });
    }

    /// Requests a node's drain for a minute.
    fn request_drain(&mut self, number: u8, holder: &str, retires: bool) {
        self.run(MaintenanceCommand::SetDrain {
            node: node(number),
            holder: holder.to_owned(),
            request: Some(DrainRequest { retires, valid_s: 60 }),
        });
    }

    fn set_count(&mut self, group: GroupId, to: u32) {
        self.run(PlacementCommand::SetCount {
            group,
            from: None,
            to,
            coming: Vec::new(),
            going: Vec::new(),
        });
    }

    /// Clones a volume as it is; the clone is never flattened.
    fn clone_of(&mut self, group: GroupId, name: &str) {
        let members = self.catalogue.volumes[&group].members();
        self.run(Command::CreateVolume {
            name: name.to_owned(),
            size_bytes: self.catalogue.volumes[&group].size_bytes,
            places: members.iter().map(|member| (member.node, member.disk)).collect(),
            limits: Default::default(),
            encryption: None,
            source: Some(Source {
                group,
                ..Source::default()
            }),
        });
    }

    /// The nodes never answer again, and their disks are declared lost.
    fn lose(&mut self, nodes: &[u8]) {
        self.silence(nodes);
        nodes
            .iter()
            .for_each(|number| self.run(Command::GiveUpDisk(disk(*number))));
    }

    /// Puts the nodes, from the first on, into zones that are called by one letter each.
    fn zones(&mut self, zones: &str) {
        for (number, zone) in (1..).zip(zones.chars()) {
            let domain = Domain {
                zone: zone.to_string(),
                rack: String::new(),
            };
            self.run(MaintenanceCommand::LocateNode {
                node: node(number),
                domain,
            });
        }
    }

    fn seen(&self) -> Observation {
        let mut seen = Observation {
            binned: self.binned.clone(),
            failing: self.failing.clone(),
            outdated: self.outdated.clone(),
            ..Observation::default()
        };
        for record in self.catalogue.nodes.values() {
            let disks: Vec<_> = record.disks.iter().map(|disk| (disk.id, disk.size_bytes)).collect();
            let disks = (!self.silent.contains(&record.id)).then_some(disks);
            seen.capacities.extend(disks.iter().flatten().copied());
            seen.nodes.push(NodeReport {
                node: record.id,
                disks: disks.ok_or(NodeProblem::Unreachable),
            });
        }
        for group in self.catalogue.groups() {
            let mut live: Vec<_> = group.members.iter().filter(|member| seen.serves(member.disk)).collect();
            live.sort_by_key(|member| self.catalogue.is_permitted(member.node));
            for (place, member) in live.iter().enumerate() {
                let leads = place == 0 && live.len() * 2 > group.members.len();
                let role = if self.void.contains(&member.replica) {
                    ReplicaRole::Void
                } else if leads {
                    ReplicaRole::Leader(1)
                } else {
                    ReplicaRole::Voter
                };
                seen.replicas.insert(
                    member.replica,
                    ReplicaReport {
                        role,
                        holder: self.user.map(Into::into),
                        is_slowing_writes: self.is_slowing_writes,
                        has_lost_blocks: self.has_lost_blocks,
                        stored_bytes: self
                            .written
                            .get(&group.id)
                            .copied()
                            .unwrap_or(self.stored_bytes * u64::from(!member.is_witness())),
                        allocated_bytes: if group.volume.is_some_and(|volume| volume.origin.is_none()) {
                            self.stored_bytes
                        } else {
                            0
                        },
                        ..ReplicaReport::default()
                    },
                );
            }
        }
        for (disk, free_bytes) in seen.nodes.iter_mut().flat_map(|node| &mut node.disks).flatten() {
            *free_bytes -= self
                .catalogue
                .replicas_on(*disk)
                .filter_map(|(volume, _)| self.written.get(&volume.group))
                .sum::<u64>();
        }
        seen
    }

    /// One planning pass, `after_s` seconds after the last.
    fn poll(&mut self, after_s: u64) {
        self.now += Duration::from_secs(after_s);
        let seen: Observation = self.seen();
        for (command, _) in self.planner.watch(&self.catalogue, &seen, self.now) {
            self.run(command);
        }
        for (command, _) in self.planner.plan(&self.catalogue, &seen, self.now) {
            self.run(command);
        }
        check_counts(&self.catalogue);
    }

    fn end_moves(&mut self) {
        let revision: LogIndex = self.catalogue.applied;
        let changing = self
            .catalogue
            .moves()
            .map(|(group, own)| (group, &own.joining))
            .chain(self.catalogue.departing());
        let changing: Vec<(GroupId, ReplicaId)> = changing.map(|(group, member)| (group, member.replica)).collect();
        for (group, joining) in changing {
            self.run(advance_move(group, joining, MoveStep::Settled, revision));
        }
    }

    fn drop_removed(&mut self) {
        let removed: Vec<(GroupId, ReplicaId)> = self
            .catalogue
            .removed()
            .map(|(group, member)| (group, member.replica))
            .collect();
        for (group, replica) in removed {
            self.run(replica_dropped(group, replica));
        }
    }

    /// Plans and ends all moves, until the catalogue stays as it is.
    fn settle(&mut self) {
        for _ in 0..500 {
            let before: LogIndex = self.catalogue.applied;
            self.poll(0);
            self.end_moves();
            self.drop_removed();
            if self.catalogue.applied == before {
                return;
            }
        }
        panic!("it does not come to rest");
    }

    /// The nodes of a group, in the order of their numbers.
    fn nodes_of(&self, group: GroupId) -> Vec<u8> {
        let members = self.catalogue.group(group).unwrap().members;
        Vec::from_iter(
            members
                .iter()
                .map(|member| member.node.to_bytes()[0])
                .collect::<BTreeSet<u8>>(),
        )
    }

    fn disks_of(&self, group: GroupId) -> Vec<DiskId> {
        Vec::from_iter(self.catalogue.volumes[&group].replicas.iter().map(|own| own.disk))
    }

    fn explain(&self, id: GroupId) -> Explanation {
        let group = self.catalogue.group(id).unwrap();
        self.planner.explain(&self.catalogue, &self.seen(), &group)
    }

    #[track_caller]
    fn assert_waiting(&self, words: &str) {
        assert!(self.waiting().contains(words), "{}", self.waiting());
    }

    fn waiting(&self) -> String {
        self.planner
            .findings()
            .waiting
            .values()
            .cloned()
            .collect::<Vec<String>>()
            .join("\n")
    }
}

//! One volume with a witness, and a client that keeps writing to it.

use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::event::{GroupSpec, MemberKind};
use cairn_core::membership::Membership;

use crate::cluster::{Cluster, MILLISECOND, SECOND, Setup};
use crate::workload::Workload;

pub(super) const GROUP: GroupId = GroupId::FIRST_VOLUME;
/// The nodes that the volume begins on.
pub(super) const LEADER: usize = 0;
pub(super) const FOLLOWER: usize = 1;
pub(super) const WITNESS: usize = 2;

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) load: Workload,
    /// The volume as it was created.
    pub(super) created: GroupSpec,
    /// The node of the client.
    pub(super) home: usize,
}

impl World {
    pub(super) fn new(setup: Setup, blocks: u64, home: usize, is_printing: bool) -> Self {
        let (seed, mut cluster): (u64, Cluster) = (setup.seed, Cluster::new(setup));
        cluster.trace.is_printing |= is_printing;
        let mut created: GroupSpec = cluster.spec(GROUP, blocks, 3);
        created.members[WITNESS].kind = MemberKind::Witness;
        cluster.create(&created);
        Self {
            cluster,
            load: Workload::new(created.clone(), seed),
            created,
            home,
        }
    }

    pub(super) fn say(&mut self, what: std::fmt::Arguments<'_>) {
        self.cluster.trace.say(self.cluster.now, format_args!("=== {what}"));
    }

    /// Lets the client work, and opens the volume again if its node has restarted or it was refused.
    pub(super) fn work(&mut self, nanos: u64) {
        self.load.drop_crashed(&self.cluster);
        if self.load.clients.first().is_some_and(|client| client.refused.is_some()) {
            self.load.close(&mut self.cluster, 0);
        }
        if self.load.clients.is_empty() && self.cluster.nodes[self.home].recovered.is_some() {
            self.load.open(&mut self.cluster, self.home);
        }
        self.load.run(&mut self.cluster, nanos);
    }

    /// Lets it work until something holds, for at most a minute.
    pub(super) fn work_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let end: u64 = self.cluster.now + 60 * SECOND;
        while !holds(self) {
            assert!(self.cluster.now < end, "[liveness] not within a minute: {what}");
            self.work(50 * MILLISECOND);
        }
    }

    /// The newest members that a running node knows.
    pub(super) fn members(&self) -> Option<&Membership> {
        let cores = self.cluster.nodes.iter().filter_map(|node| node.core.as_ref());
        cores
            .filter_map(|core| core.membership(GROUP))
            .max_by_key(|members| members.revision)
    }

    /// Ends all faults of the network and of the other nodes.
    pub(super) fn heal_except(&mut self, lost: Option<usize>) {
        self.cluster.heal();
        for node in (0..self.cluster.nodes.len()).filter(|node| Some(*node) != lost) {
            self.cluster.heal_disk(node);
            match self.cluster.nodes[node].is_running() {
                true => self.cluster.resume(node),
                false => self.cluster.start(node),
            }
        }
    }

    /// Destroys a node. The others must then serve every acknowledged write.
    pub(super) fn destroy_and_verify(&mut self, victim: usize) {
        self.say(format_args!("n{victim} is destroyed"));
        self.cluster.crash_if_running(victim);
        self.load.drop_crashed(&self.cluster);
        self.heal_except(Some(victim));
        self.cluster.await_recovery();
        while !self.load.clients.is_empty() {
            self.load.close(&mut self.cluster, 0);
        }
        let nodes: usize = self.cluster.nodes.len();
        self.load.open(
            &mut self.cluster,
            (victim + 1 + usize::try_from(self.load.finished).unwrap() % (nodes - 1)) % nodes,
        );
        self.load.verify_all(&mut self.cluster, 0);
        self.cluster.run(Duration::from_millis(100));
    }
}

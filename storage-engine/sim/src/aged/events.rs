//! What happens to used disks. Each event ends with all nodes running.

use cairn_api::block::{BlockError, BlockOp};
use cairn_api::ids::GroupId;
use cairn_core::event::{Command, DeviceId, GroupSpec};

use super::volume::MIB;
use super::{CALM_RATE, NODES, World, choose};
use crate::cluster::{MILLISECOND, SECOND, ops};
use crate::node::DeviceResult;

/// The size of the thin volume, and of each request that zeroes it.
const THIN_GIB: u64 = 4096;
const ZEROED_GIB: u64 = 16;

impl World {
    pub(super) fn happen(&mut self) {
        let node: usize = self.rng.pick(NODES);
        match self.rng.below(12) {
            0..3 => self.rewrite_without(node),
            3..6 => self.grow_without(node),
            6..8 => self.drop_volumes(node),
            8..10 => self.slow_down(node),
            10 => self.zero_thin_volume(),
            _ => self.cut_power(),
        }
    }

    fn crash(&mut self, node: usize) {
        self.cluster.crash(node);
        self.volumes.iter_mut().for_each(|volume| volume.node_failed(node));
    }

    /// Starts a node. Now and then it fails again while it catches up.
    fn bring_back(&mut self, node: usize) {
        self.cluster.recover(node);
        if self.rng.chance(30) {
            self.note("failures during a catch-up");
            let nanos: u64 = self.rng.below(2 * SECOND);
            self.pass(nanos);
            self.crash(node);
            self.bring_back(node);
        }
    }

    fn rewrite_without(&mut self, node: usize) {
        self.note("absences while volumes are rewritten");
        self.crash(node);
        let blocks: u64 = self.capacity / choose(&mut self.rng, &[2, 8, 32]);
        self.overwrite(blocks);
        self.bring_back(node);
    }

    fn grow_without(&mut self, node: usize) {
        self.note("absences while a volume grows");
        self.crash(node);
        let number: usize = self.rng.pick(self.volumes.len());
        self.volumes[number].grow_by(self.capacity / choose(&mut self.rng, &[3, 8, 32]));
        self.await_growth(CALM_RATE);
        self.bring_back(node);
    }

    /// Drops replicas faster than checkpoints complete.
    fn drop_volumes(&mut self, node: usize) {
        self.note("bursts of deletions");
        let groups: Vec<GroupId> = (0..self.rng.between(10, 80)).map(|_| self.next_group()).collect();
        for group in &groups {
            self.cluster.create_group_on(*group, MIB, &[node]);
        }
        self.cluster.nodes[node].write_latency = Some((4 * MILLISECOND, 8 * MILLISECOND));
        for group in groups {
            self.cluster.start_command(node, Command::DropGroup(group));
            self.step(16 * MIB);
        }
        self.cluster.nodes[node].write_latency = None;
    }

    fn slow_down(&mut self, node: usize) {
        self.note("slow disks");
        let latency: u64 = choose(&mut self.rng, &[3, 20]) * MILLISECOND;
        self.cluster.nodes[node].write_latency = Some((latency, 2 * latency));
        self.overwrite(self.capacity / 8);
        self.cluster.nodes[node].write_latency = None;
    }

    /// Writes allocated zeros until the volume's map fills a disk, and drops the volume after a while.
    fn zero_thin_volume(&mut self) {
        self.note("thin volumes zeroed");
        let (group, members): (GroupId, Vec<usize>) = (self.next_group(), self.draw_members());
        let spec: GroupSpec = self.cluster.create_group_on(group, THIN_GIB * 1024 * MIB, &members);
        let device: DeviceId = self.cluster.open(members[0], &spec);
        for number in 0..THIN_GIB / ZEROED_GIB {
            let length: u64 = ZEROED_GIB << 30;
            let op: BlockOp = ops::write_zeroes(number * length, length, true);
            let reply: DeviceResult = self.cluster.call(members[0], device, op);
            if let Err(error) = reply {
                assert_eq!(error, BlockError::NoSpace, "[error] zeros were refused");
                break;
            }
            self.step(CALM_RATE);
        }
        self.overwrite(self.capacity / 16);
        self.cluster.close(members[0], device);
        for node in members {
            self.cluster.command(node, Command::DropGroup(group)).unwrap();
        }
    }

    pub(super) fn cut_power(&mut self) {
        self.note("power failures of all nodes");
        (0..NODES).for_each(|node| self.crash(node));
        (0..NODES).for_each(|node| self.cluster.start(node));
        self.cluster.await_recovery();
    }
}

//! A volume's own group refuses connections from before its deletion, a revert, a round or a salvage, and no others.

use std::time::Duration;

use cairn_api::block::{BlockError, BlockOp, BlockReply, Tag};
use cairn_api::client::ClientId;
use cairn_api::ids::{LogIndex, ReplicaId, SnapshotId};
use cairn_core::event::{
    Account, Admission, AttachmentChange, Command, CommandError, CommandReply, DeviceId, GroupSpec, HistoryStep,
    Inquiry, Since, Standing,
};
use cairn_sim::cluster::{Cluster, Setup, commands, node_id, ops};

use crate::common::{VOLUME, with_volume, write_block};

const TIMEOUT: Duration = Duration::from_secs(10);
const READ: BlockOp = ops::read(0, 4096);
const STATUS: BlockOp = ops::status(0, 4096, 1);
const TRIM: BlockOp = ops::trim(0, 4096);

const fn deleted_at(revision: u64) -> Standing {
    Standing {
        deleted_at: LogIndex(revision),
        snapshot_unnamed_at: LogIndex(0),
        rewritten_at: cairn_api::ids::Epoch(0),
    }
}

struct World {
    cluster: Cluster,
    spec: GroupSpec,
}

impl World {
    /// The volume's first block holds 1.
    fn new(seed: u64) -> Self {
        let (cluster, spec) = with_volume(Setup::new(seed).with_short_log(), 256, 3);
        let mut world = Self { cluster, spec };
        world.fill(1, 1);
        world
    }

    fn fill(&mut self, byte: u8, times: usize) {
        let device = self.cluster.open(0, &self.spec);
        for _ in 0..times {
            self.cluster.perform(0, device, write_block(0, byte));
            self.cluster.run(Duration::from_millis(10));
        }
        self.cluster.close(0, device);
        self.cluster.run(Duration::from_secs(1));
    }

    fn open(&mut self, node: usize, revision: u64) -> DeviceId {
        let admission = Admission {
            since: Since::Found(LogIndex(revision)),
            ..Admission::default()
        };
        self.cluster.open_admitted(node, &self.spec, admission)
    }

    /// A connection at each node, the leader's too, that has not been used.
    fn open_everywhere(&mut self, revision: u64) -> [DeviceId; 3] {
        let devices = [0, 1, 2].map(|node| self.open(node, revision));
        self.cluster.run(Duration::from_secs(1));
        devices
    }

    fn inquire(&mut self, node: usize, inquiry: Inquiry) -> Result<CommandReply, CommandError> {
        let spec = self.spec.clone();
        self.cluster.command(
            node,
            Command::Inquire {
                spec,
                inquiry,
                timeout: TIMEOUT,
            },
        )
    }

    fn record(&mut self, node: usize, bounds: Standing) {
        assert_eq!(self.inquire(node, Inquiry::Record(bounds)), Ok(CommandReply::Done));
    }

    fn account(&mut self, node: usize, snapshot: Option<SnapshotId>) -> Account {
        match self.inquire(node, Inquiry::Account(snapshot)) {
            Ok(CommandReply::Account(account)) => account,
            other => panic!("no account: {other:?}"),
        }
    }

    fn on_leader(&mut self, command: Command) {
        let leader = self.cluster.await_leader(VOLUME, TIMEOUT);
        self.cluster.demand(leader, command);
    }

    fn holds(&mut self, node: usize, device: DeviceId, byte: u8) {
        self.cluster.assert_filled(node, device, 0, 4096, byte);
    }

    fn refuses(&mut self, node: usize, device: DeviceId, op: BlockOp) {
        assert_eq!(
            self.cluster.call(node, device, op),
            Err(BlockError::Superseded),
            "at node {node}"
        );
    }

    /// Opens connections, lets `replace` put `byte` into the volume, and tries each kind of request as the first of one.
    fn ends_connections(&mut self, byte: u8, replace: impl FnOnce(&mut Self)) {
        let unaligned = ops::write(7, vec![9]);
        // A refusal ends all connections that are as old, so each is younger than those before it.
        let ops = [write_block(0, 9), READ, STATUS, unaligned, TRIM];
        let older = Vec::from_iter(
            ops.into_iter()
                .zip(5..)
                .map(|(op, revision)| (op, self.open_everywhere(revision))),
        );
        replace(self);
        let epoch = self.account(0, None).epoch;
        for (op, devices) in older {
            for (node, device) in devices.into_iter().enumerate() {
                self.refuses(node, device, op.clone());
                self.refuses(node, device, BlockOp::Flush);
            }
        }
        assert_eq!(
            self.account(0, None).epoch,
            epoch,
            "a refused connection has taken the attachment"
        );
        for (node, device) in self.open_everywhere(10).into_iter().enumerate() {
            self.holds(node, device, byte);
        }
        let device = self.open(1, 10);
        self.cluster.perform(1, device, write_block(0, 8));
    }
}

#[test]
fn a_deletion_ends_the_connections_of_earlier_catalogues() {
    World::new(1).ends_connections(1, |world| world.record(2, deleted_at(10)));
}

#[test]
fn a_revert_ends_older_connections() {
    let mut world = World::new(2);
    let (target, snapshot) = (SnapshotId(1), SnapshotId(2));
    world.on_leader(commands::create_snapshot(VOLUME, target));
    world.fill(2, 1);
    world.ends_connections(1, |world| {
        world.record(0, Standing::default());
        world.on_leader(Command::History(VOLUME, HistoryStep::Revert { snapshot, target }));
        world.cluster.run(Duration::from_secs(2));
    });
}

#[test]
fn a_fence_ends_connections_only_if_a_round_follows() {
    let mut world = World::new(3);
    let worker = ClientId::standby(7);
    let hand = |world: &mut World, change| world.cluster.demand(0, commands::attach(&world.spec, change));
    let reader = world.open_everywhere(5)[1];
    world.record(0, Standing::default());
    hand(&mut world, AttachmentChange::take(worker, true));
    hand(&mut world, AttachmentChange::give_back(worker));
    world.holds(1, reader, 1);
    world.cluster.close(1, reader);
    world.ends_connections(2, |world| {
        hand(world, AttachmentChange::take(worker, true));
        let account = world.account(0, None);
        assert!(account.is_rewriting);
        world.record(
            0,
            Standing {
                rewritten_at: account.epoch,
                ..Standing::default()
            },
        );
        let device = world.cluster.open_named(0, &world.spec, worker);
        world.cluster.perform(0, device, write_block(0, 2));
        world.cluster.close(0, device);
        hand(world, AttachmentChange::give_back(worker));
    });
}

#[test]
fn a_salvage_ends_older_readers() {
    let mut world = World::new(4);
    let older = world.open_everywhere(5)[2];
    world.holds(2, older, 1);
    (0..2).for_each(|node| world.cluster.crash(node));
    world.cluster.run(Duration::from_secs(5));
    let salvage = commands::salvage(VOLUME, world.spec.members[2], ReplicaId(3));
    world.cluster.is_salvaged = true;
    world.cluster.demand(2, salvage);
    world.refuses(2, older, READ);
    let newer = world.open(2, 5);
    world.holds(2, newer, 1);
}

#[test]
fn a_new_leader_acknowledges_no_write_before_it_knows_of_the_deletion() {
    for seed in 0..16 {
        let mut world = World::new(100 + seed);
        let leader = world.cluster.await_leader(VOLUME, TIMEOUT);
        let node = (leader + 1) % 3;
        let device = world.open(node, 5);
        world.cluster.perform(node, device, write_block(0, 2));
        let leader = world.cluster.await_leader(VOLUME, TIMEOUT);
        world.record(leader, deleted_at(10));
        if leader != node {
            world.cluster.crash(leader);
        }
        world.refuses(node, device, write_block(0, 3));
    }
}

#[test]
fn a_standing_only_rises_and_survives_replay_checkpoints_and_a_state_transfer() {
    let mut world = World::new(5);
    assert_eq!(world.account(0, None).standing, None);
    for (revision, is_left_behind) in [(10, false), (20, true)] {
        world.cluster.crash(2);
        world.record(0, deleted_at(revision));
        world.record(1, deleted_at(revision - 1));
        world.fill(1, if is_left_behind { 400 } else { 1 });
        world.cluster.start(2);
        world.cluster.quiesce(&world.spec);
        assert_eq!(world.cluster.nodes[2].caught_up_bytes > 0, is_left_behind);
        for _ in 0..2 {
            world.cluster.restart_together(0..3);
            assert_eq!(world.account(2, None).standing, Some(deleted_at(revision)));
            for node in world.cluster.quiesce(&world.spec) {
                world.cluster.demand(node, Command::Checkpoint);
                world.cluster.run(Duration::from_secs(2));
                assert_eq!(
                    world.cluster.last_table(node).unwrap().groups[0].standing,
                    Some(deleted_at(revision))
                );
            }
        }
    }
}

#[test]
fn a_replica_that_returns_alone_gives_no_account_and_its_clients_wait() {
    let mut world = World::new(6);
    let snapshot = SnapshotId(1);
    world.on_leader(commands::create_snapshot(VOLUME, snapshot));
    world.cluster.quiesce(&world.spec);
    assert!(world.account(2, Some(snapshot)).has_snapshot);
    world.cluster.crash(2);
    world.cluster.run(Duration::from_secs(5));
    world.on_leader(Command::Resize {
        group: VOLUME,
        size_blocks: 512,
    });
    world.on_leader(commands::delete_snapshot(VOLUME, snapshot));
    world.record(0, deleted_at(10));
    (0..2).for_each(|node| world.cluster.crash(node));
    world.cluster.recover(2);
    assert!(matches!(
        world.inquire(2, Inquiry::Account(Some(snapshot))),
        Err(CommandError::Busy(_))
    ));
    let [stale, current] = [5, 11].map(|revision| world.open(2, revision));
    let tags: [Tag; 2] =
        [(stale, 9), (current, 2)].map(|(device, byte)| world.cluster.submit(2, device, write_block(0, byte)));
    world.cluster.run(TIMEOUT);
    world.cluster.start(0);
    world.cluster.run(TIMEOUT);
    assert_eq!(
        world.cluster.take_reply(2, stale, tags[0]),
        Some(Err(BlockError::Superseded))
    );
    assert_eq!(
        world.cluster.take_reply(2, current, tags[1]),
        Some(Ok(BlockReply::Done))
    );
    world.holds(2, current, 2);
    let account = world.account(2, Some(snapshot));
    assert_eq!((account.size_blocks, account.has_snapshot), (512, false));
}

#[test]
fn a_revert_of_a_volume_without_a_standing_stores_none() {
    let mut world = World::new(7);
    let (target, snapshot) = (SnapshotId(1), SnapshotId(2));
    world.on_leader(commands::create_snapshot(VOLUME, target));
    world.on_leader(Command::History(VOLUME, HistoryStep::Revert { snapshot, target }));
    world.cluster.run(Duration::from_secs(2));
    assert_eq!(
        world.account(0, None).standing,
        None,
        "an earlier release could not open the disk"
    );
}

#[test]
fn a_request_of_a_shared_volume_does_not_overtake_one_that_waits_for_its_history() {
    let mut world = World::new(8);
    let node = (world.cluster.await_leader(VOLUME, TIMEOUT) + 1) % 3;
    let sharer = world
        .cluster
        .open_shared(node, &world.spec, ClientId::new("a", 1).unwrap());
    world.cluster.isolate(node);
    let newcomer = world.open(node, 5);
    let tags = [newcomer, sharer].map(|device| (device, world.cluster.submit(node, device, BlockOp::Flush)));
    world.cluster.run(Duration::from_secs(1));
    assert!(
        tags.iter()
            .all(|(device, tag)| world.cluster.take_reply(node, *device, *tag).is_none())
    );
    world.cluster.heal();
    world.cluster.run(TIMEOUT);
    for (device, tag) in tags {
        assert_eq!(world.cluster.take_reply(node, device, tag), Some(Ok(BlockReply::Done)));
    }
}

#[test]
fn a_leader_that_was_rolled_back_is_not_told_when_a_connection_was_opened() {
    let mut world = World::new(90);
    let leader = world.cluster.await_leader(VOLUME, TIMEOUT);
    let node = (leader + 1) % 3;
    let device = world.open(node, 5);
    world.holds(node, device, 1);
    world.record(leader, deleted_at(6));
    let older = |nodes: &[usize]| Command::SetNodesWithoutStandings(nodes.iter().copied().map(node_id).collect());
    world.cluster.demand(node, older(&[leader]));
    world.holds(node, device, 1);
    world.cluster.demand(node, older(&[(leader + 2) % 3]));
    world.refuses(node, device, READ);
}

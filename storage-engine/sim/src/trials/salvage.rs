//! Salvage of a volume that loses its quorum under load.
//!
//! The writer sends numbered writes one at a time, round robin over a few blocks, so the content identifies the last write that the
//! volume has. The survivor may lag and may have missed a membership change. It may also lose power during the salvage. Afterwards the
//! old client must be fenced, the old replicas return as a quorum of their own (split brain), and new replicas join the survivor.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp};
use cairn_api::ids::{GroupId, ReplicaId, SnapshotId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::{Command, DeviceId, GroupSpec, MemberChange};
use cairn_history::rng::Rng;

use crate::cluster::{Cluster, MILLISECOND, Setup, commands, member, ops, read_bytes};
use crate::mutant::Mutant;

const VOLUME: GroupId = GroupId(2);
const SNAPSHOT: SnapshotId = SnapshotId(1);
const BLOCKS: u64 = 16;
/// Nodes 0 to 2 have the first replicas. This one joins the old history, and has the first client.
const STRANGER: usize = 3;
/// These join the new history.
const NEWCOMERS: [usize; 2] = [4, 5];
/// The catalogue has given out replica numbers up to this one.
const REPLICA_LAST: ReplicaId = ReplicaId(STRANGER as u64 + 1);
const TIMEOUT: Duration = Duration::from_secs(20);

struct Disaster {
    cluster: Cluster,
    rng: Rng,
    spec: GroupSpec,
    survivor: usize,
    /// The first client, and the number of the last write.
    client: DeviceId,
    written: u64,
}

fn write_of(number: u64) -> BlockOp {
    let data: Vec<u8> = number.to_le_bytes().repeat(BLOCK_SIZE as usize / 8);
    ops::write(number % BLOCKS * BLOCK_BYTES, data)
}

/// Runs one disaster.
pub(super) fn check(seed: u64, mutant: Mutant) {
    let mut rng: Rng = Rng::new(seed ^ 0x5A17_A6E0);
    let mut setup: Setup = Setup::new(seed).with_nodes(6).with_small_disks(64).with_mutant(mutant);
    setup.compares = true;
    setup.limits.log_kept_max = if rng.chance(50) { 8 } else { 1000 };
    let mut cluster: Cluster = Cluster::new(setup);
    let spec: GroupSpec = cluster.create_group(VOLUME, BLOCKS, 3);
    let client: DeviceId = cluster.open(STRANGER, &spec);
    let survivor: usize = rng.pick(3);
    let mut disaster = Disaster {
        cluster,
        rng,
        spec,
        survivor,
        client,
        written: 0,
    };
    let (at_snapshot, kept): (u64, u64) = disaster.lose_quorum();
    let reader: DeviceId = disaster
        .cluster
        .open_as(NEWCOMERS[0], &disaster.spec, BLOCKS, Some(SNAPSHOT));
    assert_eq!(
        disaster.last_write(NEWCOMERS[0], reader),
        at_snapshot,
        "[history] the snapshot on a lone replica"
    );
    disaster.cluster.close(NEWCOMERS[0], reader);
    disaster.salvage();
    disaster.go_on(kept);
}

impl Disaster {
    fn write(&mut self, node: usize, device: DeviceId, count: u64) {
        for _ in 0..count {
            self.written += 1;
            let result = self.cluster.call_within(node, device, write_of(self.written), TIMEOUT);
            assert!(
                matches!(result, Some(Ok(_))),
                "[liveness] write {} around a salvage: {result:?}",
                self.written
            );
        }
    }

    /// The number of the last write; all before it must be there.
    fn last_write(&mut self, node: usize, device: DeviceId) -> u64 {
        let read = ops::read(0, BLOCK_SIZE * u32::try_from(BLOCKS).unwrap());
        let result = self.cluster.call_within(node, device, read, TIMEOUT);
        let data: Bytes = read_bytes(result.expect("[liveness] no reply to a read around a salvage"));
        let blocks = data.chunks(BLOCK_SIZE as usize);
        let numbers: Vec<u64> = blocks
            .map(|block| u64::from_le_bytes(*block.first_chunk().unwrap()))
            .collect();
        let last: u64 = *numbers.iter().max().unwrap();
        assert!(
            numbers.iter().all(|number| number + BLOCKS > last),
            "[history] two histories are mixed: {numbers:?}"
        );
        last
    }

    /// Asks these nodes until one of them, as the leader, has done it.
    fn ask(&mut self, nodes: &[usize], command: &Command) {
        for node in nodes.iter().cycle().take(400) {
            if self.cluster.command(*node, command.clone()).is_ok() {
                return;
            }
            self.cluster.run(Duration::from_millis(50));
        }
        panic!("[liveness] {command:?} is not done around a salvage");
    }

    fn change(&mut self, nodes: &[usize], change: MemberChange) {
        self.ask(nodes, &Command::ChangeMembers { group: VOLUME, change });
    }

    fn add(&mut self, nodes: &[usize], node: usize) {
        assert!(
            self.cluster
                .make_replica(node, &self.spec, member(node).replica)
                .is_ok()
        );
        self.change(nodes, MemberChange::AddLearner(member(node)));
        self.change(nodes, MemberChange::Promote(member(node).replica));
    }

    fn others(&self) -> Vec<usize> {
        (0..3).filter(|node| *node != self.survivor).collect()
    }

    /// Gives the last write in the snapshot, and one that the survivor has acknowledged.
    fn lose_quorum(&mut self) -> (u64, u64) {
        let (others, client): (Vec<usize>, DeviceId) = (self.others(), self.client);
        self.write(STRANGER, client, BLOCKS);
        self.ask(&[0, 1, 2], &commands::create_snapshot(VOLUME, SNAPSHOT));
        let at_snapshot: u64 = self.written;
        self.cluster.run(Duration::from_millis(400));
        // With one of the others away, the survivor is part of each quorum.
        self.cluster.crash(others[0]);
        let count: u64 = self.rng.below(20);
        self.write(STRANGER, client, count);
        let kept: u64 = self.written;
        if self.rng.chance(50) {
            self.cluster.isolate(self.survivor);
            self.cluster.recover(others[0]);
            self.write(STRANGER, client, 3);
            self.add(&others, STRANGER);
            self.cluster.crash(others[0]);
        }
        self.cluster.crash(others[1]);
        self.cluster.isolate(STRANGER);
        NEWCOMERS
            .iter()
            .for_each(|node| self.cluster.heal_between(self.survivor, *node));
        if self.rng.chance(50) {
            self.cluster.restart(self.survivor);
        }
        (at_snapshot, kept)
    }

    fn salvage(&mut self) {
        self.cluster.is_salvaged = true;
        let command: Command = commands::salvage(VOLUME, member(self.survivor), REPLICA_LAST);
        if self.rng.chance(60) {
            self.cluster.start_command(self.survivor, command.clone());
            self.cluster.run(Duration::from_nanos(self.rng.below(MILLISECOND)));
            self.cluster.restart(self.survivor);
        }
        self.ask(&[self.survivor], &command);
    }

    fn go_on(&mut self, kept: u64) {
        let present = GroupSpec {
            members: vec![member(self.survivor)],
            ..self.spec.clone()
        };
        // The old client comes first: nobody has attached since.
        self.cluster.heal_between(self.survivor, STRANGER);
        let late = self
            .cluster
            .call_within(STRANGER, self.client, write_of(self.written + 1), TIMEOUT);
        let is_fenced: bool = matches!(late, Some(Err(BlockError::Fenced { .. })));
        assert!(is_fenced, "[history] a client from before the salvage is told {late:?}");
        let device: DeviceId = self.cluster.open(NEWCOMERS[0], &present);
        let found: u64 = self.last_write(NEWCOMERS[0], device);
        assert!(
            found >= kept,
            "[history] the survivor had acknowledged write {kept}, and has {found} after the salvage"
        );
        self.written += 1000;
        self.write(NEWCOMERS[0], device, BLOCKS);
        self.others().into_iter().for_each(|node| self.cluster.start(node));
        self.cluster.await_recovery();
        self.cluster.heal();
        self.haunt();
        let voters: [usize; 3] = [self.survivor, NEWCOMERS[0], NEWCOMERS[1]];
        for node in NEWCOMERS {
            self.add(&voters[..2], node);
            self.write(NEWCOMERS[0], device, 5);
        }
        self.cluster.run(Duration::from_secs(1));
        let restarted: usize = voters[2 * self.rng.pick(2)];
        self.cluster.restart(restarted);
        assert_eq!(
            self.last_write(NEWCOMERS[0], device),
            self.written,
            "[history] after the old replicas are back"
        );
        self.cluster.quiesce(&GroupSpec {
            members: voters.map(member).to_vec(),
            ..present
        });
    }

    /// The old replicas elect a leader, the stranger if it is one of them, and append to their history.
    fn haunt(&mut self) {
        let mut old: Vec<usize> = self.others();
        self.cluster.run(Duration::from_secs(3));
        if self.cluster.nodes[STRANGER]
            .core
            .as_ref()
            .is_some_and(|core| core.map(VOLUME).is_some())
        {
            old.push(STRANGER);
            for _ in 0..3 {
                old.iter()
                    .for_each(|node| self.cluster.ask_for_transfer(*node, VOLUME, member(STRANGER)));
                self.cluster.run(Duration::from_millis(400));
            }
        }
        self.ask(&old, &commands::create_snapshot(VOLUME, SnapshotId(2)));
        self.cluster.run(Duration::from_secs(1));
    }
}

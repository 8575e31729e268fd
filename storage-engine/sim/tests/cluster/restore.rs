//! Lazy restore of a volume whose base is a backup.
//!
//! A client reads, writes and trims while workers fetch the same blocks. Replicas crash, are partitioned, fall behind the log and page
//! their maps. `CAIRN_RESTORE_SEEDS` sets the number of seeds.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{Allocation, BlockError, BlockOp, BlockReply, Tag};
use cairn_api::client::ClientId;
use cairn_api::holder::Holder;
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_core::event::{
    Base, CHUNK_BLOCKS, Command, CommandError, CommandReply, DeviceId, GroupSpec, RestoreStep, Supplied,
};
use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, Setup, ops, read_bytes};

use crate::common::{VOLUME, read_blocks};

const CHUNKS: u64 = 96;
const BLOCKS: u64 = CHUNKS * CHUNK_BLOCKS;
/// The client's node, which has no replica and never crashes: so each of its requests has an outcome.
const CLIENT: usize = 3;

/// What the backup has in a block. Every third run of 8 has data.
const fn backed_up(block: u64) -> u64 {
    if (block / 8).is_multiple_of(3) { 1 + block } else { 0 }
}

fn content(values: impl Iterator<Item = u64>) -> Bytes {
    values
        .map(|value| value.to_le_bytes().repeat(512))
        .collect::<Vec<Vec<u8>>>()
        .concat()
        .into()
}

fn supply(chunk: u64, with_zeros: bool) -> RestoreStep {
    let firsts = (chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS)
        .step_by(8)
        .filter(|first| with_zeros || backed_up(*first) > 0);
    let piece = |first: u64| Supplied {
        blocks: first..first + 8,
        data: content((first..first + 8).map(backed_up).filter(|value| *value > 0)),
    };
    RestoreStep::Supply(firsts.map(piece).collect())
}

const fn complete(below: u64, generation: u8) -> RestoreStep {
    let below: Lba = Lba(below);
    RestoreStep::Complete { below, generation }
}

struct World {
    cluster: Cluster,
    spec: GroupSpec,
    device: DeviceId,
    rng: Rng,
    seed: u64,
    expected: Vec<u64>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut setup = Setup::new(seed).with_nodes(4).with_short_log();
        if seed.is_multiple_of(2) {
            setup.limits.map_bytes_max = 8 << 10;
        }
        let mut cluster = Cluster::new(setup);
        let spec = GroupSpec {
            base: Some(Base::backup(BLOCKS)),
            ..cluster.spec(VOLUME, BLOCKS, 3)
        };
        cluster.create(&spec);
        let device: DeviceId = cluster.open(CLIENT, &spec);
        Self {
            cluster,
            spec,
            device,
            rng: Rng::new(seed),
            seed,
            expected: (0..BLOCKS).map(backed_up).collect(),
        }
    }

    /// Asks the leader once.
    fn try_step(&mut self, step: RestoreStep) -> Result<CommandReply, CommandError> {
        let leader: usize = self.cluster.await_leader(VOLUME, Duration::from_secs(30));
        self.cluster.command(leader, Command::Restore(VOLUME, step))
    }

    /// A worker's step, until it is done.
    fn ask(&mut self, step: &RestoreStep) -> CommandReply {
        let attempt = |_| {
            self.cluster.run(Duration::from_millis(5));
            self.try_step(step.clone()).ok()
        };
        (0..5000).find_map(attempt).expect("a step is done")
    }

    /// Brings what the leader asks for, and nothing else, until the client has its reply.
    fn reply(&mut self, tag: Tag) -> BlockReply {
        let attempt = |_| {
            if let CommandReply::Wanted(chunks) = self.ask(&RestoreStep::Wanted) {
                chunks
                    .into_iter()
                    .for_each(|chunk| drop(self.ask(&supply(chunk, true))));
            }
            self.cluster.take_reply(CLIENT, self.device, tag)
        };
        (0..5000).find_map(attempt).expect("the client has a reply").unwrap()
    }

    fn check(&mut self, blocks: Range<u64>) {
        let read: BlockOp = read_blocks(blocks.start, blocks.end - blocks.start);
        let tag: Tag = self.cluster.submit(CLIENT, self.device, read);
        let expected: Bytes = content(blocks.clone().map(|block| self.expected[block as usize]));
        assert!(
            read_bytes(Ok(self.reply(tag))) == expected,
            "seed {}: blocks {blocks:?}",
            self.seed
        );
    }

    fn somewhere(&mut self) -> Range<u64> {
        let first: u64 = self.rng.below(BLOCKS);
        first..BLOCKS.min(first + 1 + self.rng.below(20))
    }

    /// The client changes blocks while a worker, whom nobody waits for, gives them to everybody who believes to lead.
    fn race(&mut self) {
        let (blocks, value): (Range<u64>, u64) = (self.somewhere(), self.rng.below(3) * self.cluster.now);
        let (offset, data): (u64, Bytes) = (blocks.start * BLOCK_BYTES, content(blocks.clone().map(|_| value)));
        self.expected[blocks.start as usize..blocks.end as usize].fill(value);
        let op: BlockOp = if value == 0 {
            ops::trim(offset, data.len() as u64)
        } else {
            BlockOp::Write { offset, data }
        };
        let tag: Tag = self.cluster.submit(CLIENT, self.device, op);
        self.cluster.run(Duration::from_micros(self.rng.below(1500)));
        for node in self.cluster.claimants(VOLUME) {
            self.cluster.start_command(
                node,
                Command::Restore(VOLUME, supply(blocks.start / CHUNK_BLOCKS, self.rng.chance(50))),
            );
        }
        if self.rng.chance(20) {
            self.cluster.run(Duration::from_micros(self.rng.below(500)));
            self.cluster.heal_and_recover();
            let node: usize = self.rng.pick(3);
            match self.rng.below(4) {
                0 => self.cluster.isolate(node),
                1 => self.cluster.break_link(CLIENT, node),
                2 => self.cluster.crash(node),
                _ => drop(self.cluster.start_command(node, Command::Checkpoint)),
            }
        }
        assert_eq!(self.reply(tag), BlockReply::Done);
    }
}

#[test]
fn what_is_fetched_never_replaces_what_was_written_or_trimmed() {
    for seed in 1..=std::env::var("CAIRN_RESTORE_SEEDS").map_or(12, |seeds| seeds.parse().unwrap()) {
        let mut world = World::new(seed);
        for chunk in 0..CHUNKS {
            world.race();
            let blocks: Range<u64> = world.somewhere();
            world.check(blocks);
            world.ask(&supply(chunk, false));
            if chunk % 8 == 7 {
                world.ask(&complete((chunk + 1) * CHUNK_BLOCKS, 0));
            }
        }
        (0..10).for_each(|_| world.race());
        world.cluster.heal_and_recover();
        for node in world.cluster.quiesce(&world.spec) {
            assert_eq!(world.cluster.status(node, VOLUME).base, None, "seed {seed}");
        }
        (0..BLOCKS)
            .step_by(256)
            .for_each(|first| world.check(first..first + 256));
    }
}

#[test]
fn what_is_missing_is_never_taken_for_zeros() {
    let mut world = World::new(1);
    let status = ops::status(0, BLOCKS * BLOCK_BYTES, 9);
    let told = world.cluster.call(CLIENT, world.device, status);
    assert!(
        matches!(&told, Ok(BlockReply::Status(extents)) if extents.len() == 1 && extents[0].allocation == Allocation::Data),
        "{told:?}"
    );

    let tag: Tag = world.cluster.submit(CLIENT, world.device, read_blocks(70, 1));
    world.cluster.run(Duration::from_secs(100));
    assert_eq!(world.cluster.take_reply(CLIENT, world.device, tag), None);
    assert_eq!(world.ask(&RestoreStep::Wanted), CommandReply::Wanted(vec![1]));
    world.ask(&RestoreStep::Lost(1));
    world.cluster.run(Duration::from_secs(6));
    assert!(matches!(
        world.cluster.take_reply(CLIENT, world.device, tag),
        Some(Err(BlockError::Io(_)))
    ));
    world.check(60..80);

    // A part of a block is merged with what the backup has there.
    let half = ops::write(240 * BLOCK_BYTES, content([backed_up(240)].into_iter()).slice(..2048));
    let tag: Tag = world.cluster.submit(CLIENT, world.device, half);
    world.reply(tag);
    world.check(240..241);

    world.cluster.submit(CLIENT, world.device, read_blocks(700, 1));
    world.cluster.close(CLIENT, world.device);
    for wanted in [vec![10], vec![]] {
        world.cluster.run(Duration::from_secs(2));
        assert_eq!(
            world.ask(&RestoreStep::Wanted),
            CommandReply::Wanted(wanted),
            "nobody asks again for a client that is gone"
        );
    }
}

#[test]
fn what_the_backup_lacks_fails_on_every_replica_unless_a_client_has_written_it() {
    let mut world: World = World::new(1);
    world
        .cluster
        .write(CLIENT, world.device, 9 * BLOCK_BYTES, content([7].into_iter()));
    world.expected[9] = 7;
    let mark = |standby: Option<Holder>| RestoreStep::MarkLost { blocks: 8..11, standby };
    world.ask(&mark(None));
    world.ask(&supply(0, true));
    world.ask(&complete(BLOCKS, 0));
    let stranger: RestoreStep = mark(Some(ClientId::standby(1).into()));
    world.try_step(stranger).unwrap_err();
    [0..8, 9..10, 11..64].into_iter().for_each(|blocks| world.check(blocks));
    for block in [8, 10] {
        let reply = world.cluster.call(CLIENT, world.device, read_blocks(block, 1));
        assert!(matches!(reply, Err(BlockError::Io(_))), "{reply:?}");
    }
    for node in world.cluster.quiesce(&world.spec) {
        assert_eq!(world.cluster.status(node, VOLUME).lost.blocks(), 2);
    }
}

#[test]
fn progress_of_another_generation_makes_no_zeros() {
    let mut world: World = World::new(1);
    world.ask(&supply(0, false));
    world.try_step(complete(BLOCKS, 1)).unwrap_err();
    world.check(60..80);
}

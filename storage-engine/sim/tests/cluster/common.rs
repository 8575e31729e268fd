//! The fixtures that many tests begin with: a cluster with one volume, and a device or a workload on it.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::BlockOp;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::{
    Base, CHUNK_BLOCKS, Command, CommandReply, DeviceId, GroupSpec, RestoreStep, ScrubStatus, Supplied,
};
use cairn_sim::cluster::{Cluster, Setup, ops};
use cairn_sim::workload::Workload;

pub const VOLUME: GroupId = GroupId(2);

/// A cluster in which [`VOLUME`] has its replicas on the first nodes, and a leader.
pub fn with_volume(setup: Setup, blocks: u64, replicas: usize) -> (Cluster, GroupSpec) {
    let mut cluster = Cluster::new(setup);
    let spec = cluster.create_group(VOLUME, blocks, replicas);
    (cluster, spec)
}

/// As [`with_volume`], with a device open on node 0.
pub fn with_device(setup: Setup, blocks: u64, replicas: usize) -> (Cluster, GroupSpec, DeviceId) {
    let (mut cluster, spec) = with_volume(setup, blocks, replicas);
    let device = cluster.open(0, &spec);
    (cluster, spec, device)
}

/// As [`with_volume`], with a workload from the cluster's seed that has no client yet.
pub fn with_load(setup: Setup, blocks: u64, replicas: usize) -> (Cluster, Workload) {
    let (cluster, spec) = with_volume(setup, blocks, replicas);
    let load = Workload::new(spec, cluster.setup.seed);
    (cluster, load)
}

/// As [`with_load`], after a client on `node` has worked for `nanos`.
pub fn under_load(setup: Setup, blocks: u64, replicas: usize, node: usize, nanos: u64) -> (Cluster, Workload) {
    let (mut cluster, mut load) = with_load(setup, blocks, replicas);
    load.open(&mut cluster, node);
    load.run(&mut cluster, nanos);
    (cluster, load)
}

/// The leader of [`VOLUME`], and a follower that is not on node 0, where the client is.
pub fn leader_and_follower(cluster: &Cluster) -> (usize, usize) {
    let leader = cluster.leader(VOLUME).unwrap();
    (leader, (1..3).find(|node| *node != leader).unwrap())
}

/// Fills a node's disk with another volume, until at most so many blocks of its capacity are left.
pub fn leave_room(cluster: &mut Cluster, ballast: GroupId, node: usize, blocks: u64) {
    let spec = cluster.create_group_on(ballast, 1 << 16, &[node]);
    let (space, device) = (cluster.space_of(node), cluster.open(node, &spec));
    let data = Bytes::from(vec![0xBA; 64 << 10]);
    for step in 0..(space.capacity_blocks - space.used_blocks() - blocks).div_ceil(16) {
        if cluster
            .call(node, device, ops::write(step << 16, data.clone()))
            .is_err()
        {
            break;
        }
    }
}

/// A write that fills so many blocks with one byte.
pub fn write_blocks(first: u64, blocks: u64, byte: u8) -> BlockOp {
    ops::write(first * BLOCK_BYTES, vec![byte; (blocks * BLOCK_BYTES) as usize])
}

/// A write that fills one block with one byte.
pub fn write_block(block: u64, byte: u8) -> BlockOp {
    write_blocks(block, 1, byte)
}

pub const fn read_blocks(first: u64, blocks: u64) -> BlockOp {
    ops::read(first * BLOCK_BYTES, (blocks * BLOCK_BYTES) as u32)
}

/// A snapshot of a volume that has not grown, as the base of a clone.
pub const fn base_of(source: &GroupSpec, snapshot: SnapshotId) -> Base {
    Base {
        group: source.group,
        snapshot,
        blocks: source.size_blocks,
    }
}

/// Supplies a chunk of equal bytes to the restore of [`VOLUME`].
pub fn supply_chunk(chunk: u64, byte: u8) -> Command {
    let blocks = chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS;
    let data = vec![byte; (CHUNK_BLOCKS * BLOCK_BYTES) as usize].into();
    Command::Restore(VOLUME, RestoreStep::Supply(vec![Supplied { blocks, data }]))
}

pub fn scrub_status(cluster: &mut Cluster, node: usize) -> ScrubStatus {
    match cluster.command(node, Command::ScrubStatus) {
        Ok(CommandReply::Scrub(status)) => status,
        other => panic!("{other:?}"),
    }
}

/// Writes a checkpoint on node 0, and lets a second pass.
pub fn checkpoint(cluster: &mut Cluster) {
    cluster.execute(0, Command::Checkpoint);
    cluster.run(Duration::from_secs(1));
}

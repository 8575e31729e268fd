//! Checks that a power failure tears a write of several entries only at multiples of 1 MiB, so that no aligned page is torn.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::BlockReply;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::{DeviceId, GroupSpec};
use cairn_history::rng::Rng;

use crate::cluster::{Cluster, Setup, ops};
use crate::mutant::Mutant;

const BLOCKS: u32 = 600;

pub(super) fn check(seed: u64, mutant: Mutant) {
    let mut cluster: Cluster = Cluster::new(Setup::new(seed).with_mutant(mutant));
    let mut rng: Rng = Rng::new(seed);
    let (spec, first): (GroupSpec, u64) = (cluster.spec(GroupId(2), 1024, 3), rng.below(256));
    let (offset, length): (u64, u32) = (first * BLOCK_BYTES, BLOCKS * BLOCK_SIZE);
    cluster.create(&spec);
    let device: DeviceId = cluster.open(0, &spec);
    assert_eq!(
        cluster.call(0, device, ops::trim(offset, BLOCK_BYTES)),
        Ok(BlockReply::Done),
        "[error] a trim"
    );
    cluster.submit(0, device, ops::write(offset, vec![1; length as usize]));
    cluster.run(Duration::from_micros(
        rng.below(2 * cluster.setup.write_latency.1 / 1000),
    ));
    cluster.restart_together(0..3);
    let device: DeviceId = cluster.open(0, &spec);
    let left: Bytes = cluster.read(0, device, offset, length);
    let blocks = || left.chunks(BLOCK_SIZE as usize);
    for (block, (before, this)) in (first + 1..).zip(blocks().zip(blocks().skip(1))) {
        assert!(
            before == this || block.is_multiple_of(256),
            "[history] a crash has cut a write at block {block}"
        );
    }
}

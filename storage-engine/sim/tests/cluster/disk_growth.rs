//! Disks grow while they serve, and power fails at any step of that.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp};
use cairn_api::ids::GroupId;
use cairn_core::event::{Command, DeviceId, GroupSpec, ScrubRequest};
use cairn_sim::cluster::{Cluster, Setup, ops};

const SMALL_BYTES: u64 = 50 << 20;
const LENGTH: u32 = 256 << 10;
/// They take more than a small disk has.
const WRITES: u64 = 250;

struct Scene {
    cluster: Cluster,
    spec: GroupSpec,
    device: DeviceId,
    /// How many writes were acknowledged.
    written: u64,
}

impl Scene {
    /// A volume with one replica, so that no peer can make up for what a growth loses.
    fn new(seed: u64) -> Self {
        let mut cluster: Cluster = Cluster::new(Setup::new(seed).with_nodes(1).with_small_disks(SMALL_BYTES >> 20));
        cluster.crash(0);
        cluster.write_superblocks(0);
        cluster.recover(0);
        let spec = cluster.create_group(GroupId(2), 64 << 8, 1);
        let device: DeviceId = cluster.open(0, &spec);
        Self {
            cluster,
            spec,
            device,
            written: 0,
        }
    }

    fn write_up_to(&mut self, end: u64) -> Result<(), BlockError> {
        while self.written < end {
            let (offset, data): (u64, Bytes) = (self.written * u64::from(LENGTH), content(self.written));
            self.cluster.call(0, self.device, BlockOp::Write { offset, data })?;
            self.written += 1;
        }
        Ok(())
    }

    fn grow(&mut self, size_bytes: u64) {
        self.cluster.nodes[0].disk.grow(size_bytes);
        self.cluster.execute(0, Command::Grow(size_bytes));
    }

    fn crash_and_check(&mut self) {
        self.cluster.restart(0);
        self.cluster.run(Duration::from_secs(2));
        self.device = self.cluster.open(0, &self.spec);
        for write in 0..self.written {
            let found: Bytes = self.cluster.read(0, self.device, write * u64::from(LENGTH), LENGTH);
            assert!(found == content(write), "write {write}");
        }
    }
}

fn content(write: u64) -> Bytes {
    vec![(write + 1) as u8; LENGTH as usize].into()
}

#[test]
fn a_full_disk_takes_writes_once_it_has_grown() {
    for (seed, size_bytes) in [(1, 128 << 20), (2, 2 << 30)] {
        let mut scene: Scene = Scene::new(seed);
        assert_eq!(scene.write_up_to(WRITES), Err(BlockError::NoSpace));
        scene.grow(size_bytes);
        assert_eq!(scene.write_up_to(WRITES), Ok(()), "seed {seed}");
        // It would overwrite data if it still took the old place of the second superblock for its own.
        scene.cluster.demand(0, Command::Scrub(ScrubRequest::BeforeStop));
        scene.cluster.run(Duration::from_secs(2));
        scene.crash_and_check();
    }
}

#[test]
fn power_fails_at_every_step_of_a_growth_under_writes() {
    const LARGE_BYTES: u64 = 128 << 20;
    let mut segments: Vec<u32> = Vec::new();
    for steps in 0..24 {
        let mut scene: Scene = Scene::new(100 + steps);
        scene.write_up_to(40).unwrap();
        scene.cluster.nodes[0].disk.grow(LARGE_BYTES);
        if steps % 2 == 0 {
            scene.cluster.start_command(0, Command::Checkpoint);
        }
        let unanswered: BlockOp = ops::write(40 * u64::from(LENGTH), content(40));
        scene.cluster.submit(0, scene.device, unanswered);
        scene.cluster.start_command(0, Command::Grow(LARGE_BYTES));
        for _ in 0..steps {
            scene.cluster.step();
        }
        scene.crash_and_check();
        segments.push(scene.cluster.space_of(0).segments);
        scene.grow(LARGE_BYTES);
        assert_eq!(scene.write_up_to(WRITES), Ok(()), "after {steps} steps");
        scene.crash_and_check();
    }
    assert!(
        segments.first() < segments.last(),
        "the failures do not span the growth: {segments:?}"
    );
}

#[test]
fn a_size_that_the_device_lacks_is_refused_and_changes_nothing() {
    let mut scene: Scene = Scene::new(3);
    let before: u32 = scene.cluster.space_of(0).segments;
    for size_bytes in [SMALL_BYTES * 2, SMALL_BYTES / 2] {
        assert!(scene.cluster.command(0, Command::Grow(size_bytes)).is_err());
    }
    assert_eq!(scene.cluster.space_of(0).segments, before);
    scene.grow(SMALL_BYTES * 3);
    assert_eq!(scene.write_up_to(WRITES), Ok(()));
    scene.cluster.perform(0, scene.device, BlockOp::Flush);
}

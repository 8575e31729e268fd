//! Trials in which a replica catches up after a restart, or is rebuilt.

use cairn_api::block::BlockOp;

use super::{Draw, Figure, Hardware, KIB, MIB, Pattern, World};
use crate::cluster::{SECOND, Setup, ops};

/// Adds 1 to 16 volumes of so many bytes together. Returns their count and the size of each.
fn volumes(draw: &mut Draw, world: &mut World, bytes: u64) -> (usize, u64) {
    let count: usize = draw.choose(&[1, 1, 2, 4, 16]);
    (0..count).for_each(|_| _ = world.add_volume(bytes / count as u64, 0));
    (count, bytes / count as u64)
}

/// What the leader has done for a node until it was up to date.
struct Cost {
    sent_bytes: u64,
    read_bytes: u64,
    reads: u64,
    /// From the first MiB on.
    nanos: u64,
}

fn cost_of(world: &mut World, node: usize, begin: impl FnOnce(&mut World)) -> Cost {
    let counts = |world: &World| {
        [
            world.cluster.bytes_sent(0, node),
            world.cluster.nodes[0].disk.bytes_read,
            world.cluster.nodes[0].disk.reads,
        ]
    };
    let before: [u64; 3] = counts(world);
    begin(world);
    world.run_until("the catch-up begins", |world| {
        counts(world)[0] > before[0] + MIB || world.stop_healthy_volumes()
    });
    let nanos: u64 = world.run_until("the replica catches up", World::stop_healthy_volumes);
    let after: [u64; 3] = counts(world);
    Cost {
        sent_bytes: after[0] - before[0],
        read_bytes: after[1] - before[1],
        reads: after[2] - before[2],
        nanos,
    }
}

/// Node 2 is offline while these writes are made, and returns.
fn miss(draw: &mut Draw, bytes_min: u64, is_loaded: bool) -> (World, u64, Cost) {
    let mut world: World = draw.world(Hardware::Lan);
    let (count, each): (usize, u64) = volumes(draw, &mut world, 128 * MIB);
    let pattern: Pattern = draw.writes(bytes_min, MIB);
    world.cluster.kill(2);
    world.pass(0..count, pattern, if is_loaded { each } else { each / 2 });
    let missed: u64 = world.done_bytes;
    let cost: Cost = cost_of(&mut world, 2, |world| {
        world.cluster.recover(2);
        world.start(0..count, pattern, if is_loaded { u64::MAX } else { 0 });
    });
    (world, missed, cost)
}

pub(super) fn restart(draw: &mut Draw) -> (World, Vec<Figure>) {
    let (world, missed, cost): (World, u64, Cost) = miss(draw, 512, false);
    let figures: Vec<Figure> = vec![
        Figure::ratio("sent_per_missed", cost.sent_bytes, missed, 1.2),
        Figure::ratio("read_per_missed", cost.read_bytes, missed, 2.0),
        // Nobody is up to date without the data.
        Figure::shortfall(
            "missing_when_healthy_percent",
            world.cluster.nodes[2].disk.bytes_written,
            missed,
            0.0,
        ),
    ];
    (world, figures)
}

pub(super) fn restart_under_load(draw: &mut Draw) -> (World, Vec<Figure>) {
    let (world, missed, cost): (World, u64, Cost) = miss(draw, 16 * KIB, true);
    let figures: Vec<Figure> = vec![
        Figure::ratio("sent_per_missed", cost.sent_bytes, world.done_bytes, 1.2),
        // Each volume has an allowance and a window beside what it missed, which is much for sixteen small ones.
        Figure::ratio("loaded_sent_per_missed", cost.sent_bytes, missed, 4.0),
    ];
    (world, figures)
}

pub(super) fn idle_rebuild(draw: &mut Draw) -> (World, Vec<Figure>) {
    let hardware: Hardware = draw.choose(&[Hardware::Cloud, Hardware::Cloud, Hardware::Lan]);
    let mut world: World = draw.world(hardware);
    let (count, each): (usize, u64) = volumes(draw, &mut world, 192 * MIB);
    let pattern: Pattern = draw.writes(4 * KIB, MIB);
    (0..count).for_each(|number| world.pass(number..number + 1, pattern, each));
    world.run(2 * SECOND);
    let cost: Cost = cost_of(&mut world, 3, World::add_learners);
    let cap: u64 = hardware.card_bytes_per_s().min(hardware.disk_caps().bytes_per_s);
    let figures: Vec<Figure> = vec![
        Figure::shortfall("rebuild_unused_percent", 192 * MIB * SECOND / cost.nanos, cap, 20.0),
        Figure::ratio("idle_sent_per_data", cost.sent_bytes, 192 * MIB, 1.05),
        Figure::ratio("reads_per_mib", cost.reads, 192, 16.0),
    ];
    (world, figures)
}

pub(super) fn rebuild_under_load(draw: &mut Draw) -> (World, Vec<Figure>) {
    let hardware: Hardware = draw.choose(&[Hardware::Cloud, Hardware::Cloud, Hardware::Lan]);
    let mut world: World = draw.world(hardware);
    let (count, each): (usize, u64) = volumes(draw, &mut world, 256 * MIB);
    world.pass(0..count, Pattern::writes(MIB, 4), each);
    let pattern: Pattern = Pattern {
        is_random: draw.rng.chance(50),
        ..draw.writes(16 * KIB, MIB)
    };
    world.start(0..count, pattern, u64::MAX);
    world.run(SECOND / 2);
    let cost: Cost = cost_of(&mut world, 3, World::add_learners);
    // A volume that is healthy early still writes its queue, which can be as long as the volume.
    let sent_bytes: u64 = cost.sent_bytes - world.trailing_bytes;
    (
        world,
        vec![Figure::ratio("rebuild_sent_per_data", sent_bytes, 256 * MIB, 2.5)],
    )
}

pub(super) fn few_changes(draw: &mut Draw) -> (World, Vec<Figure>) {
    let mut setup: Setup = draw.setup();
    (setup.limits.log_kept_max, setup.limits.log_lacked_bytes_max) = (16, 0);
    let mut world: World = World::new(Hardware::Lan, setup);
    world.add_volume(32 * MIB, 0);
    let filling: Pattern = Pattern {
        is_random: draw.rng.chance(30),
        ..Pattern::writes(4 * KIB, 8)
    };
    world.pass(0..1, filling, 32 * MIB);
    world.compare_replicas();
    world.cluster.kill(2);
    let trim: BlockOp = ops::trim(draw.rng.between(512, 8000) * 4 * KIB, 12 * KIB);
    world.cluster.perform(0, world.volumes[0].device, trim);
    world.pass(0..1, Pattern::writes(4 * KIB, 8), 512 * KIB);
    let cost: Cost = cost_of(&mut world, 2, |world| world.cluster.start(2));
    (
        world,
        vec![Figure::ratio("sent_per_changed", cost.sent_bytes, 512 * KIB, 1.05)],
    )
}

/// Little data, and windows to match, so that every seed can afford it.
pub(super) fn burst_and_restart(draw: &mut Draw) -> (World, Vec<Figure>) {
    let mut setup: Setup = draw.setup();
    setup.limits.link_bytes_max /= draw.choose(&[1, 8, 16]);
    let mut world: World = World::new(
        draw.choose(&[Hardware::Lan, Hardware::Cloud, Hardware::HardDisk]),
        setup,
    );
    let pattern: Pattern = draw.writes(512, 64 * KIB);
    let count: u64 = draw.choose(&[1, 2, 4]).min(4 * MIB / pattern.bytes);
    let each: u64 = (4 * MIB).min(256 * pattern.stored_bytes()) / count;
    (0..count).for_each(|_| _ = world.add_volume(8 * MIB, 0));
    world.pass(0..world.volumes.len(), pattern, each);
    let mut figures: Vec<Figure> = super::steady::waste(&mut world);
    let before: u64 = world.done_bytes;
    world.cluster.kill(2);
    world.pass(0..world.volumes.len(), pattern, each);
    let missed: u64 = world.done_bytes - before;
    let cost: Cost = cost_of(&mut world, 2, |world| world.cluster.start(2));
    figures.extend([
        Figure::ratio("sent_per_missed", cost.sent_bytes, missed, 1.2),
        Figure::ratio("read_per_missed", cost.read_bytes, missed, 2.0),
    ]);
    (world, figures)
}

//! Trials without a fault: clients saturate a link or a disk, beside a database.

use super::{Draw, Figure, Hardware, KIB, MIB, Pattern, World};
use crate::cluster::{MILLISECOND, SECOND, Setup, commands};

/// Adds 1 to 16 volumes on a node, and draws writes that saturate the hardware unless they are very small.
fn bulk_volumes(draw: &mut Draw, world: &mut World, node: usize, bytes_min: u64) -> (usize, Pattern) {
    let count: usize = draw.choose(&[1, 2, 3, 6, 16]);
    (0..count).for_each(|_| _ = world.add_volume(16 * MIB, node));
    (count, draw.writes(bytes_min, 16 * MIB / count as u64))
}

fn median(world: &mut World, number: usize) -> u64 {
    let latencies: Vec<u64> = world.take_latencies(number);
    latencies.get(latencies.len() / 2).copied().unwrap_or(u64::MAX)
}

/// Runs the first volumes beside a database. Returns all clients' bytes a second, and what the database's median has gained.
fn saturate(world: &mut World, count: usize, pattern: Pattern, database_node: usize) -> (u64, u64) {
    let database: usize = world.add_volume(16 * MIB, database_node);
    world.start(database..database + 1, Pattern::DATABASE, u64::MAX);
    world.run(SECOND / 4);
    let alone: u64 = median(world, database);
    let (since, before): (u64, u64) = (world.cluster.now, world.done_bytes);
    world.start(0..count, pattern, u64::MAX);
    world.run(2 * SECOND);
    let added: u64 = median(world, database).saturating_sub(alone);
    world.stop_clients();
    (
        (world.done_bytes - before) * SECOND / (world.cluster.now - since),
        added,
    )
}

/// What the leader has sent to its followers.
pub(super) fn waste(world: &mut World) -> Vec<Figure> {
    world.compare_replicas();
    let sent: u64 = world.cluster.bytes_sent(0, 1) + world.cluster.bytes_sent(0, 2);
    vec![Figure::ratio("sent_per_written", sent, world.done_bytes, 2.15)]
}

pub(super) fn writers_on_lan(draw: &mut Draw) -> (World, Vec<Figure>) {
    let mut setup: Setup = draw.setup();
    // As if followers had other leaders too.
    setup.limits.receive_bytes_max /= draw.choose(&[1, 4]);
    let mut world: World = World::new(Hardware::Lan, setup);
    let (count, pattern): (usize, Pattern) = bulk_volumes(draw, &mut world, 0, 512);
    let read_before: u64 = world.cluster.nodes[0].disk.bytes_read;
    let (rate, added): (u64, u64) = saturate(&mut world, count, pattern, 0);
    let read: u64 = world.cluster.nodes[0].disk.bytes_read - read_before;
    let mut figures: Vec<Figure> = waste(&mut world);
    figures.extend([
        Figure::shortfall("link_unused_percent", rate, Hardware::Lan.card_bytes_per_s() / 2, 10.0),
        Figure::ratio("neighbour_added_ms", added, MILLISECOND, 25.0),
        // A write of less than a block reads that block.
        Figure::ratio(
            "read_per_written",
            read,
            world.done_bytes,
            if pattern.bytes < 4 * KIB { 1.05 } else { 0.05 },
        ),
    ]);
    (world, figures)
}

pub(super) fn behind_a_gateway(draw: &mut Draw) -> (World, Vec<Figure>) {
    let mut world: World = draw.world(Hardware::Lan);
    let (count, pattern): (usize, Pattern) = bulk_volumes(draw, &mut world, 3, 16 * KIB);
    let is_read: bool = draw.rng.chance(30);
    if is_read {
        world.pass(0..count, Pattern::writes(MIB, 4), 16 * MIB);
    }
    let (rate, added): (u64, u64) = saturate(&mut world, count, Pattern { is_read, ..pattern }, 3);
    let sent: u64 = world.cluster.bytes_sent(3, 0) + world.cluster.bytes_sent(0, 3);
    let cap: u64 = Hardware::Lan.card_bytes_per_s() / if is_read { 1 } else { 2 };
    let mut figures: Vec<Figure> = waste(&mut world);
    figures.extend([
        Figure::ratio("forwarded_per_byte", sent, world.done_bytes, 1.05),
        Figure::shortfall("link_unused_percent", rate, cap, 10.0),
        // Two links, each with its allowance.
        Figure::ratio("remote_neighbour_added_ms", added, MILLISECOND, 50.0),
    ]);
    (world, figures)
}

pub(super) fn writers_on_slow_disks(draw: &mut Draw) -> (World, Vec<Figure>) {
    // The simulated hard disk flushes after each frame, so even the longest frames leave a quarter of it unused.
    let (hardware, unused_max): (Hardware, f64) = draw.choose(&[(Hardware::Cloud, 10.0), (Hardware::HardDisk, 40.0)]);
    let mut world: World = draw.world(hardware);
    let (count, pattern): (usize, Pattern) = bulk_volumes(draw, &mut world, 0, 64 * KIB);
    // Frames are long only while no database waits behind them.
    world.start(0..count, pattern, u64::MAX);
    world.run(SECOND / 2);
    let rate: u64 = world.run(SECOND);
    world.stop_clients();
    let added: u64 = saturate(&mut world, count, pattern, 0).1;
    let mut figures: Vec<Figure> = waste(&mut world);
    figures.extend([
        Figure::shortfall(
            "disk_unused_percent",
            rate,
            hardware.disk_caps().bytes_per_s,
            unused_max,
        ),
        // Three frames, however many write.
        Figure::ratio("disk_neighbour_added_ms", added, MILLISECOND, 45.0),
    ]);
    (world, figures)
}

pub(super) fn scan_and_scrub(draw: &mut Draw) -> (World, Vec<Figure>) {
    let mut world: World = draw.world(Hardware::HardDisk);
    let [table, database]: [usize; 2] = [(); 2].map(|()| world.add_volume(64 * MIB, 0));
    world.pass(table..database, Pattern::database(256), 64 * MIB);
    world.start(database..database + 1, Pattern::DATABASE, u64::MAX);
    let alone: u64 = world.run(2 * SECOND);
    for node in 0..3 {
        world.cluster.start_command(node, commands::scrub(Some(8 * MIB)));
    }
    let scrubbing: u64 = (0..10).map(|_| world.run(3 * SECOND)).min().unwrap();
    world.start(table..database, draw.writes(64 * KIB, 4 * MIB).reading(), u64::MAX);
    world.run(8 * SECOND);
    let longest: u64 = world.take_latencies(database).pop().unwrap();
    (
        world,
        vec![
            Figure::shortfall("scrub_cost_percent", scrubbing, alone, 20.0),
            Figure::ratio("longest_write_ms", longest, MILLISECOND, 250.0),
        ],
    )
}

//! Trials of volumes with two replicas and a witness: what the witness costs without a fault, and how long a fault stalls writes.

use super::{Draw, Figure, Hardware, KIB, MIB, Pattern, World};
use crate::cluster::{MILLISECOND, SECOND};

fn world_on(draw: &mut Draw, hardware: Hardware) -> World {
    let mut world: World = draw.world(hardware);
    world.has_witness = true;
    world
}

/// The bytes that clients have written, that the leader has sent, and that the witness has written.
fn totals(world: &World) -> [u64; 3] {
    let sent: u64 = world.cluster.bytes_sent(0, 1) + world.cluster.bytes_sent(0, 2);
    [world.done_bytes, sent, world.cluster.nodes[2].disk.bytes_written]
}

/// Runs the clients that are started. Returns their bytes a second, and by how much the totals rose.
fn measure(world: &mut World) -> (u64, [u64; 3]) {
    let before: [u64; 3] = totals(world);
    let rate: u64 = world.run(2 * SECOND);
    let after: [u64; 3] = totals(world);
    (rate, [0, 1, 2].map(|place| after[place] - before[place]))
}

fn saturated(world: &mut World) -> Vec<Figure> {
    let (rate, [written, sent, stored]): (u64, [u64; 3]) = measure(world);
    vec![
        Figure::ratio("sent_per_written", sent, written, 1.10),
        Figure::ratio("witness_written_percent", stored * 100, written, 3.0),
        Figure::shortfall("link_unused_percent", rate, Hardware::Lan.card_bytes_per_s(), 10.0),
    ]
}

fn start_long_writes(draw: &mut Draw) -> World {
    let mut world: World = world_on(draw, Hardware::Lan);
    let count: usize = draw.choose(&[1, 2, 6]);
    (0..count).for_each(|_| _ = world.add_volume(16 * MIB, 0));
    world.start(0..count, Pattern::writes(MIB, draw.choose(&[4, 16])), u64::MAX);
    world
}

pub(super) fn long_writes(draw: &mut Draw) -> (World, Vec<Figure>) {
    let mut world: World = start_long_writes(draw);
    world.run(SECOND);
    let figures: Vec<Figure> = saturated(&mut world);
    (world, figures)
}

pub(super) fn small_writes(draw: &mut Draw) -> (World, Vec<Figure>) {
    let hardware: Hardware = draw.choose(&[Hardware::Lan, Hardware::Cloud, Hardware::HardDisk]);
    let mut world: World = world_on(draw, hardware);
    world.add_volume(16 * MIB, 0);
    let pattern: Pattern = Pattern::writes(4 * KIB, draw.choose(&[1, 4, 32])).at_random();
    world.start(0..1, pattern, u64::MAX);
    world.run(SECOND / 2);
    let (_, [written, _, stored]): (u64, [u64; 3]) = measure(&mut world);
    (
        world,
        vec![Figure::ratio("witness_written_percent", stored * 100, written, 20.0)],
    )
}

fn longest_write(world: &mut World, max_ms: f64) -> Figure {
    let longest: u64 = world.take_latencies(0).pop().unwrap();
    Figure::ratio("longest_write_ms", longest, MILLISECOND, max_ms)
}

pub(super) fn follower_stops(draw: &mut Draw) -> (World, Vec<Figure>) {
    let mut world: World = world_on(draw, Hardware::Lan);
    world.add_volume(16 * MIB, 0);
    let depth: u64 = draw.choose(&[1, 8]);
    world.start(0..1, Pattern::database(depth), u64::MAX);
    world.run(draw.rng.between(500, 1000) * MILLISECOND);
    match draw.rng.below(3) {
        0 => world.cluster.pause(1, 2 * SECOND),
        1 => world.cluster.hang_disk(1, 2 * SECOND, true),
        _ => world.cluster.nodes[1].write_latency = Some((200 * MILLISECOND, 400 * MILLISECOND)),
    }
    world.run(2 * SECOND);
    world.cluster.heal_disk(1);
    world.run(SECOND);
    let figure: Figure = longest_write(&mut world, 100.0);
    (world, vec![figure])
}

/// The witness must not go on sharing the link.
pub(super) fn follower_returns(draw: &mut Draw) -> (World, Vec<Figure>) {
    let mut world: World = start_long_writes(draw);
    world.run(SECOND / 4);
    world.cluster.kill(1);
    world.run(SECOND / 4);
    world.cluster.start(1);
    world.run_until("the follower catches up", |world| {
        let mut statuses = Vec::from_iter((0..world.volumes.len()).map(|number| world.status(number))).into_iter();
        statuses.all(|status| status.behind.is_empty() && status.silent.is_empty())
    });
    world.run(SECOND);
    let figures: Vec<Figure> = saturated(&mut world);
    (world, figures)
}

pub(super) fn leader_is_killed(draw: &mut Draw) -> (World, Vec<Figure>) {
    let mut world: World = world_on(draw, Hardware::Lan);
    world.add_volume(16 * MIB, 3);
    world.start(0..1, Pattern::DATABASE, u64::MAX);
    world.run(draw.rng.between(1200, 1500) * MILLISECOND);
    world.cluster.kill(0);
    world.cluster.nodes[0].elections_won = 0;
    world.run(3 * SECOND);
    let figure: Figure = longest_write(&mut world, 1500.0);
    (world, vec![figure])
}

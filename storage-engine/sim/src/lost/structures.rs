//! The round that corrupts what a start reads. After a scrub that reports no loss, the disk must start with all its replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::Command;
use cairn_format::anchor::ANCHOR_OFFSETS;

use super::model::block_of;
use super::world::World;

/// The blocks of a disk that were written and are no payload, live or dead.
fn structures_of(world: &World, node: usize) -> Vec<u64> {
    let node = &world.cluster.nodes[node];
    let is_structure = |offset: &u64| {
        node.disk.read(*offset, BLOCK_SIZE).is_ok_and(|bytes| {
            let stamp: u64 = u64::from_le_bytes(bytes[..8].try_into().unwrap());
            !bytes.starts_with(b"CAIRNLST") && bytes[64..] != block_of(stamp)[64..]
        })
    };
    let geometry = node.config.geometry;
    let offsets = (geometry.segments_start..geometry.end()).step_by(BLOCK_SIZE as usize);
    offsets.filter(is_structure).collect()
}

pub(super) fn corrupt_and_scrub(world: &mut World) {
    let members: Vec<usize> = world.members();
    let node: usize = members[world.rng.pick(members.len())];
    world.cluster.execute(node, Command::Checkpoint);
    world.cluster.run(Duration::from_millis(500));
    let pages = world
        .cluster
        .last_table(node)
        .into_iter()
        .flat_map(|table| table.leaves);
    let pages: Vec<u64> = pages
        .map(|leaf| leaf.page.block * BLOCK_BYTES + u64::from(leaf.page.at))
        .collect();
    if world.rng.chance(30) {
        // Dirty leaves have forgotten their pages.
        world.write_some();
        world.settle();
    }
    // The page of an evicted leaf is its only copy.
    let is_cached: bool = world.cluster.setup.limits.map_bytes_max == 0;
    let all: Vec<u64> = structures_of(world, node);
    let mut places: BTreeSet<u64> = BTreeSet::new();
    match world.rng.below(4) {
        0 => places.extend(ANCHOR_OFFSETS),
        1 if is_cached => places.extend(pages.iter().map(|page| page + 8).take(1 + world.rng.pick(2))),
        2 if is_cached => places.extend(all),
        _ if is_cached => places.extend((0..20).map(|_| all[world.rng.pick(all.len())])),
        _ => places.extend([ANCHOR_OFFSETS[world.rng.pick(2)]]),
    }
    for place in places {
        match world.rng.chance(70) {
            true => world.cluster.nodes[node].disk.flip(place + 13),
            false => world.cluster.nodes[node].disk.spoil(place),
        }
    }
    let is_any_lost: bool = world.model.versions().intersection(&world.model.lost).count() > 0;
    let unrepairable: u64 = world.scrub(node).damage.unrepairable;
    assert!(
        is_any_lost || unrepairable == 0,
        "[disk] a scrub does not repair the structures of node {node}"
    );
    world.restart_scrubbed(&[node]);
    world.cluster.run(Duration::from_secs(1));
    world.scrub(node);
    let stopped: Option<&str> = world.cluster.nodes[node]
        .core
        .as_ref()
        .and_then(|core| core.lost_replica());
    assert_eq!(stopped, None, "[disk] a replica is lost after a clean scrub");
}

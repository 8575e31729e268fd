//! Tables of version 3: patches, the entries of the directory, and the records of segments.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId};
use cairn_format::checksum::crc32c;
use cairn_format::chunk::{self, ChunkInfo, ChunkKind};
use cairn_format::counts::SegmentUse;
use cairn_format::directory::{Directory, DirectoryChunk, SweepPosition};
use cairn_format::listing::{self, ENTRY_BYTES_MAX, Encoder, Entry, StoredLeaf, Summary};
use cairn_format::page::{LeafKey, PageRun, PageSlots, U48_END};
use cairn_format::patch::{PATCH_SLOTS_MAX, Patch, PatchSlot, Patched};
use cairn_format::segment::HeadKind;
use cairn_format::table::{PagePlace, Table};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;

use super::disk::flipped;
use super::strategies;

const START: SweepPosition = SweepPosition {
    round: 0,
    key: LeafKey::FIRST,
};

fn key() -> impl Strategy<Value = LeafKey> {
    let field = || prop_oneof![4 => 0..3_u64, 1 => any::<u64>()];
    (field(), field(), field()).prop_map(|(group, owner, leaf)| LeafKey {
        group: GroupId(group),
        owner,
        leaf,
    })
}

fn patch() -> impl Strategy<Value = Patch> {
    let content = prop_oneof![
        3 => (0..U48_END, any::<u32>()).prop_map(|(block, crc)| Patched::Data { block, crc }),
        1 => prop::sample::select(&[Patched::Hole, Patched::Zero, Patched::Trimmed]),
    ];
    let slot = (
        prop_oneof![0..8_usize, 0..512_usize],
        0..U48_END,
        content,
        any::<bool>(),
    );
    vec(slot, 0..=PATCH_SLOTS_MAX).prop_map(|slots| {
        let mut patch: Patch = Patch::default();
        for (slot, birth, content, displaces) in slots {
            patch.set(PatchSlot::new(slot, birth, content, displaces));
        }
        patch
    })
}

fn entry() -> impl Strategy<Value = Entry> {
    let page = (0..U48_END, 0..4096_u16, any::<u16>(), any::<u32>()).prop_map(|(block, at, bytes, crc)| PagePlace {
        block,
        at,
        bytes,
        crc,
    });
    let summary = (0..U48_END, any::<bool>()).prop_map(|(birth, is_full)| Summary::new(birth, is_full));
    (
        key(),
        option::of((page, summary, patch()).prop_map(|(page, summary, patch)| StoredLeaf { page, summary, patch })),
    )
}

fn table() -> impl Strategy<Value = Table> {
    let position = || (any::<u64>(), key()).prop_map(|(round, key)| SweepPosition { round, key });
    let chunk = (any::<(u64, u64, u32, u32)>(), position()).prop_map(|((generation, block, blocks, crc), until)| {
        DirectoryChunk {
            generation,
            block,
            blocks,
            crc,
            until,
        }
    });
    let head = prop::sample::select(&[HeadKind::Hot, HeadKind::Cold, HeadKind::Index]);
    let used =
        (head, any::<u64>(), any::<u64>()).prop_map(|(head, epoch, sequence)| SegmentUse { head, epoch, sequence });
    let since = btree_map(any::<u64>().prop_map(GroupId), any::<u64>(), 0..4);
    (
        strategies::table(),
        since,
        position(),
        vec(chunk, 0..4),
        vec(option::of(used), 6),
    )
        .prop_map(|(mut table, since, next, chunks, uses)| {
            (table.leaves, table.directory) = (Vec::new(), Some(Directory { since, next, chunks }));
            if let Some(counts) = &mut table.counts {
                counts.uses = uses[..counts.live_blocks.len()].to_vec();
            }
            table
        })
}

fn bodies(entries: &[Entry], body_bytes_max: usize) -> Vec<Bytes> {
    let mut encoder: Encoder = Encoder::new(body_bytes_max);
    entries
        .iter()
        .for_each(|(key, stored)| encoder.push(*key, stored.as_ref()));
    encoder.close();
    std::iter::from_fn(|| Some(encoder.pop()?.0)).collect()
}

/// Each slot of some runs, with its birth.
fn slots<'a>(runs: impl IntoIterator<Item = PageRun<'a>>) -> Vec<(usize, (u64, Patched))> {
    let content = |run: PageRun<'_>, skipped: usize| match run.slots {
        PageSlots::Data { block, crcs } => Patched::Data {
            block: block + skipped as u64,
            crc: crcs[skipped],
        },
        PageSlots::Zero(_) => Patched::Zero,
        PageSlots::Trimmed(_) => Patched::Trimmed,
    };
    let of = |run: PageRun<'a>| {
        run.range()
            .enumerate()
            .map(move |(skipped, slot)| (slot, (run.birth, content(run, skipped))))
    };
    let mut slots: Vec<(usize, (u64, Patched))> = runs.into_iter().flat_map(of).collect();
    slots.sort_by_key(|(slot, _)| *slot);
    slots
}

proptest! {
    #[test]
    fn a_patch_replaces_its_slots_and_no_others(page in strategies::leaf_page(), patch in patch()) {
        let (mut expected, mut displaced): (BTreeMap<usize, (u64, Patched)>, Vec<u64>) = (slots(page.runs()).into_iter().collect(), Vec::new());
        for own in patch.slots() {
            if let (Some((_, Patched::Data { block, .. })), true) = (expected.insert(own.slot(), (own.birth(), own.content())), own.displaces()) {
                displaced.push(block);
            }
        }
        expected.retain(|_, (_, content)| *content != Patched::Hole);
        prop_assert_eq!(slots(patch.runs(&page)), Vec::from_iter(expected));
        prop_assert_eq!(Vec::from_iter(patch.displaced(&page)), displaced);
    }

    #[test]
    fn entries_come_back_from_bodies_that_stand_alone(entries in vec(entry(), 0..40), body_bytes_max in ENTRY_BYTES_MAX..2000) {
        let bodies: Vec<Bytes> = bodies(&entries, body_bytes_max);
        prop_assert!(bodies.iter().all(|body| body.len() <= body_bytes_max));
        prop_assert_eq!(Vec::from_iter(bodies.iter().flat_map(|body| listing::decode(body).unwrap())), entries);
    }

    #[test]
    fn what_decodes_of_changed_entries_can_be_stored(entries in vec(entry(), 1..6), place in any::<usize>(), mask in 1_u8..) {
        if let Ok(decoded) = listing::decode(&flipped(&bodies(&entries, 1 << 20)[0], place, mask)) {
            prop_assert_eq!(listing::decode(&bodies(&decoded, 1 << 20)[0]), Ok(decoded));
        }
    }

    #[test]
    fn a_table_with_a_directory_comes_back_and_no_other_bytes_give_it(table in table(), place in any::<usize>(), mask in 1_u8..) {
        let bytes: Bytes = table.encode();
        prop_assert_eq!(&bytes[..2], [3, 0]);
        prop_assert_eq!(Table::decode_head(&bytes), Ok((table.clone(), bytes.len()..bytes.len())));
        prop_assert!(Table::decode(&bytes.slice(..place % bytes.len())).is_err());
        prop_assert_ne!(Table::decode(&flipped(&bytes, place, mask)), Ok(table));
    }
}

#[test]
fn the_newest_entry_of_the_present_map_counts() {
    let key = |group: u64, leaf: u64| LeafKey {
        group: GroupId(group),
        owner: 0,
        leaf,
    };
    let at = |block: u64| {
        Some(StoredLeaf::from(PagePlace {
            block,
            ..PagePlace::default()
        }))
    };
    let log: [Vec<Entry>; 2] = [
        vec![
            (key(2, 0), at(1)),
            (key(2, 1), at(2)),
            (key(2, 2), at(3)),
            (key(3, 0), at(4)),
            (key(4, 0), at(5)),
        ],
        vec![(key(2, 0), None), (key(2, 1), at(6)), (key(3, 1), at(7))],
    ];
    let bodies: [Bytes; 2] = log.map(|entries| bodies(&entries, 1 << 20).remove(0));
    let chunk = |(body, block): (&Bytes, u64)| DirectoryChunk {
        generation: block + 1,
        block,
        blocks: 1,
        crc: crc32c(body),
        until: START,
    };
    let directory: Directory = Directory {
        since: BTreeMap::from([(GroupId(2), 1), (GroupId(3), 2)]),
        next: START,
        chunks: bodies.iter().zip(0..).map(chunk).collect(),
    };
    let read = |block: u64| {
        let info: ChunkInfo = ChunkInfo {
            disk: DiskId::from_bytes([1; 16]),
            block,
            epoch: 1,
            kind: ChunkKind::Directory,
            generation: block + 1,
            previous_block: 0,
            previous_blocks: 0,
        };
        Some(chunk::encode(&info, &bodies[block as usize]))
    };
    let (leaves, is_intact): (BTreeMap<LeafKey, StoredLeaf>, bool) = directory.leaves(|_| true, |own| read(own.block));
    assert!(is_intact);
    let pages: Vec<(LeafKey, u64)> = leaves.iter().map(|(key, stored)| (*key, stored.page.block)).collect();
    assert_eq!(pages, [(key(2, 1), 6), (key(2, 2), 3), (key(3, 1), 7)]);
    let (leaves, is_intact): (BTreeMap<LeafKey, StoredLeaf>, bool) = directory.leaves(|_| true, |_| read(0));
    assert_eq!(
        (leaves.len(), is_intact),
        (3, false),
        "an intact chunk of another checkpoint"
    );
}

//! Patches and blind writes against the model, while checkpoints run and leaves are evicted.

use proptest::prelude::*;

use super::model::{BLOCKS, Pair, Step, range, step};
use super::paging::checkpointed;
use super::*;

/// The first block of a leaf that the model fills.
const FULL: u64 = 900;

/// Mostly short writes to few places, so that patches fill up and their slots are written again.
fn small_step() -> impl Strategy<Value = Step> {
    let at = prop_oneof![FULL - 4..FULL + 4, 0..BLOCKS - 2];
    prop_oneof![
        30 => (at, 1..3_u64).prop_map(|(at, blocks)| Step::Write { at, blocks, scatter: false }),
        15 => Just(Step::Away),
        6 => (0..5_u64).prop_map(|moves| Step::Mark { moves }),
        3 => Just(Step::Pages),
        2 => step(),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn a_patched_map_equals_the_model_and_frees_each_block_once(
        steps in prop::collection::vec(small_step(), 1..120),
        patch_slots_max in 1..=16_usize,
    ) {
        let mut pair: Pair = checkpointed(BLOCKS);
        pair.map.allow_patches(patch_slots_max);
        for (step, number) in steps.iter().zip(0_u8..) {
            pair.apply(step);
            for at in [FULL - 5 + u64::from(number % 10), u64::from(number) * 61 % (BLOCKS - 6)] {
                pair.check_lookup(Lba(range().start + at), 1 + usize::from(number % 6));
            }
        }
        pair.write_pages();
        pair.check();
        pair.check_changes();
    }
}

/// Writes one block of an evicted map. Returns whether that needed a page.
fn reads_for_write(pair: &mut Pair, at: u64) -> bool {
    pair.evict();
    pair.apply(&Step::Write {
        at,
        blocks: 1,
        scatter: false,
    });
    pair.map.leaves_bytes() > 0
}

#[test]
fn overwrites_read_a_page_for_each_sixth_and_dirty_it_when_the_patch_is_full() {
    let mut pair: Pair = checkpointed(BLOCKS);
    pair.map.allow_patches(8);
    let read: Vec<u64> = (0..8).filter(|at| reads_for_write(&mut pair, FULL + at)).collect();
    assert_eq!((read, pair.map.weigh().now.index.dirty_bytes), (vec![5], 0));
    assert!(reads_for_write(&mut pair, FULL + 8));
    let index: IndexSize = pair.map.weigh().now.index;
    assert!(index.dirty_bytes > 0 && index.patch_slots == 0, "{index:?}");
    pair.check();
}

#[test]
fn no_write_is_blind_that_a_snapshot_or_a_hole_would_notice() {
    let mut pair: Pair = checkpointed(BLOCKS);
    pair.map.allow_patches(8);
    assert!(!range().start.is_multiple_of(LEAF_SLOTS) && reads_for_write(&mut pair, 0));
    assert!(!reads_for_write(&mut pair, FULL));
    pair.apply(&Step::Snapshot);
    assert!(reads_for_write(&mut pair, FULL + 1));
    pair.check();
}

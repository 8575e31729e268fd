//! Rounds that lack blocks, applied to a former primary that has got those blocks back.

use std::ops::Range;

use super::copies::Run;
use super::volume::LOST;
use crate::mutation::{Mutation, SEEDED};

const BLOCKS: Range<usize> = 300..304;
const REPAIRED: u16 = 77;

fn write(run: &Run, site: &'static str, blocks: Range<usize>, value: u16) {
    run.with_disk(site, "data", |disk| disk.head.write(blocks, value));
}

fn read(run: &Run, site: &'static str) -> Vec<u16> {
    run.with_disk(site, "data", |disk| disk.head.values[BLOCKS].to_vec())
}

fn fail_over(run: &Run, from: &'static str, to: &'static str) {
    run.at(from, 0, |copy| copy.demote(false).and_then(|()| copy.step(true)))
        .unwrap();
    run.promote(to, false);
}

/// East loses the blocks, hands over to west, and is then repaired. A repair is no write, and reaches the snapshots too.
fn repaired_after_failover() -> Run {
    let run = Run::new(1);
    write(&run, "east", BLOCKS, LOST);
    run.sync();
    fail_over(&run, "east", "west");
    run.with_disk("east", "data", |disk| {
        let snapshots = disk.snapshots.values_mut().map(|(_, own)| own);
        for volume in snapshots.chain([&mut disk.head]) {
            volume.values[BLOCKS].fill(REPAIRED);
        }
    });
    run
}

/// The blocks that the standby writes for the primary's next round.
fn copied_blocks(run: &Run) -> usize {
    run.step("west").unwrap();
    run.clusters().copied_blocks = 0;
    run.step("east").unwrap();
    run.clusters().copied_blocks
}

#[test]
fn a_repaired_standby_keeps_its_blocks_and_a_failback_ends_the_loss() {
    let run: Run = repaired_after_failover();
    run.sync();
    assert_eq!(copied_blocks(&run), 0);
    write(&run, "west", 301..302, 5);
    assert_eq!(copied_blocks(&run), 2, "the one block is zeroed, and then written");
    assert_eq!(read(&run, "west"), [LOST, 5, LOST, LOST]);
    fail_over(&run, "west", "east");
    run.sync();
    for site in ["east", "west"] {
        assert_eq!(read(&run, site), [REPAIRED, 5, REPAIRED, REPAIRED]);
    }
}

#[test]
fn further_losses_of_the_new_primary_undo_no_repair() {
    for does_standby_keep_up in [true, false] {
        let run: Run = repaired_after_failover();
        for block in [BLOCKS.start - 1, BLOCKS.start + 1, BLOCKS.start - 2] {
            write(&run, "west", block..block + 1, LOST);
            run.step("west").unwrap();
            if does_standby_keep_up {
                run.sync();
            }
        }
        run.sync();
        assert_eq!(read(&run, "east"), [REPAIRED, LOST, REPAIRED, REPAIRED]);
        fail_over(&run, "west", "east");
        run.sync();
        assert_eq!(read(&run, "west"), [REPAIRED, LOST, REPAIRED, REPAIRED]);
    }
}

#[test]
fn a_block_that_is_written_and_lost_again_never_reads_as_its_older_version() {
    let block_after = |skipped_rounds: usize| {
        let run: Run = repaired_after_failover();
        write(&run, "west", 300..301, LOST);
        (0..skipped_rounds).for_each(|_| run.step("west").unwrap());
        run.sync();
        read(&run, "east")[0]
    };
    assert_eq!([0, 2].map(block_after), [LOST; 2]);
    SEEDED.set(Some(Mutation::LostVersionIgnored));
    assert_eq!(block_after(0), REPAIRED);
}

//! The operations whose instructions `cargo xtask cost` counts, on three cores without disks or sockets.
//!
//! Callgrind writes a profile for each call of [`measured`], and an output line gives the operation's count and name.
//! The counts include the small harness that executes the cores' effects.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "its output")]

use cairn_api::block::BlockOp;
use cairn_api::ids::SnapshotId;
use cairn_benches::disk::Payload;
use cairn_benches::{Instant, VOLUME_BLOCKS};
use cairn_history::rng::Rng;

/// The allocator that the engine uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[inline(never)]
fn measured(work: &mut dyn FnMut()) {
    std::hint::black_box(work)();
    // Prevents a tail call, which would end this function before the work is counted.
    std::hint::black_box(());
}

fn batches(cluster: &mut Instant, depth: usize, ops: impl Iterator<Item = BlockOp>) {
    for (number, op) in (1_usize..).zip(ops) {
        cluster.submit(op);
        if number.is_multiple_of(depth) {
            cluster.settle();
            assert_eq!(cluster.take_all(), depth, "all requests succeed");
        }
    }
}

/// Each run goes to the same random blocks, so that reads find data.
fn requests(cluster: &mut Instant, count: usize, depth: usize, op: impl Fn(u64) -> BlockOp) {
    let mut rng = Rng::new(1);
    batches(cluster, depth, (0..count).map(|_| op(rng.below(VOLUME_BLOCKS) * 4096)));
}

/// Sequential requests of 1 MiB at queue depth 8, in a cluster of their own.
fn large_requests(payload: &Payload) {
    const COUNT: u64 = 128;
    let write: &dyn Fn(u64) -> BlockOp = &|offset| BlockOp::Write {
        offset,
        data: payload.of(1 << 20),
    };
    let read: &dyn Fn(u64) -> BlockOp = &|offset| BlockOp::Read {
        offset,
        length: 1 << 20,
    };
    let mut cluster: Instant = Instant::new();
    for (name, op) in [("write", write), ("read", read)] {
        measured(&mut || batches(&mut cluster, 8, (0..COUNT).map(|number| op(number << 20))));
        println!("{COUNT} {name} 1 MiB, depth 8");
    }
}

fn main() {
    let payload = Payload::default();
    let write = |offset: u64| BlockOp::Write {
        offset,
        data: payload.of(4096),
    };
    let read = |offset: u64| BlockOp::Read { offset, length: 4096 };
    let trim = |offset: u64| BlockOp::Trim { offset, length: 4096 };
    for (volumes, among) in [(1, ""), (1000, ", 1000 volumes")] {
        let mut cluster = Instant::with_volumes(volumes);
        let mut case = |name: &str, count: usize, work: &dyn Fn(&mut Instant, usize)| {
            measured(&mut || work(&mut cluster, count));
            println!("{count} {name}{among}");
        };
        for (depth, count) in [(32, 20_000), (1, 500)] {
            case(&format!("write, depth {depth}"), count, &|cluster, count| {
                requests(cluster, count, depth, write);
            });
            case(&format!("read, depth {depth}"), count.min(3200), &|cluster, count| {
                requests(cluster, count, depth, read);
            });
        }
        case("trim", 100, &|cluster, count| requests(cluster, count, 1, trim));
        case("snapshot", 100, &|cluster, count| {
            (1..=count as u64).for_each(|number| cluster.snapshot(SnapshotId(number)));
        });
        case("idle tick", 20, &|cluster, count| {
            (0..count).for_each(|_| cluster.tick());
        });
    }
    large_requests(&payload);
}

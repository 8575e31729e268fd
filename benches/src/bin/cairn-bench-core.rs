//! Benchmarks one core on an in-memory disk, and prints one JSON object per line. `cargo xtask bench --suite data` runs
//! it and formats the results.
#![forbid(unsafe_code)]
#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::panic,
    reason = "a benchmark stops at the first thing that is not as it must be"
)]

use std::path::Path;
use std::process::{self, Command};

use cairn_benches::large::{self, collected};
use cairn_benches::pattern::Pattern;
use cairn_benches::space::{self, Case};
use cairn_format::superblock::Geometry;

/// The allocator that the engine uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "one of\n  space PATTERN FILL_PERCENT WRITE_BYTES\n  large|turns DISK_BYTES MAP_BYTES FILE\n  \
                     format FILE DISK_BYTES\n  age FILE BLOCKS MAP_BYTES VICTIMS\n  \
                     collected uniform|database SEGMENTS FILL_PERCENT";

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let show = |figures| println!("{figures}");
    match words.as_slice() {
        ["space", pattern, fill_percent, write_bytes] => {
            let pattern = Pattern::ALL.into_iter().find(|known| known.name() == *pattern);
            let case = Case {
                fill_percent: number(fill_percent),
                pattern: pattern.expect("uniform, zipf or sequential"),
                write_bytes: number(write_bytes),
            };
            show(space::amplification(&case));
        }
        ["large", disk_bytes, map_bytes_max, file] => {
            let geometry: Geometry = geometry(disk_bytes);
            show(large::measure(
                geometry,
                number(map_bytes_max),
                large::steady_writes(&geometry),
                Path::new(file),
            ));
        }
        ["turns", disk_bytes, map_bytes_max, file] => {
            large::turns(
                geometry(disk_bytes),
                number(map_bytes_max),
                Path::new(file),
                instrument,
                long_turn,
            );
        }
        ["collected", name @ ("uniform" | "database"), segments, fill_percent] => {
            let pattern: collected::Pattern = match *name {
                "uniform" => collected::Pattern::Uniform,
                _ => collected::Pattern::Database,
            };
            show(collected::measure(pattern, number(segments), number(fill_percent)));
        }
        ["format", file, disk_bytes] => large::sparse::format(Path::new(file), number(disk_bytes)),
        ["age", file, blocks, map_bytes_max, victims] => {
            let victims: usize = number(victims).try_into().expect("a segment count");
            large::sparse::age(Path::new(file), number(blocks), number(map_bytes_max), victims);
        }
        _ => panic!("{USAGE}"),
    }
}

fn geometry(disk_bytes: &str) -> Geometry {
    Geometry::for_device(number(disk_bytes), 64 << 20).expect("a valid layout")
}

/// Has callgrind, under which this process runs, start counting. Until then it is ten times as fast.
fn instrument() {
    let asked = Command::new("callgrind_control")
        .args(["--instr=on", &process::id().to_string()])
        .output();
    assert!(
        asked.expect("callgrind_control").status.success(),
        "callgrind does not answer"
    );
}

/// Callgrind writes the count of the last turn when this is called.
#[inline(never)]
fn long_turn() {
    std::hint::black_box(());
}

fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("{word} is no number\n{USAGE}"))
}

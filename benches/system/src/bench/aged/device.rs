//! The block device below the benchmark's files: what it has done, and when it has come to rest.
//!
//! The kernel's counters are the same measure for every system, and include its filesystem's journal. They also count other programs.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::stat::{major, minor};

use crate::bench::report::Traffic;

const SECTOR_BYTES: u64 = 512;
const POLL: Duration = Duration::from_millis(100);
/// Idle systems move less than this between two polls.
const IDLE_BYTES: u64 = 512 << 10;
/// No system pauses its background work for so long.
const QUIET: Duration = Duration::from_secs(3);
const REST_LIMIT: Duration = Duration::from_secs(900);

pub(super) struct Device {
    /// `MAJOR:MINOR`.
    pub(super) number: String,
}

/// Totals since the machine started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Counters {
    read_bytes: u64,
    written_bytes: u64,
    discarded_bytes: u64,
    requests: u64,
}

impl Counters {
    fn parse(stat: &str) -> Option<Self> {
        let fields: Vec<u64> = stat.split_whitespace().map_while(|word| word.parse().ok()).collect();
        Some(Self {
            read_bytes: fields.get(2)? * SECTOR_BYTES,
            written_bytes: fields.get(6)? * SECTOR_BYTES,
            discarded_bytes: fields.get(13)? * SECTOR_BYTES,
            requests: fields[0] + fields[4],
        })
    }

    /// What was done since `before`, for so many bytes of all replicas together.
    pub(super) fn since(self, before: Self, stored_bytes: u64) -> Traffic {
        let per_byte = |count: u64| count as f64 / stored_bytes.max(1) as f64;
        Traffic {
            written_per_byte: per_byte(self.written_bytes - before.written_bytes),
            read_per_byte: per_byte(self.read_bytes - before.read_bytes),
            ios_per_mib: per_byte((self.requests - before.requests) << 20),
        }
    }
}

impl Device {
    pub(super) fn below(dir: &Path) -> Result<Self> {
        let id: u64 = fs::metadata(dir)?.dev();
        let device: Self = Self {
            number: format!("{}:{}", major(id), minor(id)),
        };
        device.counters().with_context(|| {
            format!(
                "{} is not directly on a block device, whose requests must be counted: give --dir on ext4 or XFS",
                dir.display()
            )
        })?;
        Ok(device)
    }

    /// The number of the whole disk, if this is a partition.
    pub(super) fn disk_number(&self) -> Result<String> {
        let dir: std::path::PathBuf = Path::new("/sys/dev/block").join(&self.number);
        let file: &str = if dir.join("partition").exists() {
            "../dev"
        } else {
            "dev"
        };
        Ok(fs::read_to_string(dir.join(file))?.trim().to_owned())
    }

    pub(super) fn counters(&self) -> Result<Counters> {
        let path: String = format!("/sys/dev/block/{}/stat", self.number);
        Counters::parse(&fs::read_to_string(&path)?).with_context(|| format!("{path} has too few fields"))
    }

    /// Waits until hardly anything is read, written or discarded, and returns since when that is so.
    pub(super) fn rest(&self) -> Result<Instant> {
        let changed = || {
            self.counters()
                .map(|all| all.read_bytes + all.written_bytes + all.discarded_bytes)
        };
        let start: Instant = Instant::now();
        let (mut busy, mut before): (Instant, u64) = (start, changed()?);
        while busy.elapsed() < QUIET {
            ensure!(
                start.elapsed() < REST_LIMIT,
                "device {} is still busy after {REST_LIMIT:?}: stop other programs that use it",
                self.number
            );
            sleep(POLL);
            let now: u64 = changed()?;
            if now - before > IDLE_BYTES {
                busy = Instant::now();
            }
            before = now;
        }
        Ok(busy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_is_for_each_stored_byte() {
        let before: Counters = Counters::parse("10 7 100 7 20 7 200 7 0 7 7 7 7 0 7 7 7").unwrap();
        let after: Counters = Counters::parse("14 9 2148 9 32 9 12488 9 0 9 9 9 9 8 9 9 9\n").unwrap();
        let traffic: Traffic = after.since(before, 2 << 20);
        assert_eq!(
            (traffic.written_per_byte, traffic.read_per_byte, traffic.ios_per_mib),
            (3.0, 0.5, 8.0)
        );
        assert_eq!(Counters::parse("1 2 3"), None);
    }
}

//! Counts the corrupt or unreadable blocks that a disk has shown in the last week, in `data_dir/bad-blocks-DISK.toml`.
//!
//! A drive that has begun to lose blocks is far more likely to lose more (Bairavasundaram et al., "An Analysis of Latent Sector Errors in
//! Disk Drives", 2007). Such errors come in clusters, though, so a few at one time are no trend.

use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

use cairn_api::ids::DiskId;
use serde::{Deserialize, Serialize};

use crate::files;

const HOUR_S: u64 = 3600;
const KEPT_S: u64 = 7 * 24 * HOUR_S;
/// A disk counts as failing once it has this many bad blocks, or this many bursts of them.
const FAILING_BLOCKS: u64 = 100;
const FAILING_BURSTS: usize = 3;

/// The bad blocks that were found within one hour.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Burst {
    began_unix_s: u64,
    blocks: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BadBlocks {
    #[serde(default)]
    burst: Vec<Burst>,
}

fn path(data_dir: &Path, disk: DiskId) -> PathBuf {
    data_dir.join(format!("bad-blocks-{}.toml", disk.whole()))
}

impl BadBlocks {
    pub(crate) fn load(data_dir: &Path, disk: DiskId) -> std::io::Result<Self> {
        match std::fs::read_to_string(path(data_dir, disk)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            text => toml::from_str(&text?).map_err(|error| Error::new(ErrorKind::InvalidData, error)),
        }
    }

    pub(crate) fn store(&self, data_dir: &Path, disk: DiskId) -> std::io::Result<()> {
        files::replace_file(&path(data_dir, disk), &toml::to_string(self).map_err(Error::other)?)
    }

    /// Adds blocks that were just found, and forgets those of more than a week ago.
    pub(crate) fn advance(&mut self, now_unix_s: u64, blocks: u64) {
        self.burst.retain(|own| now_unix_s.abs_diff(own.began_unix_s) < KEPT_S);
        match self.burst.last_mut() {
            _ if blocks == 0 => {}
            Some(last) if now_unix_s.abs_diff(last.began_unix_s) < HOUR_S => {
                last.blocks = last.blocks.saturating_add(blocks);
            }
            _ => self.burst.push(Burst {
                began_unix_s: now_unix_s,
                blocks,
            }),
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.burst.iter().map(|own| own.blocks).fold(0, u64::saturating_add)
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.count() >= FAILING_BLOCKS || self.burst.len() >= FAILING_BURSTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(findings: &[(u64, u64)]) -> BadBlocks {
        let mut bad = BadBlocks::default();
        for (minute, blocks) in findings {
            bad.advance(1_800_000_000 + minute * 60, *blocks);
        }
        bad
    }

    #[test]
    fn a_disk_fails_by_many_blocks_or_by_new_ones_again_and_again() {
        assert!(!after(&[(0, 30), (20, 30), (59, 39)]).is_failing());
        assert!(after(&[(0, 30), (20, 30), (59, 40)]).is_failing());
        assert!(!after(&[(0, 1), (60, 1), (120, 0), (600, 0)]).is_failing());
        assert!(after(&[(0, 1), (60, 1), (600, 1)]).is_failing());
    }

    #[test]
    fn blocks_count_for_a_week() {
        let week: u64 = 7 * 24 * 60;
        assert_eq!(after(&[(0, 200), (90, 3), (week - 1, 0)]).count(), 203);
        assert_eq!(after(&[(0, 200), (90, 3), (week, 0)]).count(), 3);
    }
}

//! The first phase of log recovery: reads the segment headers, which say at which frame each segment continues the log.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::DiskId;
use cairn_api::units::BLOCK_SIZE;
use cairn_format::error::FormatError;
use cairn_format::segment::{HeadKind, SegmentHeader};

use super::{Row, Rows};
use crate::event::DiskFault;
use crate::log::FreeSegments;

/// Bytes to read of each segment.
pub(super) const READ_BYTES: u32 = BLOCK_SIZE;
/// The limit on header reads in flight: enough to fill any disk's queue, with little memory.
const IN_FLIGHT_MAX: usize = 32;

/// A segment whose header cannot be read.
pub(super) struct UnreadableHeader {
    pub(super) segment: u32,
    /// The text of the disk's error.
    pub(super) words: String,
}

/// A point between two frames of the log.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LogPoint {
    /// The sequence of the frame after this point.
    sequence: u64,
    /// The chain checksum of the frame before this point.
    chain_before: u64,
}

pub(super) struct Headers {
    count: u32,
    /// The segments that were free at the last checkpoint; `None` if there is no checkpoint, so that all were.
    free: Option<BTreeSet<u32>>,
    /// The segments whose headers are needed, how many of those reads have started, and how many have completed.
    wanted: Vec<u32>,
    asked: usize,
    answered: usize,
    valid: BTreeMap<u32, SegmentHeader>,
    /// The first header that could not be read.
    unreadable: Option<UnreadableHeader>,
    /// Segments by the point at which they continue the log.
    continuing: BTreeMap<LogPoint, Vec<u32>>,
    /// The rows of the decision table that were met.
    pub(super) rows: Rows,
}

impl Headers {
    pub(super) fn new(count: u32, free: Option<BTreeSet<u32>>, skipped: &[bool]) -> Self {
        Self {
            count,
            free,
            wanted: (0..count)
                .filter(|segment| skipped.get(*segment as usize) != Some(&true))
                .collect(),
            asked: 0,
            answered: 0,
            valid: BTreeMap::new(),
            unreadable: None,
            continuing: BTreeMap::new(),
            rows: Rows::none(),
        }
    }

    /// The next segment whose header to read; `None` if none is left, or too many reads are in flight.
    pub(super) fn next_wanted(&mut self) -> Option<u32> {
        if self.asked == self.wanted.len() || self.asked - self.answered == IN_FLIGHT_MAX {
            return None;
        }
        self.asked += 1;
        Some(self.wanted[self.asked - 1])
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.answered == self.wanted.len()
    }

    /// Records the result of reading a segment's header. An invalid or foreign header is no error: it may date from
    /// before the disk was formatted.
    pub(super) fn take(
        &mut self,
        disk: DiskId,
        segment: u32,
        read: Result<&[u8], &DiskFault>,
    ) -> Result<(), FormatError> {
        self.answered += 1;
        let bytes = match read {
            Ok(bytes) => bytes,
            Err(fault) => {
                let words = fault.to_string();
                self.unreadable.get_or_insert(UnreadableHeader { segment, words });
                return Ok(());
            }
        };
        match SegmentHeader::decode(bytes) {
            Ok(header) if header.disk == disk && header.segment == segment => {
                if header.head == HeadKind::Hot {
                    let begins = LogPoint {
                        sequence: header.first_sequence,
                        chain_before: header.chain_before,
                    };
                    self.continuing.entry(begins).or_default().push(segment);
                }
                self.valid.insert(segment, header);
                Ok(())
            }
            Ok(_) => {
                self.rows.insert(Row::Stranger);
                Ok(())
            }
            Err(error) if error.is_newer() => Err(error),
            Err(_) => Ok(()),
        }
    }

    /// The segment that continues the log at this point. If several do, the latest incarnation wins: an earlier one's
    /// header had not reached the disk when the next opening continued without it.
    pub(super) fn continuing(&self, sequence: u64, chain_before: u64, path: &[u32]) -> Option<SegmentHeader> {
        self.continuing
            .get(&LogPoint { sequence, chain_before })?
            .iter()
            .filter(|segment| !path.contains(segment))
            .filter_map(|segment| self.valid.get(segment))
            .max_by_key(|header| (header.incarnation, header.epoch))
            .copied()
    }

    /// The header of a segment outside `path` that proves that the frame `sequence` was durable.
    pub(super) fn vouching(&self, sequence: u64, path: &[u32]) -> Option<SegmentHeader> {
        self.valid
            .values()
            .filter(|header| header.durable_upto >= sequence)
            .find(|header| !path.contains(&header.segment))
            .copied()
    }

    /// Whether a segment has a valid header with this epoch.
    pub(super) fn has(&self, segment: u32, epoch: u64) -> bool {
        self.valid.get(&segment).is_some_and(|header| header.epoch == epoch)
    }

    /// The highest incarnation of the log in any segment header.
    pub(super) fn incarnation_max(&self) -> u64 {
        self.valid.values().map(|header| header.incarnation).max().unwrap_or(0)
    }

    /// The valid headers of this disk's segments.
    pub(super) const fn all(&self) -> &BTreeMap<u32, SegmentHeader> {
        &self.valid
    }

    /// The first segment whose header cannot be read.
    pub(super) const fn unreadable(&self) -> Option<&UnreadableHeader> {
        self.unreadable.as_ref()
    }

    /// Every segment outside `path` that was free, in the order in which the writer would have taken them.
    pub(super) fn beyond(&self, path: &[u32]) -> Vec<u32> {
        self.outside(path).in_order().collect()
    }

    /// The segments outside `path` that may be written. `epochs_seen` has the epochs of frames found in segments whose
    /// headers are lost.
    pub(super) fn free(&self, path: &[u32], epochs_seen: &BTreeMap<u32, u64>) -> FreeSegments {
        let mut free = self.outside(path);
        free.raise_epochs(epochs_seen);
        free
    }

    fn outside(&self, path: &[u32]) -> FreeSegments {
        let used: BTreeSet<u32> = path.iter().copied().collect();
        let epochs = (0..self.count)
            .filter(|segment| !used.contains(segment))
            .filter(|segment| self.free.as_ref().is_none_or(|free| free.contains(segment)))
            .map(|segment| (segment, self.valid.get(&segment).map_or(1, |header| header.epoch + 1)))
            .collect();
        FreeSegments::new(epochs, path.last().copied())
    }
}

//! Reads the headers of old entries back from the log, for a follower that lacks more than the leader keeps in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use raft::RawNode;

use super::storage::{FetchedEntry, GroupLog};
use crate::disk::joint_read::PiecePlace;
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::DiskFault;
use crate::log::{FrameEntry, FrameFault, FrameRead, parse_frame_entries};
use crate::map::DiskRun;

/// The least and the most log frames read ahead for old entry headers. Beyond the least, they must lie within the span.
const FETCH_FRAMES_MIN: usize = 32;
const FETCH_FRAMES_MAX: usize = 256;
const FETCH_SPAN_BYTES: u64 = 2 << 20;
/// The most old entry headers that one group caches after reading them back.
const FETCHED_MAX: usize = 4096;

/// A read of old entry headers from the disk's log, for a lagging follower.
struct Fetch {
    request: super::storage::FetchRequest,
    /// The offset of the log frame that has the first requested entry.
    first: Option<u64>,
    missing: usize,
    /// The entries read so far. If cached early, the follower would advance and request the rest again.
    entries: Vec<FrameEntry>,
}

/// The reads of old headers that are in progress, by their numbers.
#[derive(Default)]
pub(super) struct Fetches {
    waiting: BTreeMap<u64, Fetch>,
    last: u64,
}

impl Fetches {
    /// Allocates the serial number for a read of old headers or payload.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    /// Starts reading back the old headers that raft-rs has asked for.
    pub(super) fn start(&mut self, context: &mut DiskContext, group: GroupId, log: &mut GroupLog) {
        for request in log.take_wanted() {
            // raft-rs repeats its request on every proposal while the read is pending. The follower of a dropped
            // duplicate is served by the first request, or asks again after its next heartbeat.
            if self.waiting.values().any(|fetch| fetch.request.low == request.low) {
                continue;
            }
            if log.fetched_count() > FETCHED_MAX {
                log.unpark_before(request.low);
            }
            let mut frames: Vec<u64> = log.frames_from(request.low, FETCH_FRAMES_MAX);
            let near: usize = frames
                .iter()
                .take_while(|offset| offset.abs_diff(frames[0]) < FETCH_SPAN_BYTES)
                .count();
            frames.truncate(near.max(FETCH_FRAMES_MIN));
            let fetch: u64 = self.next_number();
            self.waiting.insert(
                fetch,
                Fetch {
                    request,
                    first: frames.first().copied(),
                    missing: frames.len(),
                    entries: Vec::new(),
                },
            );
            let place = |(piece, offset): (usize, u64)| PiecePlace {
                piece,
                run: DiskRun::new(
                    offset / BLOCK_BYTES,
                    u64::from(FrameRead::of(offset).bytes(&context.log)) / BLOCK_BYTES,
                ),
            };
            let places: Vec<PiecePlace> = frames.into_iter().enumerate().map(place).collect();
            context.read_jointly(places, |frames| ReadPurpose::JointFetch { group, fetch, frames });
        }
    }

    /// Handles the read of a log frame's header, or of its first part. Returns whether the requested entry is lost.
    pub(super) fn frame_read(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        node: &mut RawNode<GroupLog>,
        fetch: u64,
        frame: FrameRead,
        result: Result<Bytes, DiskFault>,
    ) -> bool {
        if let Some(next) = frame.next(&result, &context.log) {
            read_frame(context, group, fetch, next);
            return false;
        }
        let disk = context.config.disk;
        let entries = result
            .map_err(FrameFault::Disk)
            .and_then(|bytes| parse_frame_entries(disk, &bytes, group));
        let Some(waiting) = self.waiting.get_mut(&fetch) else {
            return false;
        };
        match entries {
            Ok(entries) => waiting.entries.extend(entries),
            Err(error) if waiting.first == Some(frame.offset) => {
                tracing::error!(%group, %error, "old entries cannot be read back");
                context.header_damaged(frame.offset);
            }
            // This frame was only read ahead, and its write may still be in flight.
            Err(_) => {}
        }
        waiting.missing -= 1;
        if waiting.missing == 0
            && let Some(done) = self.waiting.remove(&fetch)
        {
            for FrameEntry {
                term,
                index,
                header,
                payload_block,
            } in done.entries
            {
                node.mut_store().park(
                    index.get(),
                    FetchedEntry {
                        term: term.get(),
                        header,
                        payload_block,
                    },
                );
            }
            let store = node.store();
            // An entry that was compacted meanwhile is not lost: raft-rs notices, and asks for a state transfer.
            if store.fetched(done.request.low).is_some() || done.request.low <= store.truncated() {
                node.on_entries_fetched(done.request.context);
            } else {
                return true;
            }
        }
        false
    }
}

/// Reads the header of one frame.
pub(super) fn read_frame(context: &mut DiskContext, group: GroupId, fetch: u64, frame: FrameRead) {
    let purpose = ReadPurpose::Fetch { group, fetch, frame };
    context.read(frame.offset, frame.bytes(&context.log), purpose);
}

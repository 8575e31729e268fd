//! Reads the headers of old entries back from the log, for a follower that lacks more than the leader keeps in memory.

use bytes::Bytes;

use super::Group;
use super::storage::FetchedEntry;
use crate::disk::{ReadPurpose, Shared};
use crate::event::DiskFault;
use crate::log::{FrameRead, parse_frame_entries};

/// Frames read ahead when old headers are wanted.
const FETCH_FRAMES: usize = 32;
/// Old headers kept parked for one group.
const FETCHED_MAX: usize = 4096;

/// A read-back of old headers.
pub(super) struct Fetch {
    request: super::storage::FetchRequest,
    /// The offset of the frame that has the entry which is asked for.
    first: Option<u64>,
    missing: usize,
}

impl Group {
    /// Starts reading back the old headers that raft-rs has asked for.
    pub(super) fn start_fetches(&mut self, shared: &mut Shared) {
        for request in self.node.mut_store().take_wanted() {
            // raft-rs asks anew at every proposal while the entries are under way. The follower of a request that is
            // dropped here is served by its twin, or asks again after its next heartbeat.
            if self.fetches.values().any(|fetch| fetch.request.low == request.low) {
                continue;
            }
            if self.node.store().fetched_count() > FETCHED_MAX {
                self.node.mut_store().unpark_before(request.low);
            }
            let frames = self.node.store().frames_from(request.low, FETCH_FRAMES);
            self.fetch_last += 1;
            let fetch = self.fetch_last;
            self.fetches.insert(
                fetch,
                Fetch {
                    request,
                    first: frames.first().copied(),
                    missing: frames.len(),
                },
            );
            for offset in frames {
                self.fetch(shared, fetch, FrameRead::of(offset));
            }
        }
    }

    fn fetch(&self, shared: &mut Shared, fetch: u64, frame: FrameRead) {
        let group = self.spec.group;
        let purpose = ReadPurpose::Fetch { group, fetch, frame };
        shared.read(frame.offset, frame.bytes(&shared.log), purpose);
    }

    /// A frame's header was read back, or the beginning of one.
    pub(crate) fn fetch_read(
        &mut self,
        shared: &mut Shared,
        fetch: u64,
        frame: FrameRead,
        result: Result<Bytes, DiskFault>,
    ) {
        let group = self.spec.group;
        if let Some(next) = frame.next(&result, &shared.log) {
            return self.fetch(shared, fetch, next);
        }
        let disk = shared.config.disk;
        let entries = result
            .map_err(|fault| fault.to_string())
            .and_then(|bytes| parse_frame_entries(disk, &bytes, group));
        match entries {
            Ok(entries) => {
                for entry in entries {
                    let parked = FetchedEntry {
                        term: entry.term.get(),
                        header: entry.header,
                        payload_block: entry.payload_block,
                    };
                    self.node.mut_store().park(entry.index.get(), parked);
                }
            }
            Err(error)
                if self
                    .fetches
                    .get(&fetch)
                    .is_some_and(|own| own.first == Some(frame.offset)) =>
            {
                tracing::error!(%group, %error, "old entries cannot be read back");
                shared.header_damaged(frame.offset);
            }
            // It was read ahead, and may still be on its way to the disk.
            Err(_) => {}
        }
        let Some(waiting) = self.fetches.get_mut(&fetch) else {
            return;
        };
        waiting.missing -= 1;
        if waiting.missing == 0
            && let Some(done) = self.fetches.remove(&fetch)
        {
            let store = self.node.store();
            // What was truncated meanwhile is not lost: raft-rs finds that out, and asks for a state.
            if store.fetched(done.request.low).is_some() || done.request.low <= store.truncated() {
                self.node.on_entries_fetched(done.request.context);
            } else {
                self.give_way(shared);
            }
        }
    }

    /// What a follower lacks cannot be read back here. Payload is fetched from a peer, a frame's header is not: a replica
    /// that has the entries leads on, and sends them. If there is none raft-rs asks again after the next heartbeat.
    fn give_way(&mut self, shared: &mut Shared) {
        if !self.is_leader() {
            return;
        }
        if let Some(successor) = self.successor(shared)
            && self.transfer(shared, successor)
        {
            tracing::warn!(group = %self.spec.group, %successor, "old entries are lost here: another replica is to lead");
        }
    }
}

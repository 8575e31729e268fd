//! The serving side of read repair: reads the blocks that a peer requests, and returns those that match their
//! checksums.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::checksum::crc32c;
use cairn_format::entry::{BlockCrcs, EntryId};
use cairn_format::peer::{
    FoundBlock, PeerMessage, RepairRefusal, RepairReply, RepairRequest, RepairSource, WantedBlock,
};

use super::findings::{Verdict, address};
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::DiskFault;
use crate::log::{FrameFault, FrameRead, parse_frame_entries};
use crate::mutation::mutated;

/// The limit on repair replies that are being prepared at once, each of at most 1 MiB.
const UNDER_WAY_MAX: usize = 16;

/// The local location of a block that a peer has requested.
#[derive(Clone, Debug)]
pub(crate) enum LostBlock {
    /// This replica does not have the block, as far as it knows.
    Absent,
    /// This witness does not store the block and never will, so the peer need not wait for it.
    Mirrored,
    /// At this disk address.
    Disk(u64),
    /// In memory, because its log frame may not be written yet.
    Memory(Bytes),
}

enum State {
    Absent,
    Reading(u64),
    Found(Bytes),
    Damaged,
}

struct Served {
    wanted: WantedBlock,
    state: State,
}

struct RepairAnswer {
    to: DiskId,
    group: GroupId,
    request: u64,
    source: RepairSource,
    blocks: Vec<Served>,
    reads: usize,
}

/// A repair request for the payload of an entry whose header must be read from the log first.
struct Search {
    to: DiskId,
    request: RepairRequest,
    entry: EntryId,
}

#[derive(Default)]
pub(crate) struct Serving {
    answers: BTreeMap<u64, RepairAnswer>,
    searches: BTreeMap<u64, Search>,
    last: u64,
}

impl Serving {
    pub(super) fn forget(&mut self, group: GroupId) {
        self.answers.retain(|_, answer| answer.group != group);
        self.searches.retain(|_, search| search.request.group != group);
    }

    fn is_full(&self) -> bool {
        self.answers.len() + self.searches.len() >= UNDER_WAY_MAX
    }
}

impl DiskContext {
    /// Replies to a repair request without any block.
    pub(crate) fn refuse_repair(&mut self, to: DiskId, request: &RepairRequest, why: RepairRefusal) {
        let reply = RepairReply {
            group: request.group,
            request: request.request,
            blocks: Vec::new(),
            missing: Some(why),
        };
        self.send(to, PeerMessage::RepairReply(reply));
    }

    /// Reads and sends the blocks that a peer has requested. `places` has the location of each.
    pub(crate) fn serve_repair(&mut self, to: DiskId, request: &RepairRequest, places: Vec<LostBlock>) {
        if self.repairs.serving.is_full() {
            return self.refuse_repair(to, request, RepairRefusal::Busy);
        }
        let served = |(wanted, place): (&WantedBlock, LostBlock)| Served {
            wanted: *wanted,
            state: match place {
                LostBlock::Absent => State::Absent,
                LostBlock::Disk(block) => State::Reading(block),
                LostBlock::Memory(data) if crc32c(&data) == wanted.crc => State::Found(data),
                LostBlock::Memory(_) | LostBlock::Mirrored => State::Damaged,
            },
        };
        let blocks: Vec<Served> = request.blocks.iter().zip(places).map(served).collect();
        let runs = runs_of(&blocks);
        self.repairs.serving.last += 1;
        let number = self.repairs.serving.last;
        let answer = RepairAnswer {
            to,
            group: request.group,
            request: request.request,
            source: request.source,
            blocks,
            reads: runs.len(),
        };
        self.repairs.serving.answers.insert(number, answer);
        for run in runs {
            self.read_for_peer(request.group, number, run);
        }
        self.finish_answer(number);
    }

    fn read_for_peer(&mut self, group: GroupId, answer: u64, run: ServedRun) {
        #[allow(clippy::cast_possible_truncation, reason = "at most 1 MiB")]
        let length = run.places.len() as u32 * BLOCK_SIZE;
        let purpose = ReadPurpose::RepairServe {
            group,
            answer,
            places: run.places,
        };
        self.read(run.block * BLOCK_BYTES, length, purpose);
    }

    /// Handles a completed read of blocks for a peer.
    pub(crate) fn served(&mut self, number: u64, places: Range<usize>, result: &Result<Bytes, DiskFault>) {
        let is_trusting = mutated!(self.seeded, RepairUnchecked);
        let Some(answer) = self.repairs.serving.answers.get_mut(&number) else {
            return;
        };
        answer.reads -= 1;
        let (group, source): (GroupId, RepairSource) = (answer.group, answer.source);
        let (mut again, mut damaged) = (Vec::new(), Vec::new());
        for (place, served) in places.clone().zip(&mut answer.blocks[places.clone()]) {
            let State::Reading(block) = served.state else { continue };
            let start: usize = (place - places.start) * BLOCK_SIZE as usize;
            match result
                .as_ref()
                .map(|data| data.slice(start..start + BLOCK_SIZE as usize))
            {
                Ok(piece) if crc32c(&piece) == served.wanted.crc || is_trusting => served.state = State::Found(piece),
                // One bad sector fails the whole read, so each block is reread on its own.
                Err(_) if places.len() > 1 => again.push(ServedRun::new(place, block)),
                read => {
                    served.state = State::Damaged;
                    damaged.push((served.wanted, block, read));
                }
            }
        }
        answer.reads += again.len();
        for (wanted, block, read) in damaged {
            if read.is_err() {
                self.repairs.known.note_read_error(group, self.now);
            }
            let was_known: bool = self.repairs.known.is_lost(block);
            self.note_damage(group, block, wanted.crc, read.as_deref().map_err(|fault| *fault));
            // A crash may have taken a placeholder off the list.
            let is_unlisted: bool = !was_known && self.lost.births_at(group, wanted.at).next().is_none();
            if is_unlisted || !self.repairs.known.is_lost(block) {
                self.note_finding(group, address(source, wanted.at), block, Verdict::Suspect);
            }
        }
        for run in again {
            self.read_for_peer(group, number, run);
        }
        self.finish_answer(number);
    }

    /// Sends a repair reply once all its reads have completed.
    fn finish_answer(&mut self, number: u64) {
        let answers = &mut self.repairs.serving.answers;
        if answers.get(&number).is_none_or(|answer| answer.reads > 0) {
            return;
        }
        let Some(answer) = answers.remove(&number) else { return };
        let is_any = |is_it: fn(&State) -> bool| answer.blocks.iter().any(|served| is_it(&served.state));
        let mut missing = if is_any(|state| matches!(state, State::Absent | State::Reading(_))) {
            Some(RepairRefusal::Absent)
        } else if is_any(|state| matches!(state, State::Damaged)) {
            Some(RepairRefusal::Damaged)
        } else {
            None
        };
        let found = answer.blocks.into_iter().filter_map(|served| match served.state {
            State::Found(data) => Some(FoundBlock {
                at: served.wanted.at,
                data,
            }),
            _ => None,
        });
        let mut blocks: Vec<FoundBlock> = found.collect();
        if self.is_link_full(answer.to) {
            blocks.clear();
            missing = Some(RepairRefusal::Busy);
        }
        let reply = RepairReply {
            group: answer.group,
            request: answer.request,
            blocks,
            missing,
        };
        self.send(answer.to, PeerMessage::RepairReply(reply));
    }

    /// Looks up an old entry in the log frame at `offset`, and then serves the request from its payload.
    pub(crate) fn search_for_peer(&mut self, to: DiskId, request: RepairRequest, entry: EntryId, offset: u64) {
        if self.repairs.serving.is_full() {
            return self.refuse_repair(to, &request, RepairRefusal::Busy);
        }
        self.repairs.serving.last += 1;
        let number = self.repairs.serving.last;
        let group = request.group;
        let search = Search { to, request, entry };
        self.repairs.serving.searches.insert(number, search);
        self.read_header(group, number, FrameRead::of(offset));
    }

    fn read_header(&mut self, group: GroupId, search: u64, frame: FrameRead) {
        let purpose = ReadPurpose::RepairSearch { group, search, frame };
        self.read(frame.offset, frame.bytes(&self.log), purpose);
    }

    /// Handles the completed read of an old entry's log frame.
    pub(crate) fn searched(&mut self, number: u64, frame: FrameRead, result: Result<Bytes, DiskFault>) {
        let Some(search) = self.repairs.serving.searches.remove(&number) else {
            return;
        };
        if let Some(next) = frame.next(&result, &self.log) {
            let group = search.request.group;
            self.repairs.serving.searches.insert(number, search);
            return self.read_header(group, number, next);
        }
        let disk = self.config.disk;
        let (to, request) = (search.to, search.request);
        let entries = result
            .map_err(FrameFault::Disk)
            .and_then(|bytes| parse_frame_entries(disk, &bytes, request.group));
        let entry = match entries {
            Ok(entries) => entries
                .into_iter()
                .find(|entry| (entry.index, entry.term) == (search.entry.index, search.entry.term)),
            Err(error) => {
                tracing::error!(group = %request.group, %error, "an old entry cannot be read back for a peer");
                self.header_damaged(frame.offset);
                None
            }
        };
        match entry {
            Some(entry) => {
                let places = entry_places(&request.blocks, &entry.header, entry.payload_block, &Bytes::new());
                self.serve_repair(to, &request, places);
            }
            None => self.refuse_repair(to, &request, RepairRefusal::Absent),
        }
    }
}

/// Locates the wanted blocks of an entry's payload: in `payload` unless that is empty, or else on the disk from
/// `payload_block` on. A block that the entry lacks, or has with another checksum, is absent.
pub(crate) fn entry_places(
    wanted: &[WantedBlock],
    header: &[u8],
    payload_block: u64,
    payload: &Bytes,
) -> Vec<LostBlock> {
    let crcs: Vec<u32> = BlockCrcs::of_header(header)
        .map(|crcs| crcs.iter().collect())
        .unwrap_or_default();
    let size = BLOCK_SIZE as usize;
    let place_of = |wanted: &WantedBlock| {
        let place = usize::try_from(wanted.at).unwrap_or(usize::MAX);
        match crcs.get(place) {
            Some(crc) if *crc == wanted.crc && !payload.is_empty() => {
                LostBlock::Memory(payload.slice(place * size..(place + 1) * size))
            }
            Some(crc) if *crc == wanted.crc && payload_block != 0 => LostBlock::Disk(payload_block + wanted.at),
            _ => LostBlock::Absent,
        }
    };
    wanted.iter().map(place_of).collect()
}

/// Blocks of a repair reply that are contiguous on the disk.
struct ServedRun {
    /// The positions of the blocks in the reply.
    places: Range<usize>,
    /// The disk address of the first block.
    block: u64,
}

impl ServedRun {
    /// A run of one block.
    const fn new(place: usize, block: u64) -> Self {
        let places = place..place + 1;
        Self { places, block }
    }

    /// Whether a block continues this run, both in the reply and on the disk.
    fn is_followed_by(&self, place: usize, block: u64) -> bool {
        self.places.end == place && self.block + self.places.len() as u64 == block
    }
}

/// Coalesces the blocks that must be read for a reply into contiguous runs.
fn runs_of(blocks: &[Served]) -> Vec<ServedRun> {
    let mut runs: Vec<ServedRun> = Vec::new();
    for (place, served) in (0..).zip(blocks) {
        let State::Reading(block) = served.state else { continue };
        match runs.last_mut() {
            Some(last) if last.is_followed_by(place, block) => last.places.end += 1,
            _ => runs.push(ServedRun::new(place, block)),
        }
    }
    runs
}

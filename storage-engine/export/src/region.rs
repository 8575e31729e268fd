//! Recovers the replicas of a region: loads a checkpoint, and replays the log after it.
//!
//! If the last checkpoint is corrupt, an older one works as long as the log since then still exists. It usually does: a
//! segment that leaves the log keeps its frames until it is empty and a further checkpoint has freed it. So the
//! fallbacks are, in order, the checkpoint of either anchor, the newest table that a scan of the index finds, and an
//! empty disk. Whatever an older checkpoint lacks appears as a gap in the log or a checksum mismatch, and is reported.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId};
use cairn_core::LOG_BASE;
use cairn_format::anchor::Anchor;
use cairn_format::checksum::crc32c;
use cairn_format::entry::EntryHeader;
use cairn_format::frame::{Frame, FrameRecord};
use cairn_format::superblock::Geometry;

use crate::checkpoint::{self, Checkpoint};
use crate::frames::{self, Found, payload_block};
use crate::replica::{Entry, Replica};
use crate::segments::Segments;
use crate::source::{Device, NewerFormat, Source};

/// The replicas of one region of a disk.
pub struct Region<'a> {
    pub(crate) source: Source<'a>,
    pub(crate) checkpoint: Checkpoint,
    /// The data replicas that were found, by Raft group.
    pub replicas: BTreeMap<GroupId, Replica>,
    /// The volumes of which the region has only a witness. They are not among the replicas, because a witness lacks
    /// most of the data.
    pub witnesses: BTreeSet<GroupId>,
    dropped: BTreeMap<GroupId, ReplicaId>,
    /// Whether an anchor or the last checkpoint is corrupt.
    pub is_checkpoint_damaged: bool,
    /// Whether any frames of the log are lost.
    pub has_gaps: bool,
}

/// An item of the meta group's log.
pub enum Logged {
    /// A catalogue command, and its log index.
    Command(LogIndex, Bytes),
    /// The entries up to this index were truncated from the log, or cannot be read.
    Skipped(LogIndex),
}

impl<'a> Region<'a> {
    /// Reads the region `disk`, which starts at byte `start` of the device.
    pub fn read(device: &'a dyn Device, disk: DiskId, start: u64, geometry: Geometry) -> Result<Self, NewerFormat> {
        let source = Source {
            device,
            disk,
            start,
            geometry,
        };
        let (segments, anchors): (Segments, Vec<Anchor>) = (Segments::read(source)?, checkpoint::anchors(source)?);
        // The start of the log only advances, so the start that an anchor records is also valid for all later
        // checkpoints.
        let replay = |checkpoint: Checkpoint| {
            let anchor: Option<&Anchor> = anchors.iter().find(|anchor| anchor.generation <= checkpoint.generation);
            let first: u64 = anchor
                .and_then(|anchor| anchor.checkpoint)
                .map_or(1, |place| place.begins.sequence);
            let is_damaged: bool = anchors.len() < 2 || anchors[0].generation != checkpoint.generation;
            Self::replay(source, &segments, checkpoint, first, is_damaged)
        };
        let mut best: Option<Self> = None;
        for anchor in &anchors {
            if let Some(checkpoint) = Checkpoint::of_anchor(source, anchor)? {
                best = Some(replay(checkpoint)?);
                break;
            }
        }
        if let Some(region) = best.take_if(|region| !region.is_checkpoint_damaged || !region.has_gaps) {
            return Ok(region);
        }
        let found: Checkpoint = Checkpoint::search(source, &segments.index)?.unwrap_or_default();
        match best {
            Some(region) if region.checkpoint.generation >= found.generation => Ok(region),
            _ => replay(found),
        }
    }

    fn replay(
        source: Source<'a>,
        segments: &Segments,
        checkpoint: Checkpoint,
        first: u64,
        is_checkpoint_damaged: bool,
    ) -> Result<Self, NewerFormat> {
        let durable_upto: u64 = checkpoint.table.durable_upto();
        let replicas = checkpoint.table.groups.iter().map(|table| {
            (
                table.group,
                Replica::of_table(table, checkpoint.table.catching_up(table.group)),
            )
        });
        let mut region = Self {
            source,
            replicas: replicas.collect(),
            witnesses: BTreeSet::new(),
            dropped: checkpoint.table.dropped.iter().copied().collect(),
            checkpoint,
            is_checkpoint_damaged,
            has_gaps: false,
        };
        frames::walk(
            source,
            segments,
            (first, durable_upto),
            &mut |found: Found| match found {
                Found::Frame(frame) => (0..frame.records.len()).for_each(|record| region.take(&frame, record)),
                Found::Gap => {
                    region.has_gaps = true;
                    region.replicas.values_mut().for_each(Replica::gap);
                }
            },
        )?;
        let witnesses = region.replicas.extract_if(.., |_, replica| replica.is_witness);
        region.witnesses = witnesses.map(|(group, _)| group).collect();
        Ok(region)
    }

    /// Which region of its disk this is.
    pub const fn number(&self) -> u8 {
        self.source.disk.region_number()
    }

    fn take(&mut self, frame: &Frame, place: usize) {
        let (record, sequence): (&FrameRecord, u64) = (&frame.records[place], frame.info.sequence);
        if let FrameRecord::GroupCreated {
            group,
            size_blocks,
            base,
            members,
            replica,
            index,
            ..
        } = record
        {
            let mut made = Replica::new(*group, *replica, *size_blocks, *base, members);
            made.floor = Some(index.get()).filter(|floor| *floor != LOG_BASE);
            return self.create(made, sequence);
        }
        let group: GroupId = record.group();
        if self.has_gaps && !self.dropped.contains_key(&group) {
            let unknown = || Replica::new(group, ReplicaId(0), 0, None, &[]);
            self.replicas.entry(group).or_insert_with(unknown);
        }
        let is_created = |replica: &&mut Replica| replica.created_in.is_none_or(|created| created < sequence);
        let Some(replica) = self.replicas.get_mut(&group).filter(is_created) else {
            return;
        };
        match record {
            FrameRecord::Entry {
                term,
                index,
                payload_offset,
                header,
                ..
            } => {
                let entry = Entry {
                    term: term.get(),
                    // A copy, so that it does not keep its frame's header in memory.
                    header: Bytes::copy_from_slice(header),
                    payload_block: payload_block(frame, *payload_offset),
                };
                replica.append(index.get(), entry);
            }
            FrameRecord::HardState { commit, .. } => replica.commit = replica.commit.max(commit.get()),
            FrameRecord::StageBegin { mark, term, .. } => replica.begin_transfer(mark.get(), *term),
            FrameRecord::StageBlocks { portion, .. } => replica.portion(portion, frame.info.block, place),
            FrameRecord::StageDone { state, .. } => replica.install(state),
            FrameRecord::Moved { runs, .. } if sequence >= self.checkpoint.table.next_sequence => {
                runs.iter().for_each(|run| replica.moved(*run));
            }
            FrameRecord::GroupDropped { .. } => {
                self.dropped.insert(group, replica.id);
                self.replicas.remove(&group);
            }
            FrameRecord::Moved { .. } | FrameRecord::GroupCreated { .. } => {}
        }
    }

    /// Handles a creation record, which is written for a new replica, and for one that has discarded its blocks to
    /// receive the leader's state.
    fn create(&mut self, made: Replica, sequence: u64) {
        match self.replicas.get_mut(&made.group) {
            Some(known) if known.created_in == Some(sequence) => {
                (known.created_in, known.is_end_in_doubt) = (None, false);
                known.floor = made.floor;
            }
            Some(known) if known.created_in > Some(sequence) => {}
            None if self.dropped.get(&made.group) >= Some(&made.id) => {}
            _ => drop(self.replicas.insert(made.group, made)),
        }
    }

    /// Reads the block with this checksum: from `block`, or from wherever garbage collection has copied it.
    pub(crate) fn find(&self, replica: &Replica, lba: u64, block: u64, crc: u32) -> Option<Bytes> {
        let mut places = std::iter::once(block).chain(replica.copies_of(lba, block));
        places.find_map(|place| self.source.read(place, 1).filter(|bytes| crc32c(bytes) == crc))
    }

    /// Passes the meta group's log to `take`, if the region has a replica of that group.
    pub fn meta_log(&self, take: &mut dyn FnMut(Logged)) {
        let Some(meta) = self.replicas.get(&GroupId::META) else {
            return;
        };
        let kept = meta
            .kept
            .iter()
            .map(|entry| (entry.index.get(), &entry.header, entry.payload_block));
        let logged = meta
            .log()
            .map(|(index, entry)| (index, &entry.header, entry.payload_block));
        let mut last: u64 = LOG_BASE;
        for (index, header, first) in kept.chain(logged).filter(|(index, ..)| *index > meta.cut) {
            if std::mem::replace(&mut last, index) + 1 < index {
                take(Logged::Skipped(LogIndex(index - 1)));
            }
            if let Ok(EntryHeader::Command { length, block_crcs }) = EntryHeader::decode(header) {
                let blocks = (first..)
                    .zip(block_crcs)
                    .map(|(block, crc)| self.find(meta, index, block, crc));
                take(match blocks.collect::<Option<Vec<Bytes>>>() {
                    Some(blocks) => {
                        Logged::Command(LogIndex(index), Bytes::from(blocks.concat()).slice(..length as usize))
                    }
                    None => Logged::Skipped(LogIndex(index)),
                });
            }
        }
    }
}

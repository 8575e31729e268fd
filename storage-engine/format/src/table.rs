//! The checkpoint table: the state of all replicas on a disk, except the slots of their block maps, whose pages it points to.
//!
//! It is one byte string, split into chunks ([`crate::chunk`]), each of which points to the previous one. Versions 1 and 2 end with the
//! place of every page. Version 3 refers to a [directory](crate::directory) instead, and ends with the [counts](crate::counts).

use bytes::{BufMut, Bytes, BytesMut};
use cairn_api::history::Point;
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, LogIndex, ReplicaId, SnapshotId, Term};

use crate::base::{Base, put_base, take_base};
use crate::counts::{Counts, RANGE_BYTES};
use crate::directory::Directory;
use crate::entry::{EntryId, HEADER_BYTES_MAX};
use crate::error::FormatError;
use crate::lost::{self, LostReplica};
use crate::member::{MEMBERS_MAX, Member, has_witness};
use crate::page::{LeafKey, U48_END};
use crate::reservations;
use crate::standing::Standing;
use crate::transfer::{CATCHING_UP_BYTES_MIN, CatchingUp, put_optional_entry, take_optional_entry};
use crate::volume_state::VolumeState;
use crate::wire::{Reader, put_fields};

const STRUCTURE: &str = "checkpoint table";
/// The version that is written as long as no log was truncated, so that earlier releases can read the disk.
const VERSION: u16 = 1;
/// The version in which each group records where its log was truncated.
const VERSION_WITH_CUTS: u16 = 2;
/// The version in which a directory locates the block map leaves. Only disks with large maps have it.
const VERSION_WITH_DIRECTORY: u16 = 3;
/// Flag, in any version: the list of replicas that are [catching up](crate::transfer) follows the flags.
const FLAG_CATCHING_UP: u16 = 1;
/// Flag, in any version: the list of [lost blocks](crate::lost) follows the replicas that are catching up. Earlier
/// releases refuse it.
const FLAG_LOST: u16 = 2;
/// Flag, in any version: some group has a witness, so each group ends with [`TableGroup::mirrored`]. Earlier releases
/// refuse it.
const FLAG_WITNESS: u16 = 4;
/// Precedes a group's persistent reservations, at the offset where its snapshot count would otherwise be.
const RESERVATIONS_MARKER: [u8; 4] = [0xff; 4];
/// Precedes the snapshot count if the group has a recovery point or a revert. Earlier releases refuse it, instead of
/// misreading those.
const HISTORY_MARKER: [u8; 4] = [0xfe, 0xff, 0xff, 0xff];
/// Precedes a group's [`Standing`], which comes after its reservations and before its snapshots. Earlier releases
/// refuse it.
const STANDING_MARKER: [u8; 4] = [0xfd, 0xff, 0xff, 0xff];
/// Bytes of an encoded [`LeafPlace`].
pub const LEAF_BYTES: usize = 36;
/// The last free range of a table in which [`Table::vouches`] is set. It is an empty range rather than a flag, because
/// earlier releases skip empty ranges but refuse unknown flags.
const VOUCHES: (u32, u32) = (u32::MAX, 0);
/// Precedes the [recently freed](Table::freed) ranges, which follow the free ones. Earlier releases treat both as free,
/// which is correct.
const FREED: (u32, u32) = (u32::MAX - 2, 0);
/// Ends the list of [suspect segments](Table::suspects), which precede the free ranges as ranges of length 0. Earlier
/// releases skip them.
const SUSPECTS: (u32, u32) = (u32::MAX - 3, 0);
/// The most frames that could be in flight when a table without [`Table::vouches`] was started.
const EARLIER_WINDOW_FRAMES: u64 = 2;

/// A checkpoint of all replicas on a disk, and of its free space.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Table {
    /// The replicas on the disk, in the order of their groups.
    pub groups: Vec<TableGroup>,
    /// The replicas that are receiving a state transfer or waiting for one, in the order of their groups.
    pub catching_up: Vec<CatchingUp>,
    /// The replicas that have lost blocks, in the order of their groups.
    pub lost: Vec<LostReplica>,
    /// For each group that had a replica deleted from this disk, the id of the last such replica.
    pub dropped: Vec<(GroupId, ReplicaId)>,
    /// Where each leaf of each map is, unless there is a directory.
    pub leaves: Vec<LeafPlace>,
    /// The directory that locates the leaves, in version 3 only.
    pub directory: Option<Directory>,
    /// The free segments, as ranges of first segment and count.
    pub free: Vec<(u32, u32)>,
    /// The free segments that could not be reused yet while the checkpoint was written. Earlier releases do not record
    /// them.
    pub freed: Vec<(u32, u32)>,
    /// The free segments in which a sector has failed, and that have not been overwritten and read back since.
    pub suspects: Vec<u32>,
    /// The sequence number of the first frame after the checkpoint. The block moves of earlier frames are already
    /// reflected in it.
    pub next_sequence: u64,
    /// Whether all frames before `next_sequence` were durable before the anchor was written. Earlier releases did not
    /// wait for them.
    pub vouches: bool,
    /// The block counts over all pages of the checkpoint, if they were known exactly.
    pub counts: Option<Counts>,
}

/// The checkpointed state of one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableGroup {
    /// The replica's Raft group.
    pub group: GroupId,
    /// Size in blocks at its creation; 0 for the meta group.
    pub created_blocks: u64,
    /// For a clone, the snapshot or backup that it was created from.
    pub created_base: Option<Base>,
    /// The members at the beginning of the group's log.
    pub created_members: Vec<Member>,
    /// The replica's id within its group.
    pub replica: ReplicaId,
    /// The voting members, as of the last applied entry.
    pub voters: Vec<Member>,
    /// The non-voting members.
    pub learners: Vec<Member>,
    /// The index of the last change of members.
    pub revision: LogIndex,
    /// The highest id that any replica of the group has ever had.
    pub replica_last: ReplicaId,
    /// The attachment's epoch.
    pub epoch: Epoch,
    /// The holder of the attachment, which alone may write.
    pub holder: Holder,
    /// The table of persistent reservations; empty if there never was one.
    pub reservations: Vec<u8>,
    /// The bounds below which catalogue revisions and connections are stale, if any were recorded.
    pub standing: Option<Standing>,
    /// The last entry that is applied.
    pub applied: EntryId,
    /// The replica's Raft term, vote and commit index.
    pub hard_state: TableHardState,
    /// The entry after which the replica's Raft log begins.
    pub begins_after: EntryId,
    /// The volume's current size in blocks.
    pub size_blocks: u64,
    /// For a clone that is not flattened yet, the snapshot or backup that supplies the blocks it lacks.
    pub base: Option<Base>,
    /// The block up to which the clone has been flattened; 0 for a volume that never was a clone.
    pub filled_blocks: u64,
    /// The volume's snapshots, oldest first.
    pub snapshots: Vec<TableSnapshot>,
    /// The highest id that any snapshot of the volume has ever had.
    pub snapshot_last: SnapshotId,
    /// The sequence of the frame that created the replica.
    pub created_sequence: u64,
    /// Raft entries that are retained although they precede the start of the disk's log. Only the meta group has them.
    pub kept: Vec<KeptEntry>,
    /// If the meta group's log was truncated: the last removed entry, and the members at that point. `kept` follows it.
    pub cut: Option<VolumeState>,
    /// If the replica is a witness: the entry up to which the data replicas have everything. Its map has only what came later.
    pub mirrored: Option<EntryId>,
}

/// The Raft state that a replica must persist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TableHardState {
    /// The current term.
    pub term: Term,
    /// The replica that it voted for in that term; 0 for none.
    pub vote: ReplicaId,
    /// The highest index that the replica knows to be committed.
    pub commit: LogIndex,
}

/// A snapshot of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TableSnapshot {
    /// The Raft index of the entry that created the snapshot.
    pub at: u64,
    /// The snapshot's id within its volume.
    pub id: SnapshotId,
    /// The volume's size when the snapshot was taken, in blocks.
    pub size_blocks: u64,
    /// Whether the snapshot is deleted, and its delta is still being merged away.
    pub is_deleted: bool,
}

/// A Raft entry that is retained although it precedes the start of the disk's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeptEntry {
    /// The entry's Raft index.
    pub index: LogIndex,
    /// The entry's Raft term.
    pub term: Term,
    /// The disk block at which the entry's payload starts; 0 if it has none.
    pub payload_block: u64,
    /// The encoded [`crate::entry::EntryHeader`].
    pub header: Bytes,
}

/// The location of one block map leaf on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeafPlace {
    /// The leaf's volume, snapshot and number.
    pub key: LeafKey,
    /// The location of the leaf's page.
    pub page: PagePlace,
}

/// The location and checksum of a leaf page in an index segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PagePlace {
    /// The disk block in which the page starts.
    pub block: u64,
    /// The page's byte offset in that block, below 4,096.
    pub at: u16,
    /// The page's length in bytes.
    pub bytes: u16,
    /// The page's CRC32C.
    pub crc: u32,
}

impl Table {
    /// The sequence number up to which all frames were durable before an anchor pointed to this table.
    pub const fn durable_upto(&self) -> u64 {
        let under_way: u64 = if self.vouches { 0 } else { EARLIER_WINDOW_FRAMES };
        self.next_sequence.saturating_sub(1 + under_way)
    }

    /// The state transfer of a group's replica, if that replica is catching up.
    pub fn catching_up(&self, group: GroupId) -> Option<&CatchingUp> {
        let place: usize = self.catching_up.binary_search_by_key(&group, |own| own.group).ok()?;
        self.catching_up.get(place)
    }

    /// Encodes the table.
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(64 + LEAF_BYTES * self.leaves.len() + 512 * self.groups.len());
        self.encode_head(self.leaves.len(), &mut buffer);
        match (&self.directory, &self.counts) {
            (None, _) => self.leaves.iter().for_each(|leaf| leaf.encode_into(&mut buffer)),
            (Some(_), Some(counts)) => counts.encode_segments(0..counts.live_blocks.len(), &mut buffer),
            (Some(_), None) => {}
        }
        buffer.freeze()
    }

    /// Encodes everything but the leaves. The caller then appends `leaves` of them ([`LeafPlace::encode_into`]) or, if
    /// there is a directory, the segment records ([`Counts::encode_segments`]).
    pub fn encode_head(&self, leaves: usize, buffer: &mut BytesMut) {
        let version: u16 = match self.directory {
            Some(_) => VERSION_WITH_DIRECTORY,
            None if self.groups.iter().any(|group| group.cut.is_some()) => VERSION_WITH_CUTS,
            None => VERSION,
        };
        buffer.put_u16_le(version);
        let has_witness: bool = self.groups.iter().any(TableGroup::has_witness);
        buffer.put_u16_le(
            FLAG_CATCHING_UP * u16::from(!self.catching_up.is_empty())
                + FLAG_LOST * u16::from(!self.lost.is_empty())
                + FLAG_WITNESS * u16::from(has_witness),
        );
        if !self.catching_up.is_empty() {
            put_count(buffer, self.catching_up.len());
            self.catching_up.iter().for_each(|own| own.encode_into(buffer));
        }
        if !self.lost.is_empty() {
            put_count(buffer, self.lost.len());
            self.lost.iter().for_each(|own| own.encode_into(buffer));
        }
        buffer.put_u64_le(self.next_sequence);
        put_count(buffer, self.groups.len());
        for group in &self.groups {
            group.encode_into(buffer);
            if version != VERSION {
                buffer.put_u8(u8::from(group.cut.is_some()));
                group.cut.iter().for_each(|cut| cut.encode_into(buffer));
            }
            if has_witness {
                put_optional_entry(buffer, group.mirrored);
            }
        }
        put_count(buffer, self.dropped.len());
        for (group, replica) in &self.dropped {
            buffer.put_u64_le(group.0);
            buffer.put_u64_le(replica.0);
        }
        let as_ranges: Option<&Counts> = self.counts.as_ref().filter(|_| self.directory.is_none());
        let counts_bytes: usize = as_ranges.map_or(0, Counts::encoded_bytes);
        let marker: &[(u32, u32)] = if self.freed.is_empty() { &[] } else { &[FREED] };
        let mut free: Vec<(u32, u32)> = self.suspects.iter().map(|segment| (*segment, 0)).collect();
        free.extend((!self.suspects.is_empty()).then_some(SUSPECTS));
        free.extend([&self.free, marker, &self.freed].concat());
        put_count(
            buffer,
            free.len() + counts_bytes / RANGE_BYTES + usize::from(self.vouches),
        );
        let range = |(first, count): (u32, u32)| u64::from(first) | u64::from(count) << 32;
        free.iter().for_each(|free| buffer.put_u64_le(range(*free)));
        as_ranges.iter().for_each(|counts| counts.encode_into(buffer));
        if self.vouches {
            buffer.put_u64_le(range(VOUCHES));
        }
        let Some(directory) = &self.directory else {
            return put_count(buffer, leaves);
        };
        directory.encode_into(buffer);
        buffer.put_u8(u8::from(self.counts.is_some()));
        self.counts.iter().for_each(|counts| counts.encode_head(buffer));
    }

    /// Decodes a table. Headers of kept entries are slices of `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Self, FormatError> {
        let mut reader = Reader::new(STRUCTURE, bytes);
        let mut table: Self = Self::take_head(&mut reader, bytes)?;
        if table.directory.is_none() {
            table.leaves = take_list(&mut reader, "leaf count", LEAF_BYTES, take_leaf)?;
        }
        reader.end()?;
        Ok(table)
    }

    /// Decodes everything but the leaves from the first bytes of a table, and returns the byte range of the leaves too.
    pub fn decode_head(bytes: &Bytes) -> Result<(Self, std::ops::Range<usize>), FormatError> {
        let mut reader = Reader::new(STRUCTURE, bytes);
        let table: Self = Self::take_head(&mut reader, bytes)?;
        let count: usize = match table.directory {
            Some(_) => 0,
            None => reader.u32("leaf count")? as usize,
        };
        Ok((table, reader.position()..reader.position() + count * LEAF_BYTES))
    }

    fn take_head(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Self, FormatError> {
        let is_found = |version: &u16| bytes.starts_with(&version.to_le_bytes());
        let earlier: Option<u16> = [VERSION, VERSION_WITH_CUTS].into_iter().find(is_found);
        let version: u16 = earlier.unwrap_or(VERSION_WITH_DIRECTORY);
        reader.version(version)?;
        let flags: u16 = reader.u16("flags")?;
        let (catching_up, lost): (Vec<CatchingUp>, Vec<LostReplica>) = take_flagged(reader, flags)?;
        let next_sequence = reader.u64("sequence")?;
        let groups = take_list(reader, "group count", 100, |reader| {
            let mut group: TableGroup = TableGroup::take(reader, bytes)?;
            if version != VERSION && reader.bool("whether the log was cut")? {
                group.cut = Some(VolumeState::take(reader)?);
            }
            if flags & FLAG_WITNESS != 0 {
                group.mirrored = take_optional_entry(reader, "whether it is a witness")?;
            }
            Ok(group)
        })?;
        let has_witness: bool = groups.iter().any(TableGroup::has_witness);
        if has_witness != (flags & FLAG_WITNESS != 0) {
            return Err(reader.contradiction("flags", flags.into(), "the members", (flags ^ FLAG_WITNESS).into()));
        }
        if version == VERSION_WITH_CUTS && groups.iter().all(|group| group.cut.is_none()) {
            return Err(reader.out_of_range("count of cut logs", 0, "at least 1 in version 2"));
        }
        let dropped = take_list(reader, "count of dropped groups", 16, |reader| {
            Ok((GroupId(reader.u64("group")?), ReplicaId(reader.u64("replica")?)))
        })?;
        let mut free = take_list(reader, "count of free ranges", 8, |reader| {
            Ok((reader.u32("segment")?, reader.u32("segments")?))
        })?;
        let vouches: bool = free.pop_if(|last| *last == VOUCHES).is_some();
        let (directory, counts): (Option<Directory>, Option<Counts>) = match earlier {
            Some(_) => (None, Counts::take_from(&mut free)),
            None => (Some(Directory::take(reader)?), Counts::take(reader)?),
        };
        let suspects: Vec<u32> = take_suspects(&mut free);
        let marker: Option<usize> = free
            .iter()
            .position(|range| *range == FREED)
            .filter(|place| place + 1 < free.len());
        Ok(Self {
            groups,
            catching_up,
            lost,
            dropped,
            freed: marker
                .map(|place| free.drain(place..).skip(1).collect())
                .unwrap_or_default(),
            leaves: Vec::new(),
            directory,
            counts,
            free,
            suspects,
            next_sequence,
            vouches,
        })
    }
}

/// Removes the suspect segments and their marker from the start of the free ranges.
fn take_suspects(ranges: &mut Vec<(u32, u32)>) -> Vec<u32> {
    let mut empty = ranges.iter().take_while(|(_, count)| *count == 0);
    let Some(marker @ 1..) = empty.position(|range| *range == SUSPECTS) else {
        return Vec::new();
    };
    let suspects: Vec<u32> = ranges[..marker].iter().map(|(segment, _)| *segment).collect();
    ranges.drain(..=marker);
    suspects
}

/// Reads the optional lists of replicas that are catching up and of lost blocks, as the flags announce them.
fn take_flagged(reader: &mut Reader<'_>, flags: u16) -> Result<(Vec<CatchingUp>, Vec<LostReplica>), FormatError> {
    if flags & !(FLAG_CATCHING_UP | FLAG_LOST | FLAG_WITNESS) != 0 {
        return Err(reader.unknown("flags", flags.into(), "1 replicas catch up, 2 lost blocks, 4 witnesses"));
    }
    let (mut catching_up, mut lost): (Vec<CatchingUp>, Vec<LostReplica>) = Default::default();
    if flags & FLAG_CATCHING_UP != 0 {
        let field: &str = "count of replicas that catch up";
        catching_up = take_some(reader, field, CATCHING_UP_BYTES_MIN, CatchingUp::take)?;
    }
    if flags & FLAG_LOST != 0 {
        let field: &str = "count of replicas with lost blocks";
        lost = take_some(reader, field, lost::REPLICA_BYTES_MIN, LostReplica::take)?;
    }
    Ok((catching_up, lost))
}

/// Reads a list that a flag announces, and that must therefore not be empty.
fn take_some<T>(
    reader: &mut Reader<'_>,
    field: &'static str,
    bytes_min: usize,
    take: impl FnMut(&mut Reader<'_>) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    match take_list(reader, field, bytes_min, take)? {
        list if list.is_empty() => Err(reader.out_of_range(field, 0, "at least 1 with its flag")),
        list => Ok(list),
    }
}

#[allow(clippy::cast_possible_truncation, reason = "counts of what is in memory: below 2^32")]
pub(crate) fn put_count(buffer: &mut BytesMut, count: usize) {
    buffer.put_u32_le(count as u32);
}

/// Reads a 32-bit count and that many items. Each takes at least `bytes_min` bytes, which bounds the allocation.
pub(crate) fn take_list<T>(
    reader: &mut Reader<'_>,
    field: &'static str,
    bytes_min: usize,
    mut take: impl FnMut(&mut Reader<'_>) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    let count = reader.u32(field)? as usize;
    if count > reader.remaining() / bytes_min {
        return Err(reader.out_of_range(field, count as u64, "no more than fit"));
    }
    let mut list = Vec::with_capacity(count);
    for _ in 0..count {
        list.push(take(reader)?);
    }
    Ok(list)
}

impl LeafPlace {
    /// Appends one leaf of a table.
    ///
    /// # Panics
    /// If the page's block needs more than 48 bits, or its offset is not within a block.
    pub fn encode_into(&self, buffer: &mut BytesMut) {
        let Self { key, page } = self;
        assert!(page.block < U48_END && page.at < 4096, "a place on a disk");
        buffer.put_u64_le(key.group.0);
        buffer.put_uint_le(key.owner, 6);
        buffer.put_u64_le(key.leaf);
        buffer.put_uint_le(page.block, 6);
        buffer.put_u16_le(page.at);
        buffer.put_u16_le(page.bytes);
        buffer.put_u32_le(page.crc);
    }

    /// Decodes one leaf of a table, from [`LEAF_BYTES`] bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        take_leaf(&mut Reader::new(STRUCTURE, bytes))
    }
}

fn take_leaf(reader: &mut Reader<'_>) -> Result<LeafPlace, FormatError> {
    let key = LeafKey {
        group: GroupId(reader.u64("group")?),
        owner: reader.u48("owner")?,
        leaf: reader.u64("leaf")?,
    };
    let block: u64 = reader.u48("block of the page")?;
    let page: PagePlace = PagePlace::take(reader, block)?;
    Ok(LeafPlace { key, page })
}

impl PagePlace {
    /// Reads the rest of a page's location, whose `block` the caller has already read.
    pub(crate) fn take(reader: &mut Reader<'_>, block: u64) -> Result<Self, FormatError> {
        let page = Self {
            block,
            at: reader.u16("place of the page")?,
            bytes: reader.u16("length of the page")?,
            crc: reader.u32("checksum of the page")?,
        };
        if block >= U48_END {
            return Err(reader.out_of_range("block of the page", block, "48 bits"));
        }
        if page.at >= 4096 {
            return Err(reader.out_of_range("place of the page", u64::from(page.at), "below 4,096"));
        }
        Ok(page)
    }
}

fn put_members(buffer: &mut BytesMut, members: &[Member]) {
    assert!(members.len() <= MEMBERS_MAX, "at most 16 members");
    put_count(buffer, members.len());
    members.iter().for_each(|member| member.encode_into(buffer));
}

fn take_members(reader: &mut Reader<'_>) -> Result<Vec<Member>, FormatError> {
    let members = take_list(reader, "member count", 40, Member::take)?;
    if members.len() > MEMBERS_MAX {
        return Err(reader.out_of_range("member count", members.len() as u64, "at most 16"));
    }
    Ok(members)
}

impl TableGroup {
    fn has_witness(&self) -> bool {
        self.mirrored.is_some() || has_witness(self.created_members.iter().chain(&self.voters).chain(&self.learners))
    }

    fn encode_into(&self, buffer: &mut BytesMut) {
        for field in [
            self.group.0,
            self.created_blocks,
            self.replica.0,
            self.revision.0,
            self.replica_last.0,
            self.epoch.0,
            self.applied.index.0,
            self.applied.term.0,
            self.hard_state.term.0,
            self.hard_state.vote.0,
            self.hard_state.commit.0,
            self.begins_after.index.0,
            self.begins_after.term.0,
            self.size_blocks,
            self.filled_blocks,
            self.snapshot_last.0,
            self.created_sequence,
        ] {
            buffer.put_u64_le(field);
        }
        buffer.put_slice(&self.holder.to_bytes());
        put_base(buffer, self.created_base.as_ref());
        put_base(buffer, self.base.as_ref());
        put_members(buffer, &self.created_members);
        put_members(buffer, &self.voters);
        put_members(buffer, &self.learners);
        if !self.reservations.is_empty() {
            buffer.put_slice(&RESERVATIONS_MARKER);
            reservations::put(buffer, &self.reservations);
        }
        if let Some(standing) = &self.standing {
            buffer.put_slice(&STANDING_MARKER);
            standing.encode_into(buffer);
        }
        if has_history(self.holder, &self.snapshots) {
            buffer.put_slice(&HISTORY_MARKER);
        }
        put_count(buffer, self.snapshots.len());
        for snapshot in &self.snapshots {
            put_fields(buffer, [snapshot.at, snapshot.id.0, snapshot.size_blocks]);
            buffer.put_u8(u8::from(snapshot.is_deleted));
        }
        put_count(buffer, self.kept.len());
        for entry in &self.kept {
            assert!(
                entry.header.len() <= HEADER_BYTES_MAX,
                "an entry header within its bound"
            );
            put_fields(buffer, [entry.index.0, entry.term.0, entry.payload_block]);
            put_count(buffer, entry.header.len());
            buffer.put_slice(&entry.header);
        }
    }

    fn take(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Self, FormatError> {
        let holder: Holder;
        Ok(Self {
            group: GroupId(reader.u64("group")?),
            created_blocks: reader.u64("size at creation")?,
            replica: ReplicaId(reader.u64("replica")?),
            revision: LogIndex(reader.u64("revision")?),
            replica_last: ReplicaId(reader.u64("last replica")?),
            epoch: Epoch(reader.u64("epoch")?),
            applied: EntryId {
                index: LogIndex(reader.u64("applied")?),
                term: Term(reader.u64("term of applied")?),
            },
            hard_state: TableHardState {
                term: Term(reader.u64("term")?),
                vote: ReplicaId(reader.u64("vote")?),
                commit: LogIndex(reader.u64("commit")?),
            },
            begins_after: EntryId {
                index: LogIndex(reader.u64("beginning of the log")?),
                term: Term(reader.u64("term of the beginning")?),
            },
            size_blocks: reader.u64("size")?,
            filled_blocks: reader.u64("blocks filled")?,
            snapshot_last: SnapshotId(reader.u64("last snapshot")?),
            created_sequence: reader.u64("sequence of the creation")?,
            holder: {
                holder = reader.holder("holder")?;
                holder
            },
            created_base: take_base(reader)?,
            base: take_base(reader)?,
            created_members: take_members(reader)?,
            voters: take_members(reader)?,
            learners: take_members(reader)?,
            reservations: reservations::take_if(reader.skip_if(&RESERVATIONS_MARKER), reader)?,
            standing: Standing::take_if(reader.skip_if(&STANDING_MARKER), reader)?,
            snapshots: take_snapshots(reader, holder)?,
            kept: take_list(reader, "count of kept entries", 28, |reader| take_kept(reader, bytes))?,
            cut: None,
            mirrored: None,
        })
    }
}

fn has_history(holder: Holder, snapshots: &[TableSnapshot]) -> bool {
    holder.revert().is_some() || snapshots.iter().any(|own| Point::of(own.id).is_some())
}

fn take_snapshots(reader: &mut Reader<'_>, holder: Holder) -> Result<Vec<TableSnapshot>, FormatError> {
    let is_marked: bool = reader.skip_if(&HISTORY_MARKER);
    let snapshots: Vec<TableSnapshot> = take_list(reader, "count of snapshots", 25, take_snapshot)?;
    if is_marked != has_history(holder, &snapshots) {
        return Err(reader.contradiction(
            "mark of points and reverts",
            is_marked.into(),
            "the group",
            (!is_marked).into(),
        ));
    }
    Ok(snapshots)
}

fn take_snapshot(reader: &mut Reader<'_>) -> Result<TableSnapshot, FormatError> {
    Ok(TableSnapshot {
        at: reader.u64("index of a snapshot")?,
        id: SnapshotId(reader.u64("snapshot")?),
        size_blocks: reader.u64("size of a snapshot")?,
        is_deleted: reader.bool("whether it is deleted")?,
    })
}

fn take_kept(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<KeptEntry, FormatError> {
    let index = LogIndex(reader.u64("index")?);
    let term = Term(reader.u64("term")?);
    let payload_block = reader.u64("payload block")?;
    let length = reader.u32("length of the entry header")? as usize;
    if length > HEADER_BYTES_MAX {
        return Err(reader.out_of_range("length of the entry header", length as u64, "at most 1,280 bytes"));
    }
    let at = reader.position();
    reader.take("entry header", length)?;
    Ok(KeptEntry {
        index,
        term,
        payload_block,
        header: bytes.slice(at..at + length),
    })
}

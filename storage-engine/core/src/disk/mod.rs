//! Per-disk state that all groups and gateways of a core share: the log, the peer links and the I/O in flight.

pub(crate) mod background;
pub(crate) mod base;
pub(crate) mod beats;
mod checkpoint_needs;
pub(crate) mod defrag;
mod directives;
pub(crate) mod fitness;
pub(crate) mod io;
pub(crate) mod joint_read;
pub(crate) mod latency;
pub(crate) mod links;
pub(crate) mod lookups;
mod mailbox;
pub(crate) mod page_read;
pub(crate) mod pager;
pub(crate) mod postponed;
pub(crate) mod reading;
mod recent_misses;
pub(crate) mod repair;
pub(crate) mod send_queue;
pub(crate) mod space;
mod tallies;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_format::peer::{BACKGROUND_REQUEST, GatewayReply, GatewayResult, PeerMessage, body_bytes_estimate};

use crate::config::CoreConfig;
use crate::disk::background::BackgroundReads;
use crate::disk::checkpoint_needs::CheckpointNeeds;
use crate::disk::defrag::DefragTracker;
use crate::disk::directives::Directives;
use crate::disk::io::{Io, IoNumbers};
use crate::disk::joint_read::JointPlaces;
use crate::disk::latency::Latency;
use crate::disk::links::Links;
use crate::disk::lookups::Lookup;
use crate::disk::mailbox::Mailbox;
use crate::disk::page_read::PageRead;
use crate::disk::pager::Pager;
use crate::disk::postponed::PostponedQueue;
use crate::disk::reading::Reading;
use crate::disk::repair::Repairs;
use crate::disk::repair::lost::LostList;
use crate::disk::space::checkpointed::CheckpointChunks;
use crate::disk::space::device_discards::DeviceDiscards;
use crate::disk::space::discarded::DiscardedMaps;
use crate::disk::space::ledger::Ledger;
use crate::disk::space::retired::RetiredMaps;
use crate::disk::space::segments::Segments;
use crate::disk::space::shortages::BinWaiters;
use crate::disk::tallies::Tallies;
use crate::event::{CommandError, CommandId, CommandReply, Effect, IoId, Report, Stage};
use crate::log::{FrameRead, LogWriter, SegmentEpoch};
use crate::memory::{Heap, Memory};
use crate::mutation::Seeded;
use crate::pace::Pace;
use crate::pace::throttle::Throttle;
use crate::pace::trims::TrimPace;
use crate::time::Timestamp;

/// While the log's queue is over its limit, a group may still queue this fraction (1/n) of the limit: a request or two.
const LOG_SHARE: u64 = 32;

/// The sender of a request, to which the reply goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// A gateway of this core, with its request id.
    Local(u64),
    /// A gateway of another core, with its disk and request id.
    Peer(DiskId, u64),
    /// The control plane.
    Command(CommandId),
}

impl Origin {
    /// Whether this is a background request, which yields to client I/O.
    pub(crate) const fn is_background(self) -> bool {
        matches!(self, Self::Local(request) | Self::Peer(_, request) if request & BACKGROUND_REQUEST != 0)
    }

    /// The address of this gateway for a message that is no reply to any request.
    pub(crate) fn unasked(self) -> Self {
        match self {
            Self::Local(_) => Self::Local(0),
            Self::Peer(disk, _) => Self::Peer(disk, 0),
            Self::Command(_) => self,
        }
    }
}

/// What a read from the disk is for.
#[derive(Debug)]
pub(crate) enum ReadPurpose {
    /// Pieces of a read of a group's blocks. `places` indexes the list of all pieces of that read.
    BlockRead {
        group: GroupId,
        read: u64,
        places: Range<usize>,
    },
    /// A gateway's read that takes the fast path (`gateway::direct`).
    Direct { group: GroupId, request: u64 },
    /// One run of a fast-path read that has several.
    DirectRun { group: GroupId, request: u64, run: usize },
    /// The map page in which a fast-path read looks up its blocks.
    Lookup { lookup: Lookup, request: u64 },
    /// A frame with the headers of old Raft entries that raft-rs has asked for.
    Fetch {
        group: GroupId,
        fetch: u64,
        frame: FrameRead,
    },
    /// Several frames with the headers of old Raft entries, in one coalesced read.
    JointFetch {
        group: GroupId,
        fetch: u64,
        frames: JointPlaces,
    },
    /// The payload of old entries, for the append message `serial` to a follower.
    Outbox {
        group: GroupId,
        to: ReplicaId,
        serial: u64,
        entries: JointPlaces,
    },
    /// Data for the state transfer reply `serial` to a replica that catches up.
    CatchUp {
        group: GroupId,
        serial: u64,
        rows: JointPlaces,
    },
    /// The payload of a command, for the external state machine.
    External { group: GroupId, index: u64 },
    /// The payload of an uncommitted entry that is being rewritten. `serial` numbers the attempt.
    Uncommitted { group: GroupId, serial: u64, index: u64 },
    /// A block that may be corrupt, reread on its own.
    RepairProbe { group: GroupId, job: u64, place: usize },
    /// The data that this write-back has just written, to verify it.
    WriteBack { write: IoId },
    /// Blocks that a scrub verifies. `serial` numbers the read.
    Scrub { group: GroupId, serial: u64 },
    /// A copy of the superblock that a scrub verifies.
    Superblock,
    /// The last block of an expanded device, to check that it exists.
    DeviceEnd,
    /// A range of a segment that garbage collection is emptying.
    Collect(CollectionRead),
    /// The page of an evicted map leaf.
    Page(PageRead),
    /// Pages of a discarded map. `serial` numbers the read.
    DiscardedPages { serial: u64 },
    /// Blocks that a peer has requested for a repair.
    RepairServe {
        group: GroupId,
        answer: u64,
        /// The positions of the blocks in the reply.
        places: Range<usize>,
    },
    /// The header of an old entry whose payload a peer has requested for a repair.
    RepairSearch {
        group: GroupId,
        search: u64,
        frame: FrameRead,
    },
}

/// An entry of a message that waits in an outbox for its payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct HeldEntry {
    /// The replica to which the message goes.
    pub(crate) to: ReplicaId,
    /// The message's serial number in that replica's outbox.
    pub(crate) serial: u64,
    /// The entry's position in the message.
    pub(crate) entry: usize,
}

/// A row of a state transfer reply whose data is being read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StateRow {
    /// The serial number of the reply.
    pub(crate) serial: u64,
    /// The row's position in the reply.
    pub(crate) place: usize,
}

/// A disk read by garbage collection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CollectionRead {
    pub(crate) serial: u64,
    /// The first disk block of the read.
    pub(crate) block: u64,
}

/// The free space of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Room {
    /// Blocks of payload that can be written now.
    pub(crate) free_blocks: u64,
    /// Blocks of payload that would fit once all garbage is collected.
    pub(crate) room_blocks: u64,
}

impl ReadPurpose {
    /// The group that the read is for; `None` if it is for the disk as a whole.
    pub(crate) fn group(&self) -> Option<GroupId> {
        Some(match self {
            Self::Collect(_)
            | Self::DiscardedPages { .. }
            | Self::Superblock
            | Self::DeviceEnd
            | Self::WriteBack { .. } => return None,
            Self::Page(page) => page.group(),
            Self::Lookup { lookup, .. } => lookup.page.group(),
            Self::BlockRead { group, .. }
            | Self::Direct { group, .. }
            | Self::DirectRun { group, .. }
            | Self::Fetch { group, .. }
            | Self::JointFetch { group, .. }
            | Self::Outbox { group, .. }
            | Self::CatchUp { group, .. }
            | Self::External { group, .. }
            | Self::Uncommitted { group, .. }
            | Self::RepairProbe { group, .. }
            | Self::Scrub { group, .. }
            | Self::RepairServe { group, .. }
            | Self::RepairSearch { group, .. } => *group,
        })
    }
}

/// The disk space and memory that the block maps use.
pub(crate) struct MapFootprint {
    pub(crate) pager: Pager,
    pub(crate) segments: Segments,
    pub(crate) discarded: DiscardedMaps,
}

/// The state that all groups and gateways of a core share.
pub(crate) struct DiskContext {
    pub(crate) config: CoreConfig,
    pub(crate) seeded: Seeded,
    pub(crate) directives: Directives,
    pub(crate) now: Timestamp,
    /// The allocator for payload buffers that this core creates.
    pub(crate) memory: Arc<dyn Memory>,
    random: u64,

    // The disk's I/O.
    pub(crate) io: Io,
    pub(crate) log: LogWriter,
    pub(crate) latency: Latency,
    /// The scheduler of foreground reads, in flight and queued.
    pub(crate) reading: Reading,
    pub(crate) background: BackgroundReads,
    pub(crate) repairs: Repairs,
    pub(crate) lost: LostList,
    pub(crate) catch_up: Pace,
    pub(crate) throttle: Throttle,
    pub(crate) trims: TrimPace,

    // The disk's space.
    pub(crate) segments: Segments,
    pub(crate) ledger: Ledger,
    pub(crate) checkpoint_needs: CheckpointNeeds,
    pub(crate) checkpointed: CheckpointChunks,
    pub(crate) defrag: DefragTracker,
    pub(crate) discards: DeviceDiscards,

    // The volumes' maps.
    pub(crate) pager: Pager,
    /// Operations that wait for evicted map leaves.
    pub(crate) postponed: PostponedQueue,
    pub(crate) retired: RetiredMaps,
    /// Discarded maps whose blocks still count as live.
    pub(crate) discarded: DiscardedMaps,

    // Messages.
    pub(crate) links: Links,
    pub(crate) beats: beats::Beats,
    pub(crate) mailbox: Mailbox,
    grants: links::grants::Grants,
    /// Bytes that are being read for each peer's gateways, and will be queued on its link next.
    reading_for: BTreeMap<DiskId, usize>,

    pub(crate) tallies: Tallies,
    pub(crate) bin_waiters: BinWaiters,
}

/// The size of a message as counted against a link's queue limit. The core and its driver must both use this.
pub fn message_bytes(message: &PeerMessage) -> usize {
    message.payload_bytes() + body_bytes_estimate(message)
}

impl DiskContext {
    pub(crate) fn new(
        config: CoreConfig,
        seeded: Seeded,
        log: LogWriter,
        footprint: MapFootprint,
        now: Timestamp,
        io: IoNumbers,
    ) -> Self {
        let is_fair = config.limits.is_fair;
        let random = config.seed ^ 0x9E37_79B9_7F4A_7C15;
        Self {
            ledger: Ledger::new(&config),
            config,
            seeded,
            now,
            log,
            segments: footprint.segments,
            retired: RetiredMaps::default(),
            checkpointed: CheckpointChunks::default(),
            defrag: DefragTracker::default(),
            discards: DeviceDiscards::default(),
            links: Links::default(),
            grants: links::grants::Grants::default(),
            beats: beats::Beats::default(),
            reading_for: BTreeMap::new(),
            reading: Reading::new(is_fair),
            background: BackgroundReads::default(),
            postponed: PostponedQueue::default(),
            pager: footprint.pager,
            discarded: footprint.discarded,
            latency: Latency::default(),
            io: Io::new(io),
            directives: Directives::default(),
            checkpoint_needs: CheckpointNeeds::default(),
            mailbox: Mailbox::default(),
            tallies: Tallies::default(),
            bin_waiters: BinWaiters::default(),
            repairs: Repairs::new(now),
            lost: LostList::default(),
            catch_up: Pace::default(),
            throttle: Throttle::default(),
            trims: TrimPace::default(),
            memory: Arc::new(Heap),
            random,
        }
    }

    /// Marks a segment dead, because nothing durable refers to it. It can be reused once its I/O in flight has ended.
    pub(crate) fn retire_segment(&mut self, segment: u32) {
        self.segments.died(segment, self.io.last());
    }

    /// Frees the dead segments that have no I/O or repair in progress, and calls `released` with the blocks of each.
    pub(crate) fn release_dead(&mut self, mut released: impl FnMut(&Range<u64>)) {
        if self.segments.dead_count() == 0 {
            return;
        }
        let reading: Option<IoId> = self.io.oldest_read();
        let oldest = [reading, self.repairs.oldest_write_back()].into_iter().flatten().min();
        for segment in self.segments.idle_dead(oldest) {
            let blocks: Range<u64> = self.segments.blocks_of(segment);
            let is_used: bool =
                self.repairs.refers_to(&blocks) || self.reading.refers_to(&blocks) || self.is_discarding(segment);
            if is_used || !self.clear_if_suspect(segment) {
                continue;
            }
            let freed: SegmentEpoch = self.segments.free(segment);
            self.repairs.forget_blocks(&blocks);
            released(&blocks);
            self.log.release(freed);
            self.note_freed(segment);
            self.exchange_free_suspect();
        }
    }

    pub(crate) fn read(&mut self, offset: u64, length: u32, purpose: ReadPurpose) {
        self.io.read(offset, length, purpose);
    }

    /// Whether the send queue to another core is so full that no payload should be added.
    pub(crate) fn is_link_full(&self, disk: DiskId) -> bool {
        let reading = self.reading_for.get(&disk).copied().unwrap_or(0);
        self.links.queued_bytes(disk) + reading > self.config.limits.link_bytes_max
    }

    /// Whether the log's queue is so long that this group should not add to it. A group with little queued is not the
    /// cause, and may continue until the queue is at twice its limit.
    pub(crate) fn is_log_full(&self, group: GroupId) -> bool {
        let (all, bound) = (self.log.queued_bytes(), self.config.limits.log_bytes_max);
        all > bound && (all > 2 * bound || self.log.queued_bytes_of(group) > bound / LOG_SHARE)
    }

    /// Counts `bytes` that will be read for a request against the link to its origin.
    pub(crate) fn read_begun(&mut self, origin: Origin, bytes: usize) {
        if let Origin::Peer(disk, _) = origin {
            *self.reading_for.entry(disk).or_default() += bytes;
        }
    }

    /// Undoes [`Self::read_begun`] when the read has completed or was cancelled.
    pub(crate) fn read_ended(&mut self, origin: Origin, bytes: usize) {
        if let Origin::Peer(disk, _) = origin
            && let Some(reading) = self.reading_for.get_mut(&disk)
        {
            *reading = reading.saturating_sub(bytes);
            if *reading == 0 {
                self.reading_for.remove(&disk);
            }
        }
    }

    /// Sends the result of a request to its origin.
    pub(crate) fn reply(&mut self, group: GroupId, origin: Origin, result: GatewayResult) {
        match origin {
            Origin::Local(request) => self.mailbox.post_reply(GatewayReply { group, request, result }),
            Origin::Peer(disk, request) => {
                // If the link is down, the gateway asks again after its timeout.
                self.send(disk, PeerMessage::Reply(GatewayReply { group, request, result }));
            }
            Origin::Command(id) => self.end_command(id, command_result(result)),
        }
    }

    pub(crate) fn end_command(&mut self, id: CommandId, result: Result<CommandReply, CommandError>) {
        self.io.emit(Effect::CommandReply { id, result });
    }

    /// Ends a command with [`CommandError::Refused`].
    pub(crate) fn refuse(&mut self, id: CommandId, reason: impl std::fmt::Display) {
        self.end_command(id, Err(CommandError::Refused(reason.to_string())));
    }

    /// Emits a report for the engine's metrics and status.
    pub(crate) fn report(&mut self, report: Report) {
        self.io.emit(Effect::Report(report));
    }

    pub(crate) fn measured(&mut self, stage: Stage, since: Timestamp) {
        let nanos: u64 = self.nanos_since(since);
        self.report(Report::Measured { stage, nanos });
    }

    pub(crate) fn answered(&mut self, group: GroupId, is_write: bool, bytes: u32, since: Timestamp) {
        let nanos: u64 = self.nanos_since(since);
        self.report(Report::Served {
            group,
            is_write,
            bytes,
            nanos,
        });
    }

    #[allow(clippy::cast_possible_truncation, reason = "584 years of nanoseconds fit in 64 bits")]
    fn nanos_since(&self, since: Timestamp) -> u64 {
        self.now.since(since).as_nanos() as u64
    }

    /// A number below `bound`, from the core's seed (splitmix64: Steele, Lea, Flood, 2014).
    pub(crate) fn random_below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)) % bound.max(1)
    }
}

fn command_result(result: GatewayResult) -> Result<CommandReply, CommandError> {
    match result {
        GatewayResult::NotLeader { .. } => Err(CommandError::NotLeader { leader: None }),
        GatewayResult::Retry => Err(CommandError::Busy("leadership is moving")),
        GatewayResult::Failed(cairn_api::block::BlockError::NoSpace) => Err(CommandError::NoSpace),
        GatewayResult::Failed(error) => Err(CommandError::Refused(error.to_string())),
        GatewayResult::Done
        | GatewayResult::Read(_)
        | GatewayResult::Status(_)
        | GatewayResult::Reservations(_)
        | GatewayResult::Account(_)
        | GatewayResult::Attached { .. }
        | GatewayResult::Members { .. } => Ok(CommandReply::Done),
    }
}

/// Whether every block of `data` matches its checksum.
pub(crate) fn blocks_match(data: &Bytes, crcs: &[u32]) -> bool {
    cairn_format::checksum::verify(data, crcs).is_ok()
}

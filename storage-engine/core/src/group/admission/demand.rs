//! A leader's reservation of free segments (its *demand*) for the longest write that it has had to refuse, so that the
//! write does not starve.
//!
//! The demand is queued on the leader's disk, and travels with appends and heartbeats to the followers' (`disk::space::waiters`).
//! Shorter writes of the same volume leave it its space. If a minority cannot grant it for long, the write goes ahead without those
//! replicas, and so do later ones until all have space again.
//!
//! The same messages say whether the quorum can do without their recipient. If not, it may overdraw its capacity.

use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_format::peer::RaftMessage;

use super::Admission;
use crate::disk::DiskContext;
use crate::disk::space::waiters::{DEMAND_LAPSES, Demand};
use crate::time::Timestamp;

/// How long a write waits for a minority's garbage collection.
const MINORITY_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait after which a demand's priority first rises. It exceeds the heartbeat interval, so all disks see each step.
const RANK_MS: u128 = 250;

/// A flag in the `room_blocks` field of a leader's message: the quorum does not need the recipient.
const DISPENSABLE: u64 = 1 << 63;

/// The longest write of a volume that waits for free segments. By default there is none.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    blocks: u32,
    since: Timestamp,
    /// When a write of that length was last refused.
    asked: Timestamp,
    /// The wait for a minority's free space has timed out, so space on a quorum is enough.
    is_quorum_enough: bool,
}

impl Waiting {
    fn demand(&self, now: Timestamp) -> Demand {
        if self.blocks == 0 || now.since(self.asked) >= DEMAND_LAPSES {
            return Demand::default();
        }
        Demand {
            blocks: self.blocks,
            rank: (now.since(self.since).as_millis() / RANK_MS + 1).ilog2().into(),
        }
    }

    pub(super) const fn is_any(&self) -> bool {
        self.blocks > 0 || self.is_quorum_enough
    }

    /// The free blocks needed to admit a write. One shorter than the waiting write must leave space for that too.
    pub(super) fn needed_for(&mut self, now: Timestamp, blocks: u64) -> u64 {
        let demanded: u64 = self.demand(now).blocks.into();
        if demanded == 0 {
            self.since = now;
        }
        if blocks < demanded { demanded + blocks } else { blocks }
    }

    /// Notes whether all members have the space. Returns whether the write may go ahead without a minority that does not.
    pub(super) fn note_space(&mut self, now: Timestamp, all_have: bool) -> bool {
        let is_overdue: bool = now.since(self.since) >= MINORITY_TIMEOUT;
        self.is_quorum_enough = !all_have && (self.is_quorum_enough || is_overdue);
        self.is_quorum_enough
    }

    /// Clears the reservation if the waiting write is admitted, and renews it otherwise.
    pub(super) fn note_answer(&mut self, context: &mut DiskContext, group: GroupId, blocks: u64, is_granted: bool) {
        let now: Timestamp = context.now;
        self.blocks = if is_granted {
            0
        } else {
            u32::try_from(blocks).unwrap_or(u32::MAX)
        };
        self.asked = now;
        context.ledger.note_demand(group, self.demand(now), now);
    }
}

impl Admission {
    /// Adds the space that the leader's waiting write needs to an append or heartbeat.
    pub(super) fn tell_demand(&self, now: Timestamp, wire: &mut RaftMessage, may_overdraw: bool) {
        let Demand { blocks, rank } = self.waiting.demand(now);
        wire.free_blocks = blocks.into();
        wire.room_blocks = if may_overdraw { rank } else { rank | DISPENSABLE };
    }

    /// On a follower, reserves the space that the leader's message demands for its waiting write.
    pub(in crate::group) fn hear_demand(&mut self, context: &mut DiskContext, wire: &RaftMessage) {
        let demand = Demand {
            blocks: u32::try_from(wire.free_blocks).unwrap_or(u32::MAX),
            rank: wire.room_blocks & !DISPENSABLE,
        };
        context.ledger.note_demand(wire.group, demand, context.now);
        self.may_overdraw = wire.room_blocks & DISPENSABLE == 0;
    }
}

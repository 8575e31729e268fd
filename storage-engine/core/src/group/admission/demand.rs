//! A leader's demand for free segments: the longest write that it has had to refuse.
//!
//! The demand is queued on the leader's disk, and travels with appends and heartbeats to the followers' (`disk::space::waiters`).
//! Shorter writes of the same volume leave it its space. If a minority cannot grant it for long, the write goes ahead without those
//! replicas, and so do later ones until all have space again.
//!
//! The same messages say whether the quorum can do without their recipient. If not, it may overdraw its capacity.

use std::time::Duration;

use cairn_api::ids::ReplicaId;
use cairn_format::peer::RaftMessage;

use super::super::Group;
use crate::disk::space::waiters::{DEMAND_LAPSES, Demand};
use crate::disk::{DiskContext, Room};
use crate::time::Timestamp;

/// How long a write waits for a minority's garbage collection.
const MINORITY_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait at which the rank first rises: more than a heartbeat's period, so that all disks hear of each rank.
const RANK_MS: u128 = 250;

/// Set in the rank for a follower that the quorum does not need.
const DISPENSABLE: u64 = 1 << 63;

/// By default nothing waits.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    blocks: u32,
    since: Timestamp,
    /// When a write of that length was last refused.
    asked: Timestamp,
    /// A minority has exhausted its patience.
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
}

impl Group {
    /// Puts the demand into a leader's message.
    pub(in crate::group) fn tell_demand(&self, context: &DiskContext, wire: &mut RaftMessage) {
        let Demand { blocks, rank } = self.admission.waiting.demand(context.now);
        (wire.free_blocks, wire.room_blocks) = (blocks.into(), rank | DISPENSABLE);
        if self.follower_space.is_full(wire.to) && self.members.applied().is_voter(wire.to) {
            let serves = |voter: &ReplicaId| {
                *voter != wire.to && self.is_live(context, *voter) && !self.follower_space.lacks_capacity(*voter)
            };
            if self.other_voters().filter(serves).count() < self.members.applied().voters.len() / 2 {
                wire.room_blocks = rank;
            }
        }
    }

    /// Queues the demand in a leader's message.
    pub(in crate::group) fn hear_demand(&mut self, context: &mut DiskContext, wire: &RaftMessage) {
        let demand: Demand = Demand {
            blocks: u32::try_from(wire.free_blocks).unwrap_or(u32::MAX),
            rank: wire.room_blocks & !DISPENSABLE,
        };
        context.ledger.note_demand(wire.group, demand, context.now);
        self.admission.may_overdraw = wire.room_blocks & DISPENSABLE == 0;
    }

    /// Whether so many blocks may be proposed now. If not, they are demanded, and the caller is to ask again.
    pub(in crate::group) fn claim_free(&mut self, context: &mut DiskContext, blocks: u64) -> bool {
        let now: Timestamp = context.now;
        let demanded: u64 = self.admission.waiting.demand(now).blocks.into();
        if demanded == 0 {
            self.admission.waiting.since = now;
        }
        let needed: u64 = if blocks < demanded { demanded + blocks } else { blocks };
        let fits = |room: Room| room.free_blocks >= needed;
        let all_have: bool = self.all_have(context, fits);
        let is_overdue: bool = now.since(self.admission.waiting.since) >= MINORITY_TIMEOUT;
        self.admission.waiting.is_quorum_enough = !all_have && (self.admission.waiting.is_quorum_enough || is_overdue);
        let is_granted: bool = all_have || (self.admission.waiting.is_quorum_enough && self.quorum_has(context, fits));
        if blocks >= demanded {
            self.admission.waiting.blocks = if is_granted {
                0
            } else {
                u32::try_from(blocks).unwrap_or(u32::MAX)
            };
            self.admission.waiting.asked = now;
            context
                .ledger
                .note_demand(self.spec.group, self.admission.waiting.demand(now), now);
        }
        is_granted
    }
}

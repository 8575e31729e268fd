//! A leader's handling of requests from gateways and the control plane: validates them, checks fencing, and proposes
//! log entries.

use bytes::{Bytes, BytesMut};
use cairn_api::block::BlockError;
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, LogIndex, ReplicaId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::checksum::block_crcs;
use cairn_format::entry::{ENTRY_BLOCKS_MAX, EntryHeader, LBA_END_MAX};
use cairn_format::peer::{GatewayOp, GatewayResult};
use cairn_format::standing::Opened;

use super::Group;
use super::admission::{Denial, Payload};
use super::restore::{self, Supply};
use crate::disk::base::Query;
use crate::disk::postponed::Postponed;
use crate::disk::{DiskContext, Origin};
use crate::event::{Command, CommandId, CommandReply, RestoreStep};
use crate::map::Missing;
use crate::mutation::mutated;

/// Blocks of one status request, so that its answer and the time it takes are bounded: 32 GiB.
pub(crate) const STATUS_BLOCKS_MAX: u64 = 1 << 23;

/// The target of a leadership transfer request that is really a gateway's liveness probe.
pub(crate) const PROBE: ReplicaId = ReplicaId(0);

impl Group {
    /// Sends the current voters to a gateway whose membership `revision` is out of date.
    pub(crate) fn tell_members(&self, context: &mut DiskContext, origin: Origin, revision: LogIndex) {
        if revision < self.members.applied().revision {
            let members = GatewayResult::Members {
                revision: self.members.applied().revision,
                voters: self.members.applied().voters.clone(),
            };
            context.reply(self.spec.group, origin.unasked(), members);
        }
    }

    /// Serves a gateway's request. `opened` is when the client's connection was opened, if that is to be checked.
    pub(crate) fn request(&mut self, context: &mut DiskContext, origin: Origin, opened: Option<Opened>, op: GatewayOp) {
        self.wake_for_request(context, &op);
        if let Some(refusal) = self.refuse_request(opened, &op) {
            // Only a leader may refuse a range: the volume may have been expanded by entries not applied here. Even a
            // leader may be behind on that, so the gateway retries if it knows a larger size.
            if matches!(refusal, GatewayResult::Failed(BlockError::OutOfRange { .. })) && !self.is_leader() {
                return self.refuse_not_leading(context, origin);
            }
            return context.reply(self.spec.group, origin, refusal);
        }
        match op {
            GatewayOp::Read { lba, blocks, snapshot } => {
                self.query(
                    context,
                    origin,
                    Query::Blocks {
                        lba,
                        blocks,
                        snapshot,
                        opened,
                    },
                );
            }
            GatewayOp::Status {
                lba,
                blocks,
                extents_max,
                snapshot,
            } => {
                self.query(
                    context,
                    origin,
                    Query::Status {
                        lba,
                        blocks,
                        extents_max,
                        snapshot,
                        opened,
                    },
                );
            }
            GatewayOp::Write {
                epoch,
                lba,
                block_crcs,
                payload,
            } => {
                self.write_or_delay(context, origin, EntryHeader::Write { epoch, lba, block_crcs }, payload);
            }
            GatewayOp::Zero {
                epoch,
                lba,
                blocks,
                allocate,
            } => {
                let header = EntryHeader::Zero {
                    epoch,
                    lba,
                    blocks,
                    allocate,
                };
                self.write(context, origin, &header, Bytes::new());
            }
            op => self.request_without_blocks(context, origin, op),
        }
    }

    fn request_without_blocks(&mut self, context: &mut DiskContext, origin: Origin, op: GatewayOp) {
        let group: GroupId = self.spec.group;
        if let GatewayOp::Attach { .. } | GatewayOp::Detach { .. } | GatewayOp::Record(_) = op
            && !self.may_propose(context, origin)
        {
            return;
        }
        match op {
            GatewayOp::ReadReservations => self.query(context, origin, Query::Reservations),
            GatewayOp::WriteReservations { epoch, table } => {
                let header = EntryHeader::Reservations { epoch, table };
                self.write(context, origin, &header, Bytes::new());
            }
            GatewayOp::KeepAlive { epoch } if self.is_leader() => {
                self.attachment.keep_alive(context.now, origin, epoch);
            }
            GatewayOp::KeepAlive { .. } => {}
            GatewayOp::TransferLeader { to } => self.prefer(context, origin, to),
            GatewayOp::Consult { snapshot } => self.query(context, origin, Query::Account(snapshot)),
            // Only a leader that has applied all earlier commits knows the current holder.
            GatewayOp::Attach { .. } if !self.leads_with_all_applied() => {
                context.reply(group, origin, GatewayResult::Retry);
            }
            GatewayOp::Attach {
                holder,
                mode,
                requester,
            } => match self.attachment.attach(context, holder, mode, requester) {
                Ok(header) => self.propose(context, origin, &header, Bytes::new()),
                Err(error) => context.reply(group, origin, GatewayResult::Failed(error)),
            },
            GatewayOp::Detach { epoch } => match self.attachment.detach(epoch) {
                Some(header) => self.propose(context, origin, &header, Bytes::new()),
                None => context.reply(group, origin, GatewayResult::Done),
            },
            GatewayOp::Record(bounds) if self.attachment.has_recorded(bounds) => {
                context.reply(group, origin, GatewayResult::Done);
            }
            GatewayOp::Record(bounds) => self.propose(context, origin, &EntryHeader::Standing(bounds), Bytes::new()),
            GatewayOp::Read { .. } | GatewayOp::Status { .. } | GatewayOp::Write { .. } | GatewayOp::Zero { .. } => {
                unreachable!("the caller serves requests for blocks")
            }
        }
    }

    /// Refuses a request that is out of range, or from a stale connection. For a read, the connection is checked later,
    /// together with the map lookup.
    #[inline]
    fn refuse_request(&self, opened: Option<Opened>, op: &GatewayOp) -> Option<GatewayResult> {
        match (self.check_range(op), op) {
            (Err(error), _) => Some(GatewayResult::Failed(error)),
            (Ok(()), GatewayOp::Read { .. } | GatewayOp::Status { .. }) => None,
            (Ok(()), _) => self.refuse_connection(opened),
        }
    }

    /// Refuses a write or attach whose connection predates a deletion or rewrite of the volume ([`super::standing`]).
    #[inline]
    fn refuse_connection(&self, opened: Option<Opened>) -> Option<GatewayResult> {
        if opened.is_none() || !self.is_leader() {
            None
        } else if self.leads_with_all_applied() {
            let is_superseded: bool = self.attachment.supersedes(opened);
            is_superseded.then_some(GatewayResult::Failed(BlockError::Superseded))
        } else {
            Some(GatewayResult::Retry)
        }
    }

    /// Moves leadership to the replica of the node that uses the volume, or to one that a gateway reaches.
    fn prefer(&mut self, context: &mut DiskContext, origin: Origin, to: ReplicaId) {
        if !self.is_leader() {
            if to == self.replica {
                self.ask_to_lead(context, ReplicaId(0));
            }
            return self.refuse_not_leading(context, origin);
        }
        if to == PROBE
            && self
                .members
                .is_quorum_congested(context, self.replica, |voter| self.is_live(context, voter))
        {
            // The gateway cannot see that the links to the quorum are congested. `Retry` tells it not to fail over.
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        // A gateway knows whether its own disk should lead, but not whether another one in its zone should.
        let is_own_disk: bool = matches!(origin, Origin::Peer(disk, _) if self.address(to) == Some(disk));
        // Nor does the gateway know whether its disk can read a clone's base.
        let lacks_base: bool = self.map.base().is_some() && self.succession.avoids(to);
        let is_able: bool = (is_own_disk && !lacks_base) || self.would_lead(context, to);
        let may_attract: bool = self.attachment.may_attract_leader(context, origin, self.member(to));
        if is_able && may_attract && !self.reach.is_pinned(context.now) {
            self.transfer(context, to);
        }
        context.reply(self.spec.group, origin, GatewayResult::Done);
    }

    fn check_range(&self, op: &GatewayOp) -> Result<(), BlockError> {
        let (lba, blocks) = match op {
            GatewayOp::Read { lba, blocks, .. } => {
                if *blocks > ENTRY_BLOCKS_MAX {
                    return Err(BlockError::Invalid("a read of more than 256 blocks"));
                }
                (*lba, u64::from(*blocks))
            }
            GatewayOp::Status { lba, blocks, .. } if *blocks <= STATUS_BLOCKS_MAX => (*lba, *blocks),
            GatewayOp::Status { .. } => return Err(BlockError::Invalid("a status request of more than 32 GiB")),
            GatewayOp::Zero { lba, blocks, .. } => (*lba, *blocks),
            GatewayOp::Write {
                lba,
                block_crcs,
                payload,
                ..
            } => {
                if payload.len() as u64 != block_crcs.len() as u64 * BLOCK_BYTES {
                    return Err(BlockError::Invalid("a write whose checksums do not cover its blocks"));
                }
                (*lba, block_crcs.len() as u64)
            }
            GatewayOp::Attach { .. }
            | GatewayOp::Detach { .. }
            | GatewayOp::KeepAlive { .. }
            | GatewayOp::Consult { .. }
            | GatewayOp::Record(_)
            | GatewayOp::ReadReservations
            | GatewayOp::WriteReservations { .. }
            | GatewayOp::TransferLeader { .. } => return Ok(()),
        };
        let size_blocks = match op {
            // A snapshot has its own size, which is checked when it is read.
            GatewayOp::Read { snapshot: Some(_), .. } | GatewayOp::Status { snapshot: Some(_), .. } => LBA_END_MAX,
            _ => self.map.size_blocks(),
        };
        let is_inside = lba.0.checked_add(blocks).is_some_and(|end| end <= size_blocks);
        if blocks == 0 || !is_inside {
            return Err(BlockError::OutOfRange {
                offset: lba.0.saturating_mul(BLOCK_BYTES),
                length: blocks.saturating_mul(BLOCK_BYTES),
                size_bytes: size_blocks * BLOCK_BYTES,
            });
        }
        Ok(())
    }

    pub(super) fn write(&mut self, context: &mut DiskContext, origin: Origin, header: &EntryHeader, payload: Bytes) {
        let epoch: Epoch = header.epoch().unwrap_or_default();
        if !self.may_propose(context, origin) {
            return;
        }
        if epoch < self.attachment.epoch() && !mutated!(context.seeded, EpochUnchecked) {
            // Epochs only rise, so the write would be fenced when it is applied.
            return context.reply(self.spec.group, origin, GatewayResult::Failed(self.attachment.fenced()));
        }
        if self.write_barrier.token(self.term(), context.now).is_some() && !mutated!(context.seeded, HoldForgotten) {
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        if self.awaits_first_round(context) {
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        if let Err(denial) = self.admit(context, Payload::Client(header)) {
            let group: GroupId = self.spec.group;
            return match (denial, header) {
                (Denial::Disk(refusal), _) => context.reply(group, origin, refusal),
                (Denial::Evicted(missing), EntryHeader::Write { lba, block_crcs, .. }) => {
                    let again = GatewayOp::Write {
                        epoch,
                        lba: *lba,
                        block_crcs: block_crcs.clone(),
                        payload,
                    };
                    context.postpone(Postponed::Request(origin, group, again), group, missing);
                }
                (Denial::Witness | Denial::Evicted(_), _) => context.reply(group, origin, GatewayResult::Retry),
            };
        }
        self.attachment.hear_holder(context.now);
        self.propose(context, origin, header, payload);
    }

    /// Expands the volume. Requests are checked against the *applied* size, so in every log a write beyond the old end
    /// follows the resize.
    pub(crate) fn resize(&mut self, context: &mut DiskContext, id: CommandId, size_blocks: u64) {
        let origin = Origin::Command(id);
        if !self.may_propose(context, origin) {
            return;
        }
        let present = self.map.size_blocks();
        if self.is_external() || size_blocks > LBA_END_MAX {
            let reason = format!("a volume has 1 to 2^51 blocks, and the meta group none: {size_blocks} is no size");
            return context.refuse(id, reason);
        }
        if size_blocks <= present {
            return context.end_command(id, Ok(CommandReply::Done));
        }
        self.propose(context, origin, &EntryHeader::Resize { size_blocks }, Bytes::new());
    }

    /// Serves the worker of a lazy restore ([`restore`]). For a fully restored volume, every step succeeds at once.
    pub(crate) fn restore(&mut self, context: &mut DiskContext, id: CommandId, step: RestoreStep) {
        let (origin, group) = (Origin::Command(id), self.spec.group);
        if !self.may_propose(context, origin) {
            return;
        }
        let is_for_standby: bool = matches!(step, RestoreStep::MarkLost { standby: Some(_), .. });
        if !is_for_standby && !self.map.base().is_some_and(|base| base.is_backup()) {
            return context.reply(group, origin, GatewayResult::Done);
        }
        let (supply, standby): (Result<Supply<'_>, BlockError>, Option<Holder>) = match &step {
            RestoreStep::Wanted => {
                return context.end_command(id, Ok(CommandReply::Wanted(self.demand.take_wanted(&self.map))));
            }
            RestoreStep::Lost(chunk) => {
                self.demand.note_lost(context.now, *chunk);
                return context.reply(group, origin, GatewayResult::Done);
            }
            RestoreStep::Complete { generation, .. } if *generation != self.members.applied().generation() => {
                return context.refuse(id, format!("group {group} was salvaged during its restore"));
            }
            RestoreStep::Complete { below, .. } => {
                return match restore::completion(&self.map, *below) {
                    Some(header) => self.propose(context, origin, &header, Bytes::new()),
                    None => context.reply(group, origin, GatewayResult::Done),
                };
            }
            RestoreStep::Supply(pieces) => (Supply::of(pieces), None),
            RestoreStep::MarkLost { blocks, standby } => {
                (Supply::placeholders(blocks, self.map.size_blocks()), *standby)
            }
        };
        let answer: Result<Option<GatewayResult>, Missing> = match (supply, standby) {
            (Err(error), _) => Ok(Some(GatewayResult::Failed(error))),
            (Ok(supply), Some(standby)) => Ok(self.supply_standby(context, origin, &supply, standby)),
            (Ok(supply), None) => supply.missing_in(&self.map).map(|own| self.supply(context, id, &own)),
        };
        match answer {
            Ok(None) => {}
            Ok(Some(result)) => context.reply(group, origin, result),
            Err(evicted) => context.postpone(Postponed::Command(id, Command::Restore(group, step)), group, evicted),
        }
    }

    /// Writes placeholders for lost blocks to a standby volume, as writes of its holder, so that fencing applies.
    /// Returns the reply, or `None` if that follows when the entry is applied.
    fn supply_standby(
        &mut self,
        context: &mut DiskContext,
        origin: Origin,
        supply: &Supply<'_>,
        standby: Holder,
    ) -> Option<GatewayResult> {
        if !self.leads_with_all_applied() {
            return Some(GatewayResult::Retry);
        }
        if standby != self.attachment.holder() {
            return Some(GatewayResult::Failed(self.attachment.fenced()));
        }
        for (header, payload) in supply.entries(self.attachment.epoch()) {
            self.write(context, origin, &header, payload);
        }
        None
    }

    /// Proposes restored blocks. Returns the reply, or `None` if that is sent otherwise, as when the last entry is applied.
    fn supply(&mut self, context: &mut DiskContext, id: CommandId, supply: &Supply<'_>) -> Option<GatewayResult> {
        if !self.leads_with_all_applied() || supply.is_about_to_change(&self.node.raft.raft_log, self.applied.index()) {
            return Some(GatewayResult::Retry);
        }
        let Some(blocks) = supply.data_blocks() else {
            return Some(GatewayResult::Done);
        };
        let (origin, is_awaited): (Origin, bool) = (Origin::Command(id), self.demand.awaits(supply));
        match self.admit(context, Payload::Restore { blocks, is_awaited }) {
            Ok(()) => {}
            Err(Denial::Disk(refusal)) => return Some(refusal),
            Err(Denial::Evicted(_)) => return Some(GatewayResult::Retry),
            Err(Denial::Witness) => {
                let reason = format!(
                    "a replica of group {} is missing, and the witness keeps its space for clients: start that replica's node",
                    self.spec.group
                );
                context.refuse(id, reason);
                return None;
            }
        }
        let mut entries = supply.entries(self.attachment.epoch()).peekable();
        while let Some((header, payload)) = entries.next() {
            if entries.peek().is_none() {
                self.propose(context, origin, &header, payload);
            } else if !self.append(context, &header, payload) {
                return Some(GatewayResult::Retry);
            }
        }
        None
    }

    /// Commits a command of the external state machine.
    pub(crate) fn propose_command(&mut self, context: &mut DiskContext, origin: Origin, data: &Bytes) {
        if !self.may_propose(context, origin) {
            return;
        }
        let length_max = (ENTRY_BLOCKS_MAX * BLOCK_SIZE) as usize;
        if data.is_empty() || data.len() > length_max {
            let error = BlockError::Invalid("a command has from 1 byte to 1 MiB");
            return context.reply(self.spec.group, origin, GatewayResult::Failed(error));
        }
        let padded_length = data.len().next_multiple_of(BLOCK_SIZE as usize);
        let mut padded = BytesMut::with_capacity(padded_length);
        padded.extend_from_slice(data);
        padded.resize(padded_length, 0);
        let blocks: u64 = padded_length as u64 / BLOCK_BYTES;
        if self.admit(context, Payload::Command { blocks }).is_err() {
            return context.reply(self.spec.group, origin, GatewayResult::Failed(BlockError::NoSpace));
        }
        #[allow(clippy::cast_possible_truncation, reason = "at most 1 MiB, checked above")]
        let header = EntryHeader::Command {
            length: data.len() as u32,
            block_crcs: block_crcs(&padded),
        };
        self.propose(context, origin, &header, padded.freeze());
    }
}

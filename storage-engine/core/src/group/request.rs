//! A leader's handling of requests from gateways and the control plane: validates them, checks fencing, and proposes
//! log entries.

use bytes::{Bytes, BytesMut};
use cairn_api::block::BlockError;
use cairn_api::client::{ClientId, is_standby};
use cairn_api::history::is_rewriting;
use cairn_api::ids::{DiskId, Epoch, LogIndex, NodeId, ReplicaId, Term};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::checksum::block_crcs;
use cairn_format::entry::{ENTRY_BLOCKS_MAX, EntryHeader, EntryId, LBA_END_MAX};
use cairn_format::peer::{AttachMode, GatewayOp, GatewayResult};

use super::early_ack::ClientWrite;
use super::{Group, Proposal};
use crate::disk::base::Query;
use crate::disk::postponed::Postponed;
use crate::disk::{DiskContext, Origin};
use crate::event::{CommandError, CommandId, CommandReply, term_of};
use crate::mutation::mutated;

/// Blocks of one status request, so that its answer and the time it takes are bounded: 32 GiB.
pub(crate) const STATUS_BLOCKS_MAX: u64 = 1 << 23;

/// A request to hand leadership to this replica is a gateway's probe.
pub(crate) const PROBE: ReplicaId = ReplicaId(0);

impl Group {
    /// Tells a gateway that knows the members of `revision` of newer ones.
    pub(crate) fn tell_members(&self, context: &mut DiskContext, origin: Origin, revision: LogIndex) {
        if revision < self.membership.revision {
            let members = GatewayResult::Members {
                revision: self.membership.revision,
                voters: self.membership.voters.clone(),
            };
            context.reply(self.spec.group, origin.unasked(), members);
        }
    }

    /// Serves a gateway's request.
    pub(crate) fn request(&mut self, context: &mut DiskContext, origin: Origin, op: GatewayOp) {
        self.wake_for_request(context, &op);
        if let Err(error) = self.check_range(&op) {
            // Only a leader's word counts: the volume may have grown in a part of the log that is not applied here. Even a
            // leader may not have heard of that; its gateway asks again if it knows of a larger size.
            if matches!(error, BlockError::OutOfRange { .. }) && !self.is_leader() {
                return self.refuse_not_leading(context, origin);
            }
            return context.reply(self.spec.group, origin, GatewayResult::Failed(error));
        }
        match op {
            GatewayOp::Read { lba, blocks, snapshot } => {
                self.query(context, origin, Query::Blocks { lba, blocks, snapshot });
            }
            GatewayOp::Status {
                lba,
                blocks,
                extents_max,
                snapshot,
            } => {
                let query = Query::Status {
                    lba,
                    blocks,
                    extents_max,
                    snapshot,
                };
                self.query(context, origin, query);
            }
            GatewayOp::Write {
                epoch,
                lba,
                block_crcs,
                payload,
            } => self.write_or_delay(context, origin, EntryHeader::Write { epoch, lba, block_crcs }, payload),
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
            GatewayOp::ReadReservations => self.query(context, origin, Query::Reservations),
            GatewayOp::WriteReservations { epoch, table } => {
                self.write(
                    context,
                    origin,
                    &EntryHeader::Reservations { epoch, table },
                    Bytes::new(),
                );
            }
            GatewayOp::Attach {
                holder,
                mode,
                requester,
            } => self.attach(context, origin, holder, mode, requester),
            GatewayOp::Detach { epoch } => self.detach(context, origin, epoch),
            GatewayOp::KeepAlive { epoch } => self.keep_alive(context, origin, epoch),
            GatewayOp::TransferLeader { to } => self.prefer(context, origin, to),
        }
    }

    fn keep_alive(&mut self, context: &DiskContext, origin: Origin, epoch: Epoch) {
        if self.is_leader() && epoch == self.epoch {
            self.holder_heard = context.now;
            self.holder_at = Some(origin.unasked());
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
        if to == PROBE && self.is_quorum_congested(context) {
            // The gateway cannot see those links. One of an earlier release takes this answer like any other.
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        // Leadership follows the writer: a reader elsewhere does not pull it away from a live holder.
        let is_holder = self.member(to).is_some_and(|member| member.node == self.holder);
        let is_holder = is_holder || self.holder_at == Some(origin.unasked());
        // A gateway knows whether its own disk should lead, but not whether another one in its zone should.
        let is_own_disk: bool = matches!(origin, Origin::Peer(disk, _) if self.address(to) == Some(disk));
        let is_able: bool = is_own_disk || self.would_lead(context, to);
        if is_able
            && (is_holder || self.holder.is_nil() || !self.is_holder_alive(context))
            && !self.reach.is_pinned(context.now)
        {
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
            | GatewayOp::ReadReservations
            | GatewayOp::WriteReservations { .. }
            | GatewayOp::TransferLeader { .. } => return Ok(()),
        };
        let size_blocks = match op {
            // A snapshot has a size of its own, which whoever reads it checks.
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
        if epoch < self.epoch && !mutated!(context.seeded, EpochUnchecked) {
            // Epochs only rise: it would be refused when applied.
            let error = BlockError::Fenced {
                current: self.epoch.get(),
            };
            return context.reply(self.spec.group, origin, GatewayResult::Failed(error));
        }
        if self.is_held(context) && !mutated!(context.seeded, HoldForgotten) {
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        let blocks = u64::from(header.payload_blocks());
        if let EntryHeader::Write { lba, block_crcs, .. } = header {
            match self.refuse_for_room(context, *lba, blocks) {
                Ok(None) => {}
                Ok(Some(refusal)) => return context.reply(self.spec.group, origin, refusal),
                Err(missing) => {
                    let again = GatewayOp::Write {
                        epoch,
                        lba: *lba,
                        block_crcs: block_crcs.clone(),
                        payload,
                    };
                    let group = self.spec.group;
                    return context.postpone(Postponed::Request(origin, group, again), group, missing);
                }
            }
        }
        if context.is_log_full(self.spec.group) {
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        if let Some(refusal) = self.refuse_zeros(context, header) {
            return context.reply(self.spec.group, origin, refusal);
        }
        self.holder_heard = context.now;
        self.propose(context, origin, header, payload);
    }

    /// Whether this replica can take proposals now; if not, the origin is told.
    pub(super) fn may_propose(&self, context: &mut DiskContext, origin: Origin) -> bool {
        if !self.is_leader() {
            self.refuse_not_leading(context, origin);
            return false;
        }
        if self.is_transferring() || context.latency.are_writes_hung(context.now) {
            context.reply(self.spec.group, origin, GatewayResult::Retry);
            return false;
        }
        true
    }

    pub(super) fn propose(&mut self, context: &mut DiskContext, origin: Origin, header: &EntryHeader, payload: Bytes) {
        let bytes: u64 = payload.len() as u64;
        if self.append(context, header, payload) {
            self.note_proposal(context, origin, bytes, ClientWrite::of(header));
        } else {
            context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
    }

    /// Proposes an entry for which nobody waits yet; whether raft-rs took it.
    pub(super) fn append(&mut self, context: &mut DiskContext, header: &EntryHeader, payload: Bytes) -> bool {
        if let Err(error) = self.node.propose(Vec::new(), header.encode().into()) {
            tracing::debug!(group = %self.spec.group, %error, "proposal dropped");
            return false;
        }
        if !payload.is_empty() {
            let entry: EntryId = self.last_proposed();
            self.follower_space
                .proposed(entry.index.get(), payload.len() as u64 / BLOCK_BYTES);
            self.convergence.written(context, payload.len() as u64);
            self.stage(context, entry, payload);
        }
        true
    }

    /// Remembers who waits for the entry that raft-rs has just appended.
    pub(super) fn note_proposal(
        &mut self,
        context: &DiskContext,
        origin: Origin,
        bytes: u64,
        write: Option<ClientWrite>,
    ) -> EntryId {
        let entry = self.last_proposed();
        self.proposal_bytes += bytes;
        self.proposals.insert(
            entry.index.get(),
            Proposal {
                term: entry.term.get(),
                origin,
                since: context.now,
                bytes,
                write,
            },
        );
        entry
    }

    /// The entry that raft-rs has just appended.
    pub(super) fn last_proposed(&self) -> EntryId {
        EntryId {
            index: LogIndex(self.node.raft.raft_log.last_index()),
            term: Term(self.term()),
        }
    }

    fn attach(
        &mut self,
        context: &mut DiskContext,
        origin: Origin,
        holder: NodeId,
        mode: AttachMode,
        requester: NodeId,
    ) {
        if !self.may_propose(context, origin) {
            return;
        }
        if !self.leads_with_all_applied() {
            // Only then is the holder that is known here the one that rules.
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        let refusal = self.refuse_attachment(context, holder, mode, requester);
        match refusal {
            Some(error) => context.reply(self.spec.group, origin, GatewayResult::Failed(error)),
            None => {
                if mode != AttachMode::Resume && ClientId::of_holder(holder).is_some() {
                    self.holder_heard = context.now;
                }
                let header = EntryHeader::Attach {
                    epoch: self.epoch.next(),
                    holder,
                };
                self.propose(context, origin, &header, Bytes::new());
            }
        }
    }

    /// Why the volume may not pass to `holder`, if so. A client that named itself and holds the volume gives way to itself in a later
    /// generation, alive or not, and never to an earlier one. What was granted already is granted again: its reply was lost.
    fn refuse_attachment(
        &self,
        context: &DiskContext,
        holder: NodeId,
        mode: AttachMode,
        requester: NodeId,
    ) -> Option<BlockError> {
        let is_own = self.holder == requester || (self.holder == holder && !holder.is_nil());
        let [present, asking] = [self.holder, requester].map(ClientId::of_holder);
        let (gives_way, is_outdated) = match (present, asking) {
            (Some(present), Some(asking)) => (present.precedes(asking), asking.precedes(present)),
            _ => (false, false),
        };
        let fenced = BlockError::Fenced {
            current: self.epoch.get(),
        };
        match mode {
            AttachMode::Force | AttachMode::Take
                if self.revert().is_some() && !mutated!(context.seeded, AttachesDuringRevert) =>
            {
                Some(BlockError::Busy {
                    holder: self.holder.to_string(),
                })
            }
            AttachMode::Resume if is_standby(self.holder) => (!is_own).then_some(fenced),
            _ if is_standby(self.holder) => (!is_standby(holder)).then(|| BlockError::Busy {
                holder: self.holder.to_string(),
            }),
            AttachMode::Force => None,
            _ if is_own || gives_way => None,
            AttachMode::Resume => (!mutated!(context.seeded, ResumesAfterTheft)).then_some(fenced),
            AttachMode::Take if is_outdated => Some(fenced),
            AttachMode::Take if !self.holder.is_nil() && self.is_holder_alive(context) => Some(BlockError::Busy {
                holder: self.holder.to_string(),
            }),
            AttachMode::Take => None,
        }
    }

    fn is_holder_alive(&self, context: &DiskContext) -> bool {
        let disk: DiskId = match self.holder_at {
            Some(Origin::Peer(disk, _)) => disk,
            _ => context.config.disk,
        };
        // Only the catalogue ends a shared attachment, which may have no connection for days.
        term_of(self.holder).is_some()
            || !context.is_overdue(disk, self.holder_heard, context.config.timing.holder_timeout)
    }

    fn detach(&mut self, context: &mut DiskContext, origin: Origin, epoch: Epoch) {
        if !self.may_propose(context, origin) {
            return;
        }
        if epoch != self.epoch || is_rewriting(self.holder) {
            // Another attachment rules by now: there is nothing to give back.
            return context.reply(self.spec.group, origin, GatewayResult::Done);
        }
        let header = EntryHeader::Attach {
            epoch: epoch.next(),
            holder: NodeId::NIL,
        };
        self.propose(context, origin, &header, Bytes::new());
    }

    /// Makes the volume larger. Requests are held to what is *applied*: an entry for a block beyond the old end follows the
    /// entry that moved the end in every log that holds it, so that no replica can meet it first.
    pub(crate) fn resize(&mut self, context: &mut DiskContext, id: CommandId, size_blocks: u64) {
        let origin = Origin::Command(id);
        if !self.may_propose(context, origin) {
            return;
        }
        let present = self.map.size_blocks();
        if self.is_external() || size_blocks > LBA_END_MAX {
            let reason = format!("a volume has 1 to 2^51 blocks, and the meta group none: {size_blocks} is no size");
            return context.end_command(id, Err(CommandError::Refused(reason)));
        }
        if size_blocks <= present {
            return context.end_command(id, Ok(CommandReply::Done));
        }
        self.propose(context, origin, &EntryHeader::Resize { size_blocks }, Bytes::new());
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
        let needed = padded_length as u64 / BLOCK_BYTES;
        if !self.all_have(context, |room| room.free_blocks >= needed) {
            return context.reply(self.spec.group, origin, GatewayResult::Failed(BlockError::NoSpace));
        }
        #[allow(clippy::cast_possible_truncation, reason = "at most 1 MiB, checked above")]
        let header = EntryHeader::Command {
            length: data.len() as u32,
            block_crcs: block_crcs(&padded),
        };
        self.propose(context, origin, &header, padded.freeze());
    }

    /// Replies when everything committed before has been handed to the external state machine.
    pub(crate) fn barrier(&mut self, context: &mut DiskContext, origin: Origin) {
        self.query(context, origin, Query::Barrier);
    }
}

//! The gateway: serves one volume to this core's frontends, forwards their requests to its leader, and makes failover transparent.
//!
//! A request in bytes becomes an operation on whole blocks, which is split into *parts* of one message each. A part is kept until its
//! reply arrives, so when a leader fails, the application sees a pause and no error.
//!
//! # Why resending a write is safe
//! A write without a reply may be committed, still in flight, or lost. If it were simply resent, the first copy could land after a
//! later write to the same blocks. The attachment's epoch prevents that, as a fencing token. Whenever a write is in doubt, the gateway
//! first renews the attachment. A committed entry raises the volume's epoch, and later copies with the old epoch are rejected when they
//! are applied. Only then are all unacknowledged writes resent, with the new epoch.
//! - A copy that committed *before* the epoch rose is harmless. Overlapping writes are serialised ([`ranges`]), so no other write to
//!   its blocks has been acknowledged since.
//! - Every transmission has a new request number, so a reply to an older copy completes nothing.
//! - Renewal is conditional (`AttachMode::Resume`): it succeeds only if no other node has attached in between. A node that was offline
//!   while another one wrote gets no epoch, and fails its pending writes.
//! - The partial blocks of an unaligned write are read only once the volume is attached, so no other writer can change them before they
//!   are written back.
//! - A `Retry` reply means that the leader never proposed the part. It is resent with the same epoch.
//! - When a frontend disconnects, the gateway completes its writes under the attachment that they were sent with, or not at all. Writes
//!   that still wait for a first attachment are abandoned ([`Gateway::close`]), because that could be granted after another node has
//!   attached, written and detached. [`departure`] says which other requests are dropped.
//!
//! # QoS limits
//! A volume's limits ([`qos`]) delay requests before they start, so a waiting request has no locks. Background reads
//! ([`background`]) do not count against them, or a backup would take its clients' IOPS.
//!
//! # Volume expansion
//! The size is raised in the catalogue first, and the gateway is told. Then the leader commits an entry that expands the volume. The
//! gateway checks requests against the size that it was told. So if a leader rejects a part as out of range, it has not applied the
//! expansion yet, or was deposed without knowing. The part is resent after a pause, as after `Retry`. The client sees no error, and its
//! write is acknowledged by a leader that has applied the new size. A snapshot keeps its original size, so a rejected read beyond that
//! is final.

mod attachment;
mod background;
mod cipher;
mod complete;
mod connection;
mod departure;
mod direct;
mod inquiry;
mod plan;
mod probe;
mod qos;
mod ranges;
mod retry;
mod route;
mod takeover;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::block::{BlockError, BlockOp, BlockReply, DeviceInfo, StatusExtent, Tag};
use cairn_api::client::ClientId;
use cairn_api::holder::Holder;
use cairn_api::ids::{DiskId, Epoch, LogIndex, ReplicaId, SnapshotId};
use cairn_api::limits::VolumeLimits;
use cairn_api::units::BLOCK_BYTES;
use cairn_crypto::VolumeCipher;
use cairn_format::peer::{BACKGROUND_REQUEST, BlockPiece, GatewayReply, GatewayResult};

use crate::disk::DiskContext;
use crate::event::{
    Admission, AttachmentChange, CommandId, DeviceId, Effect, GroupSpec, Member, Opened, Report, Since, Writer,
};
use crate::group::Group;
use crate::mutation::{Seeded, mutated};
use crate::ring::Ring;
use crate::time::Timestamp;
use attachment::Attachment;
use cipher::Seal;
use plan::{EdgeBlock, RequestPiece};
use qos::{Held, Limiter};
use ranges::{Range, RangeLocks};

/// The request number of a message that needs no reply, and of an unsolicited reply.
const NO_REPLY: u64 = 0;

/// A frontend connection's open handle on the volume.
struct Device {
    info: DeviceInfo,
    /// The attachment holder that the device writes as. For all anonymous clients that is this node.
    holder: Holder,
    /// Its client, if that shares the volume with others ([`takeover`]).
    sharer: Option<ClientId>,
    /// The epoch that has fenced the device, if any. A fenced device can never write again.
    fenced: Option<Epoch>,
    /// Whether the device belongs to the one anonymous client that may write after a forced detach from this node.
    is_admitted_writer: bool,
    admission: Admission,
    /// Whether the connection predates a deletion or rewrite of the volume, so that all its requests fail.
    is_superseded: bool,
    /// Whether the client is anonymous, and its machine has not been admitted as the writer yet.
    needs_claim: bool,
}

impl Device {
    /// Whether the device is a current connection to the live volume, and is not fenced.
    const fn may_write(&self) -> bool {
        self.fenced.is_none() && self.has_volume()
    }

    /// Whether the device is open on the live volume, not on a snapshot, and its connection is not stale.
    const fn has_volume(&self) -> bool {
        self.info.snapshot.is_none() && !self.is_superseded
    }
}

/// The party that waits for an operation's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Client {
    Device(DeviceId, Tag),
    Command(CommandId),
}

/// A client's request or an attachment command that is in progress.
struct Operation {
    client: Client,
    op: BlockOp,
    /// For a control command: the requested change of the attachment.
    change: Option<AttachmentChange>,
    /// For a control command: the attachment's new epoch, once the change is granted.
    granted: Option<Epoch>,
    /// The snapshot to read; `None` for the live volume.
    snapshot: Option<SnapshotId>,
    /// When the client's connection was opened, if the leader checks that.
    opened: Option<Opened>,
    /// Whether this is a background read, which yields to clients.
    is_background: bool,
    since: Timestamp,
    /// When the volume's QoS limits let the operation start.
    started: Timestamp,
    /// Whether the parts in flight are the reads of an unaligned write's read-modify-write.
    reads_edges: bool,
    /// The number of parts that have no reply yet.
    missing: usize,
    /// The data read so far, by the position of its part in the operation.
    pieces: Ring<Vec<BlockPiece>>,
    extents: Vec<StatusExtent>,
    edges: Vec<u64>,
    error: Option<BlockError>,
    /// For a compare-and-write: the first byte that differs.
    miscompare: Option<usize>,
}

/// A request in flight to a replica.
#[derive(Clone, Copy, Debug)]
struct SentRequest {
    request: u64,
    to: ReplicaId,
    disk: DiskId,
    at: Timestamp,
    /// The attachment's epoch when the request was sent. It matters only for writes.
    epoch: Epoch,
}

/// The part of an operation that fits into one message to the leader. It is kept until its reply arrives.
struct Part {
    operation: u64,
    position: usize,
    piece: PartKind,
    /// Whether this is the read of a read-modify-write, which is valid only while nobody else can write.
    is_edge: bool,
    sent: Option<SentRequest>,
    /// Whether the part has ever been sent, so that a copy of it may exist.
    was_sent: bool,
    /// If the leader has told the part to retry: when it first did, and when the next attempt is due.
    backoff: Option<(Timestamp, Timestamp)>,
}

#[derive(Clone, Debug)]
enum PartKind {
    Blocks(RequestPiece),
    /// The control plane's change of the attachment.
    Hand(AttachmentChange),
}

/// Serves one volume to this core's frontends, by forwarding their requests to the volume's leader.
pub(crate) struct Gateway {
    pub(crate) spec: GroupSpec,
    /// The largest size that the volume is known to have, or to be about to have.
    size_bytes: u64,
    /// The volume's voters as last known here, as of the membership change `revision`.
    voters: Vec<Member>,
    revision: LogIndex,
    local: Option<ReplicaId>,
    devices: BTreeMap<DeviceId, Device>,
    operations: Ring<Operation>,
    operation_last: u64,
    parts: Ring<Part>,
    part_last: u64,
    /// The numbers of the parts that wait to be sent.
    unsent: Ring<()>,
    requests: window::Requests,
    /// Fast-path reads in flight, by request number.
    direct: Ring<direct::DirectRead>,
    /// The runs of the fast-path reads that are fragmented on the disk.
    scattered: Ring<Vec<direct::RunRead>>,
    request_last: u64,
    locks: RangeLocks,
    limiter: Limiter,
    route: route::Route,
    probe: probe::Probe,
    background: background::Background,
    attachment: Attachment,
    takeover: takeover::Takeover,
    inquiries: inquiry::Inquiries,
    /// Requests that wait for the volume's epoch, or for another machine to leave ([`connection`]), without locks.
    deferred: Vec<Held>,
    /// Whether this gateway was once fenced. From then on it admits one anonymous writer at a time ([`attachment`]).
    is_guarded: bool,
    seal: Seal,
}

impl Gateway {
    pub(crate) fn new(spec: GroupSpec, context: &DiskContext) -> Self {
        Self {
            local: local_voter(&spec.members, context),
            voters: spec.members.clone(),
            revision: LogIndex(0),
            size_bytes: spec.size_blocks * BLOCK_BYTES,
            spec,
            devices: BTreeMap::new(),
            operations: Ring::new(),
            operation_last: 0,
            parts: Ring::new(),
            part_last: 0,
            unsent: Ring::new(),
            direct: Ring::new(),
            scattered: Ring::new(),
            requests: window::Requests::default(),
            // Numbering from the clock keeps a new gateway from mistaking replies to its predecessor for its own.
            request_last: context.now.as_nanos(),
            locks: RangeLocks::default(),
            limiter: Limiter::default(),
            route: route::Route::default(),
            probe: probe::Probe::default(),
            background: background::Background::default(),
            attachment: Attachment::of(context.config.node.into()),
            takeover: takeover::Takeover::default(),
            inquiries: inquiry::Inquiries::default(),
            deferred: Vec::new(),
            is_guarded: false,
            seal: Seal::new(None, context),
        }
    }

    /// Raises the known size of the volume, which may include an expansion in progress.
    fn update_size(&mut self, size_bytes: u64) {
        self.size_bytes = self.size_bytes.max(size_bytes);
    }

    pub(crate) fn open(
        &mut self,
        context: &mut DiskContext,
        device: DeviceId,
        info: DeviceInfo,
        cipher: Option<Arc<VolumeCipher>>,
        client: Option<ClientId>,
        admission: Admission,
    ) {
        if info.snapshot.is_none() {
            self.update_size(info.size_bytes);
        }
        // A gateway that was created for a control command, such as a detach, has no key yet.
        if self.seal.is_plain() {
            self.seal = Seal::new(cipher, context);
        }
        let sharer: Option<ClientId> = client.filter(|_| info.shared);
        let holder: Holder = match sharer {
            Some(client) => self.takeover.holder_for(client),
            None => client.map_or(context.config.node.into(), Holder::from),
        };
        let state = Device {
            info,
            holder,
            sharer,
            fenced: None,
            is_admitted_writer: false,
            admission,
            is_superseded: false,
            needs_claim: client.is_none(),
        };
        self.devices.insert(device, state);
        if matches!(admission.since, Since::Found(_)) {
            self.inquiries.ask_for(device);
        }
        if client.is_some() && !holder.is_nobody() {
            self.admit_named_client(context, holder);
        }
    }

    /// Closes a frontend's device. What it has sent to the leader continues, so that its locks are released in order.
    /// Writes that still wait for a first attachment fail: the volume must not be attached for a client that is gone.
    pub(crate) fn close(&mut self, context: &mut DiskContext, device: DeviceId) {
        self.devices.remove(&device);
        self.limiter.forget(device);
        self.takeover.forget(device);
        self.inquiries.forget(device);
        self.deferred.retain(|held| held.device != device);
        if !mutated!(context.seeded, WritesOutliveClient) {
            if !self.attachment.was_granted() {
                self.fail_writes_of(context, &BlockError::ShuttingDown, |operation| operation.is_of(device));
                self.pump(context);
            }
            self.drop_unsent(context, device);
        }
        self.resume_deferred(context);
        self.detach_if_unused(context);
    }

    /// The number of the last request sent. A change shows that the volume is in use.
    pub(crate) const fn request_last(&self) -> u64 {
        self.request_last
    }

    /// Whether nothing needs the gateway any more.
    pub(crate) fn is_idle(&self) -> bool {
        self.devices.is_empty()
            && self.operations.is_empty()
            && self.attachment.is_detached()
            && self.inquiries.is_empty()
    }

    /// Whether a frontend has the live volume open. A reader of a snapshot needs no attachment, and blocks no writer.
    fn serves_volume(&self) -> bool {
        self.devices.values().any(Device::has_volume)
    }

    /// The number of requests that are queued or in progress.
    pub(crate) fn operations(&self) -> usize {
        self.operations.len() + self.direct.len() + self.limiter.waiting() + self.deferred.len()
    }

    /// How long the oldest pending client request has been waiting.
    pub(crate) fn longest_wait(&self, now: Timestamp) -> Duration {
        let mut operations = self.operations.values();
        let oldest =
            operations.find(|operation| matches!(operation.client, Client::Device(..)) && !operation.is_background);
        let started = oldest
            .map(|operation| operation.started)
            .into_iter()
            .chain(self.takeover.oldest())
            .chain(self.deferred.first().map(|held| held.since));
        started.min().map_or(Duration::ZERO, |started| now.since(started))
    }

    /// Applies the volume's size, QoS limits and writer from the catalogue.
    pub(crate) fn update(&mut self, context: &mut DiskContext, size_bytes: u64, limits: VolumeLimits, writer: Writer) {
        self.update_size(size_bytes);
        self.limiter.set(context.now, limits);
        self.set_writer(context, writer);
        self.release(context);
    }

    /// When the first request that waits for the volume's QoS limits can start.
    pub(crate) fn release_at(&self) -> Option<Timestamp> {
        self.limiter.due()
    }

    /// Whether the gateway may need a timer before the next regular tick.
    pub(crate) fn is_waiting(&self) -> bool {
        self.limiter.waiting() > 0
            || !self.unsent.is_empty()
            || self.attachment.next_deadline().is_some()
            || self.inquiries.has_unsent()
    }

    /// Starts the queued requests that the QoS limits allow by now.
    fn release(&mut self, context: &mut DiskContext) {
        while let Some(held) = self.limiter.release(context.now) {
            #[allow(clippy::cast_possible_truncation, reason = "584 years of nanoseconds fit in 64 bits")]
            let nanos = context.now.since(held.since).as_nanos() as u64;
            let group = self.spec.group;
            context.report(Report::Throttled { group, nanos });
            if let Some(held) = self.validate(context, held) {
                self.lock(context, held);
            }
        }
    }

    /// Takes a frontend's request. `local` is the volume's replica on this disk, if there is one.
    pub(crate) fn submit(
        &mut self,
        context: &mut DiskContext,
        local: Option<&Group>,
        device: DeviceId,
        tag: Tag,
        op: BlockOp,
    ) {
        let since = context.now;
        self.start(context, local, Held { device, tag, op, since });
    }

    fn start(&mut self, context: &mut DiskContext, local: Option<&Group>, request: Held) {
        let device: DeviceId = request.device;
        if !self.deferred.is_empty() && self.devices.get(&device).is_some_and(|own| own.sharer.is_some()) {
            return self.defer_or_refuse(context, request);
        }
        let Some(request) = self.validate(context, request) else {
            return;
        };
        // QoS limits apply to users only, not to backups or asynchronous replication.
        let is_own = |device: &Device| device.info.background || device.holder.is_fence();
        if self.limiter.is_limited() && self.devices.get(&device).is_some_and(is_own) {
            return self.lock(context, request);
        }
        let Some(request) = self.limiter.admit(request) else {
            context.tallies.gateway_waits(self.spec.group);
            return;
        };
        if local
            .and_then(|group| self.read_directly(context, group, &request))
            .is_none()
        {
            self.lock(context, request);
        }
    }

    /// Answers an invalid or trivial request at once, defers one that must wait, and returns any other. It runs again
    /// after a request has waited, because its device may have been fenced meanwhile.
    fn validate(&mut self, context: &mut DiskContext, request: Held) -> Option<Held> {
        let Held { device, tag, op, .. } = &request;
        let (device, tag) = (*device, *tag);
        let client = Client::Device(device, tag);
        let Some(state) = self.devices.get(&device) else {
            reply_now(context, client, Err(BlockError::ShuttingDown));
            return None;
        };
        if state.lacks_history() {
            self.defer_or_refuse(context, request);
            return None;
        }
        let size_bytes = match state.info.snapshot {
            None => self.size_bytes,
            Some(_) => state.info.size_bytes,
        };
        if let Err(error) = plan::check(op, size_bytes, state.info.read_only) {
            reply_now(context, client, Err(error));
            return None;
        }
        if op.needs_attachment() && state.needs_takeover() {
            self.hold(context, request);
            return None;
        }
        let request: Held = match op.needs_attachment() && state.needs_claim && state.fenced.is_none() {
            true => self.claim_for_machine(context, request)?,
            false => request,
        };
        let op: &BlockOp = &request.op;
        if op.needs_attachment()
            && let Err(error) = self.admit_writer(context, device)
        {
            reply_now(context, client, Err(error));
            return None;
        }
        if let Some(reply) = trivial_reply(op) {
            reply_now(context, client, Ok(reply));
            return None;
        }
        Some(request)
    }

    /// Turns a request into an operation, and starts it as soon as it has the lock on its range.
    fn lock(&mut self, context: &mut DiskContext, request: Held) {
        let client = Client::Device(request.device, request.tag);
        let device = self.devices.get(&request.device);
        let snapshot = device.and_then(|device| device.info.snapshot);
        let is_background: bool = snapshot.is_some()
            && device.is_some_and(|device| device.info.background)
            && matches!(request.op, BlockOp::Read { .. });
        let opened: Option<Opened> = device.and_then(Device::opened);
        let operation = self.register(context, request.since, client, request.op, None);
        if let Some(state) = self.operations.get_mut(operation) {
            (state.snapshot, state.opened, state.is_background) = (snapshot, opened, is_background);
        }
        match self.lock_range(operation) {
            Some(range) if !mutated!(context.seeded, OverlapsUnlocked) && !self.locks.lock(operation, range) => {}
            _ => self.read_edges(context, operation),
        }
        self.pump(context);
    }

    /// Sends the control plane's change of the attachment to the leader.
    pub(crate) fn hand(&mut self, context: &mut DiskContext, id: CommandId, change: AttachmentChange) {
        let operation = self.register(context, context.now, Client::Command(id), BlockOp::Flush, Some(change));
        self.read_edges(context, operation);
        self.pump(context);
    }

    fn register(
        &mut self,
        context: &DiskContext,
        since: Timestamp,
        client: Client,
        op: BlockOp,
        change: Option<AttachmentChange>,
    ) -> u64 {
        self.operation_last += 1;
        let operation = Operation {
            client,
            op,
            change,
            granted: None,
            snapshot: None,
            opened: None,
            is_background: false,
            since,
            started: context.now,
            reads_edges: false,
            missing: 0,
            pieces: Ring::new(),
            extents: Vec::new(),
            edges: Vec::new(),
            error: None,
            miscompare: None,
        };
        self.operations.insert(self.operation_last, operation);
        self.operation_last
    }

    /// The blocks that an operation changes, if any.
    fn lock_range(&self, operation: u64) -> Option<Range> {
        match &self.operations.get(operation)?.op {
            BlockOp::Write { offset, data } => Some(plan::touched(*offset, data.len() as u64)),
            BlockOp::WriteZeroes { offset, length, .. } => Some(plan::touched(*offset, *length)),
            BlockOp::Trim { offset, length } => Some(plan::inside(*offset, *length)),
            BlockOp::CompareAndWrite { offset, data } => Some(plan::touched(*offset, data.len() as u64 / 2)),
            BlockOp::Reservations { .. } => Some(Range {
                first: 0,
                end: u64::MAX,
            }),
            BlockOp::Read { .. } | BlockOp::Flush | BlockOp::Status { .. } => None,
        }
    }

    /// Starts an operation whose range is locked: first the reads of its partial blocks, if it has any.
    fn read_edges(&mut self, context: &mut DiskContext, number: u64) {
        let Some(operation) = self.operations.get_mut(number) else {
            return;
        };
        let edges = match &operation.op {
            BlockOp::Write { offset, data } => plan::partial_blocks(*offset, data.len() as u64),
            BlockOp::WriteZeroes { offset, length, .. } => plan::partial_blocks(*offset, *length),
            BlockOp::CompareAndWrite { offset, data } => {
                let compared: Range = plan::touched(*offset, data.len() as u64 / 2);
                (compared.first..compared.end).collect()
            }
            _ => Vec::new(),
        };
        if edges.is_empty() {
            return self.split(context, number);
        }
        operation.reads_edges = true;
        operation.edges.clone_from(&edges);
        let reads = edges
            .into_iter()
            .flat_map(|block| {
                let range = Range {
                    first: block,
                    end: block + 1,
                };
                plan::reads(range, None)
            })
            .map(PartKind::Blocks)
            .collect();
        self.add_parts(number, reads);
    }

    /// Splits an operation into parts and queues them. The partial blocks of an unaligned write have been read by now.
    fn split(&mut self, context: &mut DiskContext, number: u64) {
        let Some(operation) = self.operations.get_mut(number) else {
            return;
        };
        operation.reads_edges = false;
        let edges = match operation.take_edges(&self.seal) {
            Ok(edges) => edges,
            Err(error) => {
                operation.error = Some(error);
                return self.finish(context, number);
            }
        };
        operation.compare(&edges);
        let parts: Vec<PartKind> = match (operation.change, &operation.op) {
            (Some(change), _) => vec![PartKind::Hand(change)],
            (None, op) => body(op, &edges, operation.snapshot, &self.seal, context.seeded)
                .into_iter()
                .map(PartKind::Blocks)
                .collect(),
        };
        self.seal.forget_plaintext(&mut operation.op);
        if parts.is_empty() {
            return self.finish(context, number);
        }
        self.add_parts(number, parts);
    }

    fn add_parts(&mut self, operation: u64, mut pieces: Vec<PartKind>) {
        let Some(state) = self.operations.get_mut(operation) else {
            return;
        };
        let is_background: bool = state.is_background;
        if is_background {
            pieces = pieces.iter().flat_map(background::cut).collect();
        }
        state.missing = pieces.len();
        let is_edge = state.reads_edges;
        for (position, piece) in pieces.into_iter().enumerate() {
            self.part_last += 1;
            self.parts.insert(
                self.part_last,
                Part {
                    operation,
                    position,
                    piece,
                    is_edge,
                    sent: None,
                    was_sent: false,
                    backoff: None,
                },
            );
            if is_background {
                self.background.push(self.part_last);
            } else {
                self.unsent.insert(self.part_last, ());
            }
        }
    }

    /// Dispatches a replica's reply to whatever waits for it.
    pub(crate) fn on_reply(&mut self, context: &mut DiskContext, reply: GatewayReply) {
        if let GatewayResult::Members { revision, voters } = &reply.result {
            self.update_members(context, *revision, voters);
        } else if reply.request == NO_REPLY {
            self.take_fencing_notice(context, &reply.result);
        } else if reply.request & BACKGROUND_REQUEST != 0 {
            self.background_reply(context, reply.request, reply.result);
        } else if self.probe.is_reply(reply.request) {
            self.probe_reply(context, &reply.result);
        } else if self.attachment.is_reply(reply.request) {
            self.attachment_reply(context, reply.request, reply.result);
        } else if let Some(part) = self.requests.answered(reply.request, context.now) {
            self.part_reply(context, part, reply.result);
        } else {
            self.inquiry_reply(context, reply.request, reply.result);
        }
        self.pump(context);
        self.detach_if_unused(context);
    }

    /// Runs the gateway's timers: QoS, probes, timeouts and keep-alives.
    pub(crate) fn tick(&mut self, context: &mut DiskContext) {
        self.release(context);
        self.probe_leader(context);
        self.check_timeouts(context);
        self.check_background(context);
        self.check_takeover(context);
        if !self.inquiries.is_empty() || !self.deferred.is_empty() {
            self.check_inquiries(context);
            self.resume_deferred(context);
        }
        self.keep_alive(context);
        self.prefer_local_leader(context);
        self.pump(context);
        self.detach_if_unused(context);
    }
}

impl Operation {
    /// Turns a compare-and-write into a write if the blocks match. They were read under its range lock and attachment.
    fn compare(&mut self, blocks: &[EdgeBlock]) {
        let BlockOp::CompareAndWrite { offset, data } = &self.op else {
            return;
        };
        let half: usize = data.len() / 2;
        let skipped: usize = usize::try_from(offset % BLOCK_BYTES).unwrap_or_default();
        let found = blocks.iter().flat_map(|block| &block.data).skip(skipped);
        self.miscompare = found.zip(&data[..half]).position(|(found, expected)| found != expected);
        if self.miscompare.is_none() {
            self.op = BlockOp::Write {
                offset: *offset,
                data: data.slice(half..),
            };
        }
    }

    /// Takes the old content of the blocks that an unaligned write covers in part, decrypted.
    fn take_edges(&mut self, seal: &Seal) -> Result<Vec<EdgeBlock>, BlockError> {
        let pieces = std::mem::take(&mut self.pieces);
        let edges = std::mem::take(&mut self.edges);
        edges
            .into_iter()
            .zip(pieces.into_values())
            .map(|(block, read)| {
                let data = plan::one_block(&seal.open_edge(block, read)?);
                Ok(EdgeBlock { block, data })
            })
            .collect()
    }
}

/// The voter on this core's own disk, unless there is none or it is a witness.
fn local_voter(voters: &[Member], context: &DiskContext) -> Option<ReplicaId> {
    let local = voters
        .iter()
        .find(|member| member.disk == context.config.disk && !member.is_witness());
    local.map(|member| member.replica)
}

/// The messages to the leader that carry out an operation, after any read-modify-write reads.
fn body(
    op: &BlockOp,
    edges: &[EdgeBlock],
    snapshot: Option<SnapshotId>,
    seal: &Seal,
    seeded: Seeded,
) -> Vec<RequestPiece> {
    match op {
        BlockOp::Read { offset, length } => plan::reads(plan::touched(*offset, u64::from(*length)), snapshot),
        BlockOp::Write { offset, data } if edges.is_empty() => {
            plan::writes(*offset / BLOCK_BYTES, data, seeded, |lba, plain| seal.seal(lba, plain))
        }
        BlockOp::Write { offset, data } => {
            let merged = plan::merge(*offset, data, edges);
            plan::writes(
                plan::touched(*offset, data.len() as u64).first,
                &merged,
                seeded,
                |lba, plain| seal.seal_merged(lba, plain),
            )
        }
        BlockOp::Trim { offset, length } => plan::zeros(plan::inside(*offset, *length), false),
        BlockOp::WriteZeroes {
            offset,
            length,
            no_hole,
        } => {
            let mut pieces = plan::zeros(plan::inside(*offset, *length), *no_hole);
            pieces.extend(plan::zeroed_edges(*offset, *length, edges, |lba, plain| {
                seal.seal_merged(lba, plain)
            }));
            pieces
        }
        BlockOp::Status {
            offset,
            length,
            extents_max,
        } => plan::status(*offset, *length, *extents_max, snapshot),
        BlockOp::Reservations { replace } => vec![RequestPiece::Reservations(replace.clone())],
        BlockOp::Flush | BlockOp::CompareAndWrite { .. } => Vec::new(),
    }
}

/// The reply to a request that needs no leader: a flush, or one that covers no blocks.
fn trivial_reply(op: &BlockOp) -> Option<BlockReply> {
    match op {
        // A write is acknowledged only once it is durable on a quorum, so there is nothing to flush.
        BlockOp::Flush => Some(BlockReply::Done),
        BlockOp::Read { length: 0, .. } => Some(BlockReply::Read(Vec::new())),
        BlockOp::Write { data, .. } if data.is_empty() => Some(BlockReply::Done),
        BlockOp::WriteZeroes { length: 0, .. } => Some(BlockReply::Done),
        BlockOp::Trim { offset, length } => {
            let range = plan::inside(*offset, *length);
            (range.first >= range.end).then_some(BlockReply::Done)
        }
        BlockOp::Status { length: 0, .. } => Some(BlockReply::Status(Vec::new())),
        _ => None,
    }
}

fn reply_now(context: &mut DiskContext, client: Client, result: Result<BlockReply, BlockError>) {
    if let Client::Device(device, tag) = client {
        context.io.emit(Effect::DeviceReply { device, tag, result });
    }
}

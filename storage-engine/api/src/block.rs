//! The interface of a block device, between the frontends (such as NBD and iSCSI) and the gateway.
//!
//! Offsets and lengths here are **bytes** and need not be aligned: the gateway turns an unaligned write into a
//! read-modify-write of whole blocks that is atomic against concurrent writers. Completions may come in any order.

use bytes::Bytes;

use crate::ids::SnapshotId;

/// Names one request of one connection until its completion; chosen by the frontend, echoed by the device.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Tag(pub u64);

/// The properties of a device that a frontend reports to its client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeviceInfo {
    /// The volume's name: the NBD export name.
    pub name: String,
    /// A sentence for people, such as `3 replicas, 8 GiB`.
    pub description: String,
    /// Capacity in bytes; a multiple of the block size.
    pub size_bytes: u64,
    /// Writes are refused when set.
    pub read_only: bool,
    /// The snapshot that the device shows; `None` for the live volume.
    pub snapshot: Option<SnapshotId>,
    /// Reads of the snapshot yield to the I/O of other clients.
    pub background: bool,
    /// Its client is one of several that share the volume, and writes only while it is the volume's current writer.
    pub shared: bool,
}

/// The longest payload of one request in bytes: NBD's customary 32 MiB.
pub const REQUEST_BYTES_MAX: u32 = 32 << 20;

/// A long write is cut only at multiples of this many bytes of the volume, so that no crash halves an aligned page.
pub const CUT_BYTES: u64 = 1 << 20;

/// The longest table of persistent reservations. It fits into the header of a log entry.
pub const RESERVATIONS_BYTES_MAX: usize = 1264;

/// An I/O request to a block device.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BlockOp {
    /// Read `length` bytes.
    Read {
        /// First byte.
        offset: u64,
        /// Bytes to read, at most [`REQUEST_BYTES_MAX`].
        length: u32,
    },
    /// Write `data`. Every acknowledged write is durable, so FUA asks for nothing more.
    Write {
        /// First byte.
        offset: u64,
        /// The payload, at most [`REQUEST_BYTES_MAX`] bytes. Page-aligned in memory wherever the driver could.
        data: Bytes,
    },
    /// Everything acknowledged is durable already; completes at once.
    Flush,
    /// Deallocate: the whole blocks inside the range read as zeros afterwards; partial blocks at its edges are left.
    Trim {
        /// First byte.
        offset: u64,
        /// Length in bytes.
        length: u64,
    },
    /// The range reads as zeros afterwards, exactly.
    WriteZeroes {
        /// First byte.
        offset: u64,
        /// Length in bytes.
        length: u64,
        /// Keep the range allocated (NBD's `NO_HOLE`).
        no_hole: bool,
    },
    /// Allocation of a range, for NBD's `base:allocation`.
    Status {
        /// First byte.
        offset: u64,
        /// Length in bytes.
        length: u64,
        /// At most this many extents are wanted.
        extents_max: u32,
    },
    /// Writes the second half of `data` if the range holds the first half. No other write comes in between.
    CompareAndWrite {
        /// First byte.
        offset: u64,
        /// The expected bytes, and then as many new ones.
        data: Bytes,
    },
    /// Reads or replaces the table of persistent reservations, after all earlier writes and before all later ones. The frontend
    /// defines and enforces it; the volume only replicates it. A read is answered with [`BlockReply::Read`].
    Reservations {
        /// The new table, at most [`RESERVATIONS_BYTES_MAX`] bytes; `None` to read it.
        replace: Option<Vec<u8>>,
    },
}

impl BlockOp {
    /// Whether only the holder of the volume's attachment may do it.
    pub const fn needs_attachment(&self) -> bool {
        !matches!(self, Self::Read { .. } | Self::Flush | Self::Status { .. })
    }

    /// The bytes that it transfers.
    pub const fn payload_bytes(&self) -> u64 {
        match self {
            Self::Read { length, .. } => *length as u64,
            Self::Write { data, .. } | Self::CompareAndWrite { data, .. } => data.len() as u64,
            _ => 0,
        }
    }
}

/// A piece of a read's answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadPiece {
    /// Data that was read.
    Data(Bytes),
    /// This many zero bytes, for which no media was read.
    Zeros(u64),
}

impl ReadPiece {
    /// Length in bytes.
    pub fn len(&self) -> u64 {
        match self {
            Self::Data(data) => data.len() as u64,
            Self::Zeros(length) => *length,
        }
    }

    /// Whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// How a run of bytes is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Allocation {
    /// Holds data.
    Data,
    /// Allocated, reads as zeros.
    Zero,
    /// Not allocated, reads as zeros.
    Hole,
}

/// A run of bytes of one allocation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StatusExtent {
    /// Length in bytes.
    pub length: u64,
    /// Whether the run contains data, zeros or a hole.
    pub allocation: Allocation,
}

/// The answer to a [`BlockOp`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BlockReply {
    /// Done, and durable where it changed anything.
    Done,
    /// The pieces of a read, in order; their lengths add up to what was asked.
    Read(Vec<ReadPiece>),
    /// Extents from the asked offset on, at least one, covering at most what was asked.
    Status(Vec<StatusExtent>),
    /// [`BlockOp::CompareAndWrite`] wrote nothing: the expected byte with this index is the first that differs.
    Miscompare(usize),
}

/// Why a request failed. Failover is not among the reasons: it is a pause.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BlockError {
    /// The range extends beyond the end of the volume.
    #[error("the range {offset}+{length} leaves the volume of {size_bytes} bytes")]
    OutOfRange {
        /// First byte asked for.
        offset: u64,
        /// Bytes asked for.
        length: u64,
        /// The volume's size.
        size_bytes: u64,
    },
    /// The request is malformed or too long.
    #[error("invalid request: {0}")]
    Invalid(&'static str),
    /// A disk with one of the volume's replicas has no free space for new data.
    #[error("no space left on a disk that has a replica of the volume")]
    NoSpace,
    /// The volume was attached elsewhere: this device may not write any more.
    #[error("the volume was attached elsewhere (epoch {current}); this attachment may not write any more")]
    Fenced {
        /// The volume's current attachment epoch.
        current: u64,
    },
    /// Another node holds the volume and is alive.
    #[error("the volume is being written from another node, {holder}")]
    Busy {
        /// The node that holds the attachment.
        holder: String,
    },
    /// The device is read-only.
    #[error("the volume is read-only")]
    ReadOnly,
    /// The data could not be read or written.
    #[error("I/O error: {0}")]
    Io(String),
    /// The volume is going away.
    #[error("the volume is shutting down")]
    ShuttingDown,
    /// The connection is permanently invalid, also for reads: its client's cache no longer matches the volume's
    /// content.
    #[error(
        "the volume was deleted, reverted, salvaged or rewritten by its copy after this connection was opened: connect again"
    )]
    Superseded,
}

/// A device that a frontend's session can serve. Completions come back to the session's driver, by [`Tag`].
pub trait BlockDevice {
    /// The device's name, size and mode.
    fn info(&self) -> DeviceInfo;

    /// Starts a request. Its completion is delivered exactly once, under `tag`.
    fn submit(&mut self, tag: Tag, op: BlockOp);

    /// A completion that is ready now, if there is one.
    fn poll(&mut self) -> Option<(Tag, Result<BlockReply, BlockError>)>;
}

/// What a session wants to receive next from its connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Want {
    /// Up to this many protocol bytes.
    Bytes(usize),
    /// Exactly `length` bytes of payload, as one `Bytes` that the driver allocates page-aligned; the driver may in the
    /// same receive go on with up to `then` protocol bytes.
    Payload {
        /// Bytes of payload.
        length: usize,
        /// Protocol bytes that may follow: the next request's header.
        then: usize,
    },
    /// Nothing for now: the session has as much in flight as it is allowed.
    Nothing,
}

/// A frontend's protocol for one connection as a state machine over bytes; a driver moves the bytes.
///
/// The driver's turn: receive what [`Self::want`] says and hand it over; take the requests and submit them to the
/// device; hand completions back; take the output and send it in order; close the connection when
/// [`Self::is_finished`] and the output is sent.
pub trait FrontendSession: Send {
    /// What to receive next.
    fn want(&self) -> Want;
    /// Protocol bytes have arrived (at most as many as wanted, at least 1).
    fn received(&mut self, bytes: &[u8]);
    /// The whole payload that was wanted has arrived.
    fn received_payload(&mut self, payload: Bytes);
    /// The driver has no memory for the whole payload. A session whose payloads can be longer than [`CUT_BYTES`] then
    /// wants only a first piece of about that length, and passes it to the device as a write of its own.
    fn cut_payload(&mut self) {}
    /// The missing bytes of a payload that the session gathers from protocol bytes in memory of its own, as under TLS.
    fn gathers(&self) -> Option<usize> {
        None
    }
    /// The peer closed its side.
    fn received_end(&mut self);
    /// Whether the peer announced its disconnection, and so may still wait for replies although it has closed its side.
    /// A peer that closed without announcing it is gone.
    fn has_announced_disconnect(&self) -> bool;
    /// Moves requests for the device into `requests`.
    fn take_requests(&mut self, requests: &mut Vec<(Tag, BlockOp)>);
    /// Reports that the device was expanded, so that requests up to its new end are valid. A smaller size than the
    /// known one is ignored.
    fn resized(&mut self, size_bytes: u64);
    /// Delivers the result of the request with this tag.
    fn complete(&mut self, tag: Tag, result: Result<BlockReply, BlockError>);
    /// Moves bytes to send, in order, into `output`.
    fn take_output(&mut self, output: &mut Vec<Bytes>);
    /// The pending output at which the session starts no more reads, if it paces itself. The driver then takes its
    /// output only while fewer bytes wait to be sent, so that a slow link does not block incoming requests.
    fn output_bytes_max(&self) -> Option<usize> {
        None
    }
    /// No request will come any more and no reply is owed; close once the output is sent.
    fn is_finished(&self) -> bool;
    /// The bytes received so far of the next request, from which another process can resume the session. `None` if the
    /// session has more state than that.
    fn unfinished_request(&self) -> Option<Vec<u8>> {
        None
    }
}

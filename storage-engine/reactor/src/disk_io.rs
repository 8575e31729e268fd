//! Disk I/O through io_uring: submits the core's reads and writes, and turns their completions into events.
//!
//! # No space beneath the disk
//!
//! A file with copy-on-write, a sparse file or a thin device may refuse a write with `ENOSPC` or `EDQUOT`. The core is not told. The write
//! stays under way, and is submitted again after a pause until it succeeds. To the core that is a slow write: it has acknowledged nothing
//! that depends on it, and after a crash any part of it may be on the media.
//!
//! A failed *flush* is never repeated and trusted, because the second one does not carry the data: the kernel or the device may have
//! dropped what it could not write, and then reports success for nothing. This is different. The write owns its buffers, which never
//! change, and each attempt hands the kernel all bytes that no successful attempt has confirmed, with `RWF_DSYNC`. Its success therefore
//! vouches for exactly those bytes. Earlier writes were each durable when they ended, so a refusal has none of them to lose. Any other
//! error may mean that the device has lost more than this write, and still fails the disk.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::event::{DiskFault, Event, IoId};
use cairn_core::time::Timestamp;

use crate::buffers::BufferPurpose;
use crate::context::{Context, Tag};
use crate::disk::{Disk, direct_io_alignment};
use crate::error::Failure;
use crate::files::RingFile;
use crate::operation::{BufferRead, Gather, GatherWrite, Operation, is_transient};

/// The minimum alignment of offsets, lengths and addresses. A device may require more, up to 4096.
const ALIGNMENT_FALLBACK: usize = 512;

/// The longest frame header that is moved into the arena; a usual one is a block or two.
const STAGED_BYTES_MAX: usize = 64 << 10;

/// The pause before a write that failed with `ENOSPC` or `EDQUOT` is retried.
const NO_SPACE_PAUSE: Duration = Duration::from_millis(250);

/// The disk of a reactor.
pub(crate) struct DiskIo {
    file: Rc<RingFile>,
    /// Writes to be submitted at the end of this loop iteration.
    writes: Vec<(IoId, Box<GatherWrite>)>,
    /// Writes that ran out of space and have not completed since. Those that wait for `retry_at` are also in `paused`.
    starved: BTreeSet<IoId>,
    paused: Vec<(IoId, Box<GatherWrite>)>,
    retry_at: Option<Timestamp>,
    path: PathBuf,
    /// What direct I/O needs of addresses and lengths; a power of two.
    alignment: usize,
    /// The byte offset of the region on the device. The core's offsets are relative to it.
    start: u64,
}

impl DiskIo {
    pub(crate) fn new(disk: Disk, context: &mut Context) -> Result<Self, Failure> {
        let (path, start, file) = (disk.path().to_owned(), disk.start(), disk.into_file());
        let alignment = direct_io_alignment(&file).map_err(|error| Failure::Disk(error.to_string()))?;
        let alignment = (alignment as usize).max(ALIGNMENT_FALLBACK);
        Ok(Self {
            file: context.ring.adopt(OwnedFd::from(file)),
            writes: Vec::new(),
            starved: BTreeSet::new(),
            paused: Vec::new(),
            retry_at: None,
            path,
            alignment,
            start,
        })
    }

    /// Prepares a durable write of `buffers`, contiguously at `offset`; [`Self::flush`] starts it.
    pub(crate) fn write(&mut self, context: &mut Context, io: IoId, offset: u64, mut buffers: Vec<Bytes>) {
        for buffer in &mut buffers {
            if !self.is_aligned(buffer) {
                *buffer = bounce(context, buffer);
            }
        }
        let registered = context.ring.arena_for_writes();
        let registered = registered.filter(|_| gather_in_arena(context, &mut buffers));
        let gather = Gather::new(buffers);
        assert!(gather.total() > 0, "a write has bytes");
        let write = GatherWrite {
            file: Rc::clone(&self.file),
            offset: self.start + offset,
            gather,
            registered,
        };
        self.writes.push((io, Box::new(write)));
    }

    /// Submits the queued writes. It runs after the network sends: submitting a write takes longer than a send, and
    /// followers must not wait for the leader's own disk.
    pub(crate) fn flush(&mut self, context: &mut Context) {
        if self.retry_at.take_if(|at| *at <= context.now).is_some() {
            self.writes.append(&mut self.paused);
        }
        for (io, write) in self.writes.drain(..) {
            context.ring.submit(Tag::DiskWrite(io), Operation::Write(write));
        }
    }

    /// The oldest write that has found no space.
    pub(crate) fn oldest_starved(&self) -> Option<IoId> {
        self.starved.first().copied()
    }

    /// When the writes that ran out of space are retried.
    pub(crate) const fn next_deadline(&self) -> Option<Timestamp> {
        self.retry_at
    }

    /// Holds back a write that ran out of space, until the next retry.
    fn pause(&mut self, context: &Context, io: IoId, write: Box<GatherWrite>, error: &io::Error) {
        if self.starved.is_empty() {
            context.counters.is_out_of_space.store(true, Ordering::Relaxed);
            tracing::error!(
             path = %self.path.display(),
             %error,
             "the storage beneath the disk is out of space: its writes wait. Free space or raise the quota in the filesystem or \
                           thin pool that holds it"
            );
        }
        self.starved.insert(io);
        self.paused.push((io, write));
        self.retry_at.get_or_insert(context.now.after(NO_SPACE_PAUSE));
    }

    /// Starts a read into a buffer of its own.
    pub(crate) fn read(&self, context: &mut Context, io: IoId, offset: u64, length: u32) {
        let Some(buffer) = context.pool.allocate(length as usize, BufferPurpose::Core) else {
            let fault = DiskFault::Os("no memory for a read".to_owned());
            context.events.push(Event::Read { io, result: Err(fault) });
            return;
        };
        let registered = context
            .ring
            .arena_for_reads()
            .filter(|_| context.pool.contains(buffer.as_ref()));
        let read = BufferRead {
            file: Rc::clone(&self.file),
            offset: self.start + offset,
            buffer,
            done: 0,
            registered,
        };
        context.ring.submit(Tag::DiskRead(io), Operation::Read(Box::new(read)));
    }

    /// Handles a write's completion. The rest of a short write is resubmitted.
    pub(crate) fn written(
        &mut self,
        context: &mut Context,
        io: IoId,
        mut write: Box<GatherWrite>,
        result: io::Result<u32>,
    ) {
        let total = write.gather.total();
        let result = match result {
            Ok(0) => Err(DiskFault::Short {
                done: total - write.gather.left(),
                asked: total,
            }),
            Ok(bytes) => {
                write.offset += u64::from(bytes);
                write.gather.advance(u64::from(bytes));
                context
                    .counters
                    .disk_bytes_written
                    .fetch_add(u64::from(bytes), Ordering::Relaxed);
                Ok(())
            }
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) => {
                return self.pause(context, io, write, &error);
            }
            Err(error) if is_transient(&error) => Ok(()),
            Err(error) => Err(DiskFault::Os(error.to_string())),
        };
        if result.is_ok() && write.gather.left() > 0 {
            context.ring.submit(Tag::DiskWrite(io), Operation::Write(write));
            return;
        }
        if self.starved.remove(&io) && self.starved.is_empty() && result.is_ok() {
            context.counters.is_out_of_space.store(false, Ordering::Relaxed);
            tracing::info!(path = %self.path.display(), "the storage beneath the disk has space again");
        }
        context.counters.disk_writes.fetch_add(1, Ordering::Relaxed);
        context.events.push(Event::Written { io, result });
    }

    /// Handles a read's completion. The rest of a short read is resubmitted.
    pub(crate) fn was_read(&self, context: &mut Context, io: IoId, mut read: Box<BufferRead>, result: io::Result<u32>) {
        let asked = read.buffer.len();
        let result = match result {
            Ok(0) => Err(DiskFault::Short {
                done: read.done as u64,
                asked: asked as u64,
            }),
            Ok(bytes) => {
                read.done += bytes as usize;
                context
                    .counters
                    .disk_bytes_read
                    .fetch_add(u64::from(bytes), Ordering::Relaxed);
                Ok(())
            }
            Err(error) if is_transient(&error) => Ok(()),
            Err(error) => Err(DiskFault::Os(error.to_string())),
        };
        if result.is_ok() && read.done < asked {
            context.ring.submit(Tag::DiskRead(io), Operation::Read(read));
            return;
        }
        context.counters.disk_reads.fetch_add(1, Ordering::Relaxed);
        context.events.push(Event::Read {
            io,
            result: result.map(|()| read.buffer.into_bytes()),
        });
    }

    fn is_aligned(&self, buffer: &Bytes) -> bool {
        let mask = self.alignment - 1;
        (buffer.as_ptr() as usize | buffer.len()) & mask == 0
    }
}

/// Whether the write can use the registered arena: its payload was received there, and the header in front of it, which
/// the core makes on the heap, is moved there. That copy of a few kilobytes saves pinning every page of the payload.
fn gather_in_arena(context: &Context, buffers: &mut [Bytes]) -> bool {
    let Some((head, payload)) = buffers.split_first_mut() else {
        return false;
    };
    if !payload.iter().all(|buffer| context.pool.contains(buffer)) {
        return false;
    }
    if context.pool.contains(head) {
        return true;
    }
    if head.is_empty() || head.len() > STAGED_BYTES_MAX {
        return false;
    }
    let Some(mut staged) = context.pool.allocate(head.len(), BufferPurpose::Core) else {
        return false;
    };
    staged.as_mut_slice().copy_from_slice(head);
    let is_in_arena = context.pool.contains(staged.as_ref());
    *head = staged.into_bytes();
    is_in_arena
}

/// Copies a buffer to an aligned one.
fn bounce(context: &mut Context, buffer: &Bytes) -> Bytes {
    let copy = context.pool.allocate(buffer.len().max(1), BufferPurpose::Core);
    let Some(mut copy) = copy else { return buffer.clone() };
    copy.as_mut_slice()[..buffer.len()].copy_from_slice(buffer);
    context
        .counters
        .disk_bytes_bounced
        .fetch_add(buffer.len() as u64, Ordering::Relaxed);
    copy.into_bytes().slice(..buffer.len())
}

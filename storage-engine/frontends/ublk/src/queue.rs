//! A device's request queue.
//!
//! Each idle slot has a pending fetch command, which completes when the kernel puts a request into the slot. The next command commits the
//! result and fetches again. The driver requires all commands to come from one thread, so a reply from another thread is queued and wakes
//! it.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, PoisonError};

use io_uring::{IoUring, opcode, types};
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};

use crate::wire::{self, DEPTH, Descriptor, command, operation};

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Read a range.
    Read,
    /// Write [`Request::payload`].
    Write,
    /// Make all completed writes durable.
    Flush,
    /// Discard a range.
    Trim,
    /// Write zeros to a range.
    Zero {
        /// Whether the range may be deallocated.
        may_trim: bool,
    },
}

/// A block I/O request from the kernel.
#[derive(Debug)]
pub struct Request {
    /// The kind of I/O.
    pub operation: Operation,
    /// Whether the write must be durable before it is answered (FUA).
    pub is_durable: bool,
    /// The byte offset in the device.
    pub offset: u64,
    /// The length in bytes.
    pub length: u32,
    /// The data of a write; empty for other operations.
    pub payload: Vec<u8>,
    /// The handle with which the request is completed.
    pub reply: Reply,
}

/// Results that wait for the queue's thread to commit them to the kernel.
struct Answers {
    list: Mutex<Vec<(u16, i32)>>,
    /// A byte written here wakes the queue's thread, which then commits all waiting results.
    waker: UnixStream,
}

/// The answer to a request, to be given once, from any thread.
pub struct Reply {
    slot: u16,
    length: i32,
    file: Arc<File>,
    answers: Arc<Answers>,
}

impl fmt::Debug for Reply {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Reply")
            .field("slot", &self.slot)
            .finish_non_exhaustive()
    }
}

impl Reply {
    /// Completes the request: with the data of a read, an empty slice for any other operation, or an errno.
    pub fn done(self, answer: Result<&[u8], i32>) {
        let result = match answer {
            Err(errno) => -errno,
            Ok([]) => self.length,
            Ok(data) => match self.file.write_all_at(data, wire::data_offset(self.slot)) {
                Ok(()) => self.length,
                Err(error) => -error.raw_os_error().unwrap_or(nix::libc::EIO),
            },
        };
        let mut list = self.answers.list.lock().unwrap_or_else(PoisonError::into_inner);
        list.push((self.slot, result));
        drop(list);
        // If the socket is full, a wakeup is pending already.
        let _ = (&self.answers.waker).write(&[0]);
    }
}

/// The kernel's array of request descriptors, one for each slot, mapped read-only.
struct Slots(NonNull<Descriptor>);

impl Slots {
    const BYTES: usize = DEPTH as usize * size_of::<Descriptor>();

    fn map(file: &File) -> io::Result<Self> {
        let length =
            std::num::NonZeroUsize::new(Self::BYTES.next_multiple_of(4096)).ok_or(io::ErrorKind::InvalidInput)?;
        // SAFETY: a new mapping at an address of the kernel's choice, which overlaps nothing.
        let mapped = unsafe { mmap(None, length, ProtFlags::PROT_READ, MapFlags::MAP_SHARED, file, 0) }?;
        Ok(Self(mapped.cast()))
    }

    fn get(&self, slot: u16) -> Descriptor {
        let slot = slot.min(DEPTH - 1);
        // SAFETY: the mapping has DEPTH descriptors, and lives as long as this. The kernel has written this one before it ended the slot's
        // command, and does not touch it until the next one.
        unsafe { self.0.add(usize::from(slot)).read_volatile() }
    }
}

impl Drop for Slots {
    fn drop(&mut self) {
        // SAFETY: it was mapped with this length, and nobody has a reference into it.
        let unmapped = unsafe { munmap(self.0.cast(), Self::BYTES.next_multiple_of(4096)) };
        if let Err(error) = unmapped {
            tracing::warn!(%error, "a mapping stays");
        }
    }
}

/// A device's request queue. It must stay on the thread that created it.
pub(crate) struct Queue {
    file: Arc<File>,
    slots: Slots,
    ring: IoUring,
    answers: Arc<Answers>,
    woken: UnixStream,
}

/// The `user_data` of the poll that signals waiting results.
const WOKEN: u64 = u64::MAX;

impl Queue {
    /// Sets up the queue, and submits a fetch command for every slot.
    pub(crate) fn new(file: Arc<File>) -> io::Result<Self> {
        let (waker, woken) = UnixStream::pair()?;
        waker.set_nonblocking(true)?;
        woken.set_nonblocking(true)?;
        let answers = Answers {
            list: Mutex::default(),
            waker,
        };
        let mut queue = Self {
            slots: Slots::map(&file)?,
            file,
            ring: IoUring::builder().build(u32::from(DEPTH) * 2)?,
            answers: Arc::new(answers),
            woken,
        };
        for slot in 0..DEPTH {
            queue.command(command::FETCH, slot, 0)?;
        }
        queue.listen()?;
        queue.ring.submit()?;
        Ok(queue)
    }

    fn command(&mut self, command: u32, slot: u16, result: i32) -> io::Result<()> {
        let entry = opcode::UringCmd16::new(types::Fd(self.file.as_raw_fd()), command)
            .cmd(wire::io(slot, result))
            .build()
            .user_data(slot.into());
        // SAFETY: the command is within the entry, and the file stays open until the ring is gone.
        unsafe { self.ring.submission().push(&entry) }.map_err(io::Error::other)
    }

    /// Submits a poll that completes when another thread has queued a result.
    fn listen(&mut self) -> io::Result<()> {
        let readable = u32::from(nix::libc::POLLIN.unsigned_abs());
        let entry = opcode::PollAdd::new(types::Fd(self.woken.as_raw_fd()), readable)
            .build()
            .user_data(WOKEN);
        // SAFETY: no memory is involved, and the socket stays open until the ring is gone.
        unsafe { self.ring.submission().push(&entry) }.map_err(io::Error::other)
    }

    /// Gives each request to `handler`, until the device ends.
    pub(crate) fn serve(mut self, handler: impl Fn(Request)) -> io::Result<()> {
        let mut left = usize::from(DEPTH);
        while left > 0 {
            match self.ring.submit_and_wait(1) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
            let completed: Vec<(u64, i32)> = self
                .ring
                .completion()
                .map(|one| (one.user_data(), one.result()))
                .collect();
            for (tag, result) in completed {
                match u16::try_from(tag) {
                    Ok(slot) if result == 0 => self.hand_over(slot, &handler)?,
                    // The device is being stopped, and this slot gets no more requests.
                    Ok(_) => left -= 1,
                    Err(_) => self.answer()?,
                }
            }
        }
        Ok(())
    }

    /// Commits the waiting results to the kernel, and fetches the next request of each of their slots.
    fn answer(&mut self) -> io::Result<()> {
        let mut bytes = [0; 64];
        while matches!((&self.woken).read(&mut bytes), Ok(count) if count == bytes.len()) {}
        let list = std::mem::take(&mut *self.answers.list.lock().unwrap_or_else(PoisonError::into_inner));
        for (slot, result) in list {
            self.command(command::COMMIT_AND_FETCH, slot, result)?;
        }
        self.listen()
    }

    fn hand_over(&self, slot: u16, handler: &impl Fn(Request)) -> io::Result<()> {
        let asked = self.slots.get(slot);
        let length = asked.sectors << 9;
        let reply = |length: u32| Reply {
            slot,
            length: i32::try_from(length).unwrap_or(i32::MAX),
            file: Arc::clone(&self.file),
            answers: Arc::clone(&self.answers),
        };
        let (operation, reply) = match asked.operation & operation::MASK {
            operation::READ => (Operation::Read, reply(length)),
            operation::WRITE => (Operation::Write, reply(length)),
            operation::FLUSH => (Operation::Flush, reply(0)),
            operation::DISCARD => (Operation::Trim, reply(0)),
            operation::WRITE_ZEROES => {
                let may_trim = asked.operation & operation::NO_UNMAP == 0;
                (Operation::Zero { may_trim }, reply(0))
            }
            other => {
                tracing::error!(other, "an operation that no device here has");
                reply(0).done(Err(nix::libc::EOPNOTSUPP));
                return Ok(());
            }
        };
        let mut payload = Vec::new();
        if operation == Operation::Write {
            payload.resize(usize::try_from(length).unwrap_or(0), 0);
            self.file.read_exact_at(&mut payload, wire::data_offset(slot))?;
        }
        handler(Request {
            operation,
            is_durable: asked.operation & operation::FUA != 0,
            offset: asked.first_sector << 9,
            length,
            payload,
            reply,
        });
        Ok(())
    }
}

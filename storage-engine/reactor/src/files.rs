//! Files that a ring works on: owned descriptors, registered with the ring while its table has free
//! slots.
//!
//! Every operation holds its file, so a descriptor is closed, and its slot reused, only when no operation names it.

use std::cell::RefCell;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::rc::Rc;

use nix::sys::socket;

/// The slots of a ring's table.
#[derive(Default)]
pub(crate) struct FileTable {
    slots: RefCell<Slots>,
}

#[derive(Default)]
struct Slots {
    free: Vec<u32>,
    /// Slots whose file has been dropped, but is still registered with the ring.
    vacated: Vec<u32>,
}

impl FileTable {
    /// A table of `slots` empty slots; 0 where registration is not possible.
    pub(crate) fn new(slots: u32) -> Rc<Self> {
        let free = (0..slots).rev().collect();
        Rc::new(Self {
            slots: RefCell::new(Slots {
                free,
                vacated: Vec::new(),
            }),
        })
    }

    /// Allocates a free slot for a new file.
    pub(crate) fn take(&self) -> Option<u32> {
        self.slots.borrow_mut().free.pop()
    }

    /// Frees a slot that has been unregistered from the ring, or that was never filled.
    pub(crate) fn put_back(&self, slot: u32) {
        self.slots.borrow_mut().free.push(slot);
    }

    /// Takes the next slot whose closed file must be unregistered from the ring.
    pub(crate) fn next_vacated(&self) -> Option<u32> {
        self.slots.borrow_mut().vacated.pop()
    }
}

/// A file descriptor for use with io_uring, registered with the ring if a slot was free.
pub(crate) struct RingFile {
    descriptor: OwnedFd,
    slot: Option<u32>,
    table: Rc<FileTable>,
}

impl RingFile {
    pub(crate) fn new(descriptor: OwnedFd, slot: Option<u32>, table: Rc<FileTable>) -> Self {
        Self {
            descriptor,
            slot,
            table,
        }
    }

    /// The file's index in the ring's table of registered files, if it is registered.
    pub(crate) fn slot(&self) -> Option<u32> {
        self.slot
    }

    /// Ends both directions of a socket, which also ends every operation on it. The descriptor itself is closed when
    /// those have completed.
    pub(crate) fn shutdown(&self) {
        // An error means that the connection is gone already, which is what was wanted.
        let _ = socket::shutdown(self.descriptor.as_raw_fd(), socket::Shutdown::Both);
    }
}

impl AsRawFd for RingFile {
    fn as_raw_fd(&self) -> RawFd {
        self.descriptor.as_raw_fd()
    }
}

impl AsFd for RingFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl Drop for RingFile {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.table.slots.borrow_mut().vacated.push(slot);
        }
    }
}

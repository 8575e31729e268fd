//! The FUSE filesystem of a modelled disk, whose root is a regular file.

use std::io;
use std::sync::mpsc::Sender;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags, KernelConfig, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyOpen, ReplyWrite, Request, WriteFlags,
};

use super::store::Store;
use super::{Event, Reply, queue};
use crate::bench::profile::pattern::BLOCK_BYTES;

/// Large enough that no measurement waits for garbage collection.
const DISK_BYTES: u64 = 128 << 30;
/// More than an engine has in flight, so that requests wait in the model and not in the kernel.
const IN_FLIGHT_MAX: u16 = 4096;
/// The attributes never change.
const CACHE_TIME: Duration = Duration::from_secs(86_400);

pub(super) struct DiskFile {
    pub(super) store: Mutex<Store>,
    pub(super) events: Sender<Event>,
}

impl DiskFile {
    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn submit(&self, request: queue::Request, reply: Reply) {
        // A reply that is dropped becomes an I/O error.
        let _ = self.events.send(Event::Request(request, reply));
    }
}

fn arrive(offset: u64, bytes: u32, is_write: bool) -> queue::Request {
    queue::Request {
        arrived: Instant::now(),
        offset,
        bytes: bytes.into(),
        is_write,
    }
}

/// Bytes as a number of blocks, if they are aligned.
fn blocks(bytes: u64) -> Option<usize> {
    let bytes: usize = usize::try_from(bytes).ok()?;
    bytes.is_multiple_of(BLOCK_BYTES).then_some(bytes / BLOCK_BYTES)
}

impl Filesystem for DiskFile {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let is_supported: bool = config.set_max_background(IN_FLIGHT_MAX).is_ok()
            && config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).is_ok();
        is_supported
            .then_some(())
            .ok_or_else(|| io::Error::other("the kernel's FUSE lacks asynchronous direct I/O"))
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes: FileAttr = FileAttr {
            ino: inode,
            size: DISK_BYTES,
            blocks: DISK_BYTES / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&CACHE_TIME, &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(
            FileHandle(0),
            FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES,
        );
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let request: queue::Request = arrive(offset, size, false);
        let (Some(first), Some(count)) = (blocks(offset), blocks(request.bytes)) else {
            return reply.error(Errno::EINVAL);
        };
        let data: Vec<u8> = self.store().read(first, count);
        self.submit(request, Box::new(move || reply.data(&data)));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let size: u32 = u32::try_from(data.len()).unwrap_or(u32::MAX);
        let request: queue::Request = arrive(offset, size, true);
        let (Some(first), Some(_)) = (blocks(offset), blocks(request.bytes)) else {
            return reply.error(Errno::EINVAL);
        };
        // Reads wait for the lock, so the data can be stored while the modelled time passes.
        let mut store: MutexGuard<'_, Store> = self.store();
        self.submit(request, Box::new(move || reply.written(size)));
        store.write(first, data);
    }
}

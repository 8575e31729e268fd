//! The FUSE fallback for kernels without an NBD client: a filesystem with one file, whose reads and writes become requests to the engine. A
//! loop device turns the file into a block device.

use std::ffi::{OsStr, OsString};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use cairn_nbd::wire::{command, command_flag};
use fuser::{
    Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatx,
    ReplyWrite, ReplyXattr, Request, StatxMask, WriteFlags,
};

use super::link::{EngineRequest, Link};

/// The inode of the volume's file. FUSE reserves inode 1 for the root directory.
const FILE: INodeNo = INodeNo(2);
/// The kernel must not cache the file's attributes, because its size changes when the volume is expanded.
const CACHE_TIME: Duration = Duration::ZERO;
/// The longest write, in bytes. Loop devices make none that are longer.
const WRITE_BYTES_MAX: u32 = 1 << 20;
/// The FUSE queue depth, which matches that of a loop device.
const IN_FLIGHT_MAX: u16 = 128;
/// The units of `stat`'s count of blocks.
const STAT_BLOCK_BYTES: u64 = 512;

/// A FUSE filesystem whose only file is the volume.
pub(super) struct VolumeFile {
    pub(super) link: Arc<Link>,
    pub(super) name: OsString,
    pub(super) size_bytes: Arc<AtomicU64>,
}

impl VolumeFile {
    fn attributes(&self, inode: INodeNo) -> Option<FileAttr> {
        let (kind, perm, size) = match inode {
            INodeNo::ROOT => (FileType::Directory, 0o700, 0),
            FILE => (FileType::RegularFile, 0o600, self.size_bytes.load(Ordering::Acquire)),
            _ => return None,
        };
        Some(FileAttr {
            ino: inode,
            size,
            blocks: size.div_ceil(STAT_BLOCK_BYTES),
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind,
            perm,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        })
    }

    fn ask(&self, asked: EngineRequest, payload: &[u8], reply: ReplyEmpty) {
        let done = move |answer: Result<Vec<u8>, i32>| match answer {
            Ok(_) => reply.ok(),
            Err(errno) => reply.error(Errno::from_i32(errno)),
        };
        self.link.ask(asked, payload, Box::new(done));
    }
}

impl Filesystem for VolumeFile {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let refused = |what: &str| io::Error::other(format!("the kernel's FUSE takes no {what}"));
        config
            .set_max_write(WRITE_BYTES_MAX)
            .map_err(|_| refused("writes of 1 MiB"))?;
        config.set_max_background(IN_FLIGHT_MAX).map_err(|_| refused("queue"))?;
        // Without asynchronous direct I/O, the kernel sends one request at a time.
        config
            .add_capabilities(InitFlags::FUSE_ASYNC_DIO)
            .map_err(|_| refused("asynchronous direct I/O"))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self
            .attributes(FILE)
            .filter(|_| parent == INodeNo::ROOT && name == self.name)
        {
            Some(attributes) => reply.entry(&CACHE_TIME, &attributes, Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.attributes(inode) {
            Some(attributes) => reply.attr(&CACHE_TIME, &attributes),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn statx(&self, _: &Request, _: INodeNo, _: Option<FileHandle>, _: StatxMask, reply: ReplyStatx) {
        // After `ENOSYS` the kernel falls back to `getattr`.
        reply.error(Errno::ENOSYS);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // Direct I/O: the filesystem on the loop device has its own page cache, and a second copy would only cost
        // memory.
        let flags = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES;
        reply.opened(FileHandle(0), flags);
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
        // Reads are cut at the end of the file, since the engine refuses any beyond the volume's size.
        let left = self.size_bytes.load(Ordering::Acquire).saturating_sub(offset);
        let length = size.min(u32::try_from(left).unwrap_or(u32::MAX));
        if length == 0 {
            return reply.data(&[]);
        }
        let asked = EngineRequest {
            command: command::READ,
            flags: 0,
            offset,
            length,
        };
        let done = move |answer: Result<Vec<u8>, i32>| match answer {
            Ok(data) => reply.data(&data),
            Err(errno) => reply.error(Errno::from_i32(errno)),
        };
        self.link.ask(asked, &[], Box::new(done));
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
        let length = u32::try_from(data.len()).unwrap_or(u32::MAX);
        let asked = EngineRequest {
            command: command::WRITE,
            flags: 0,
            offset,
            length,
        };
        let done = move |answer: Result<Vec<u8>, i32>| match answer {
            Ok(_) => reply.written(length),
            Err(errno) => reply.error(Errno::from_i32(errno)),
        };
        self.link.ask(asked, data, Box::new(done));
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // FUSE sends `flush` on `close`, not for durability, and nothing is cached here.
        reply.ok();
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let asked = EngineRequest {
            command: command::FLUSH,
            flags: 0,
            offset: 0,
            length: 0,
        };
        self.ask(asked, &[], reply);
    }

    fn getxattr(&self, _: &Request, _: INodeNo, _: &OsStr, _: u32, reply: ReplyXattr) {
        // After `ENOSYS` the kernel stops asking for extended attributes.
        reply.error(Errno::ENOSYS);
    }

    /// A loop device turns discards and write-zeroes requests into `fallocate` calls.
    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let punches: bool = mode.contains(FallocateFlags::FALLOC_FL_PUNCH_HOLE);
        let zeroes: bool = mode.contains(FallocateFlags::FALLOC_FL_ZERO_RANGE);
        let Some(length) = u32::try_from(length).ok().filter(|_| punches || zeroes) else {
            return reply.error(Errno::EOPNOTSUPP);
        };
        let asked = EngineRequest {
            // Not a trim: both modes must read as zeros afterwards, which a trim of part of a block would not.
            command: command::WRITE_ZEROES,
            flags: if punches { 0 } else { command_flag::NO_HOLE },
            offset,
            length,
        };
        self.ask(asked, &[], reply);
    }
}

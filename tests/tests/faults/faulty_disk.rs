//! A disk file behind FUSE, in which reads of chosen blocks fail with a real I/O error.
//!
//! Only other processes may open it. This one could not be killed while it waited for its own reply.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyOpen, ReplyWrite, Request, Session, WriteFlags,
};

/// The offsets of the blocks that fail, and whether a write ends that.
#[derive(Clone, Default)]
struct BadBlocks(Arc<Mutex<BTreeMap<u64, bool>>>);

impl BadBlocks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// It is unmounted when it is dropped.
pub(crate) struct FaultyDisk {
    bad: BadBlocks,
    _session: BackgroundSession,
}

impl FaultyDisk {
    /// Shows the content of `backing` at a new file `path`.
    pub(crate) fn mount(backing: &Path, path: &Path) -> io::Result<Self> {
        let (file, bad): (File, BadBlocks) = (
            OpenOptions::new().read(true).write(true).open(backing)?,
            BadBlocks::default(),
        );
        let passthrough: Passthrough = Passthrough {
            bytes: file.metadata()?.len(),
            file,
            bad: bad.clone(),
        };
        File::create(path)?;
        Ok(Self {
            bad,
            _session: Session::new(passthrough, path, &Config::default())?.spawn()?,
        })
    }

    /// Makes reads of the blocks at these offsets fail, until they are written, as a drive remaps a sector.
    pub(crate) fn spoil(&self, offsets: Vec<u64>) {
        self.bad.lock().extend(offsets.into_iter().map(|offset| (offset, true)));
    }

    /// The same on a drive that has no spare sectors: writes succeed, and change nothing about it.
    pub(crate) fn spoil_for_good(&self, offset: u64) {
        self.bad.lock().insert(offset, false);
    }

    /// Ends all errors. The blocks are intact.
    pub(crate) fn recover(&self) {
        self.bad.lock().clear();
    }
}

struct Passthrough {
    file: File,
    bytes: u64,
    bad: BadBlocks,
}

impl Filesystem for Passthrough {
    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes: FileAttr = FileAttr {
            ino: inode,
            size: self.bytes,
            blocks: self.bytes / 512,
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
        reply.attr(&Duration::from_secs(3600), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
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
        let is_bad: bool = self.bad.lock().range(offset..offset + u64::from(size)).next().is_some();
        let mut data: Vec<u8> = vec![0; size as usize];
        match self.file.read_at(&mut data, offset) {
            Ok(length) if !is_bad => reply.data(&data[..length]),
            _ => reply.error(Errno::EIO),
        }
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
        self.bad
            .lock()
            .retain(|bad, is_remapped| !(*is_remapped && (offset..offset + data.len() as u64).contains(bad)));
        match (self.file.write_all_at(data, offset), u32::try_from(data.len())) {
            (Ok(()), Ok(size)) => reply.written(size),
            _ => reply.error(Errno::EIO),
        }
    }
}

//! A modelled disk: a file in memory, served by FUSE, whose requests take as long as its caps say.
//!
//! Only other processes may open it. This one could not be killed while it waited for its own reply.

mod file;
mod queue;
mod store;

use std::path::Path;
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_tests::command::{Ran, system};
use cairn_tests::{Binaries, Tool};
use fuser::{BackgroundSession, Config, Session};
use tempfile::{NamedTempFile, TempPath};

use super::caps::DiskCaps;
use file::DiskFile;
use queue::{Queue, Request};

type Reply = Box<dyn FnOnce() + Send>;

enum Event {
    Request(Request, Reply),
    Caps(DiskCaps),
}

/// It is unmounted when it is dropped.
pub(super) struct Disk {
    events: Sender<Event>,
    _session: BackgroundSession,
    path: TempPath,
}

impl Disk {
    /// An empty disk without caps.
    pub(super) fn mount() -> Result<Self> {
        let path: TempPath = NamedTempFile::with_prefix("cairn-disk-")?.into_temp_path();
        let (events, receiver): (Sender<Event>, Receiver<Event>) = mpsc::channel();
        let file: DiskFile = DiskFile {
            store: Mutex::default(),
            events: events.clone(),
        };
        thread::spawn(move || serve(&receiver));
        let session: Session<DiskFile> =
            Session::new(file, &path, &Config::default()).context("a modelled disk needs /dev/fuse")?;
        Ok(Self {
            events,
            _session: session.spawn()?,
            path,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Formats it through a loop device, because a file would be filled with zeros.
    pub(super) fn format(&self, binaries: &Binaries) -> Result<()> {
        let attach: Tool =
            Tool::new(system("losetup")).args(["--find", "--show", "--direct-io=on", "--sector-size=4096"]);
        let device: String = attach.arg(self.path()).ok()?.stdout;
        let formatted: Result<Ran> = Tool::new(&binaries.cli).args(["disk", "format", device.trim()]).ok();
        Tool::new(system("losetup")).args(["--detach", device.trim()]).ok()?;
        formatted.map(drop)
    }

    pub(super) fn cap(&self, caps: DiskCaps) -> Result<()> {
        self.events
            .send(Event::Caps(caps))
            .ok()
            .context("the disk's thread has ended")
    }
}

/// Sends each reply when it is due.
fn serve(events: &Receiver<Event>) {
    let mut queue: Queue<Reply> = Queue::new(Instant::now());
    loop {
        let wait: Duration = queue
            .next_due()
            .map_or(Duration::MAX, |due| due.saturating_duration_since(Instant::now()));
        match events.recv_timeout(wait) {
            Ok(Event::Request(request, reply)) => queue.submit(request, reply),
            Ok(Event::Caps(caps)) => queue.caps = caps,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        while let Some(reply) = queue.complete(Instant::now()) {
            reply();
        }
    }
}

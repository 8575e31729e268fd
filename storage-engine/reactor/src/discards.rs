//! Carries out the core's discards on a thread of their own. Before Linux 6.12, a ring cannot discard, and the system call blocks.
//!
//! The thread starts with the first discard. The disk's thread waits for it when it ends, so no discard outlives the lock on the disk.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_core::event::IoId;

use crate::counters::Counters;
use crate::disk::Disk;
use crate::mailbox::{Mailbox, Request};

/// `BLKDISCARD` of `linux/fs.h`.
const DISCARD: libc::Ioctl = 0x1277;
/// Discards are skipped for this long after one has failed, because a device may take long to fail each of them.
const RETRY_AFTER: Duration = Duration::from_secs(600);

/// A discard: its id, its offset from the start of the region, and its length.
type Job = (IoId, [u64; 2]);

/// The state of the discard thread.
struct Device {
    file: File,
    path: PathBuf,
    /// The byte offset of the region on the device.
    start: u64,
    mailbox: Arc<Mailbox>,
    counters: Arc<Counters>,
}

/// When a discard has last failed.
#[derive(Default)]
struct Retry(Option<Instant>);

impl Retry {
    /// Skips `discard` for a while after one has failed.
    fn run(&mut self, now: impl Fn() -> Instant, discard: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.0.is_some_and(|failed| now() < failed + RETRY_AFTER) {
            return Ok(());
        }
        discard().inspect_err(|_| self.0 = Some(now()))
    }
}

/// Runs a disk's discards on a background thread.
pub(crate) struct Discards {
    /// The thread's state, kept here until the first discard starts the thread.
    device: Option<Device>,
    thread: Option<(mpsc::Sender<Job>, JoinHandle<()>)>,
}

impl Discards {
    pub(crate) fn new(disk: &Disk, mailbox: Arc<Mailbox>, counters: Arc<Counters>) -> io::Result<Self> {
        let device = Device {
            file: disk.file().try_clone()?,
            path: disk.path().to_owned(),
            start: disk.start(),
            mailbox,
            counters,
        };
        Ok(Self {
            device: Some(device),
            thread: None,
        })
    }

    /// Queues a discard, whose completion is posted to the mailbox. Returns false if there is no thread to run it.
    pub(crate) fn discard(&mut self, io: IoId, offset: u64, length: u64) -> bool {
        if let Some(device) = self.device.take() {
            let (jobs, queue): (mpsc::Sender<Job>, mpsc::Receiver<Job>) = mpsc::channel();
            let builder = std::thread::Builder::new().name("cairn-discard".to_owned());
            match builder.spawn(move || device.work(&queue)) {
                Ok(thread) => self.thread = Some((jobs, thread)),
                Err(error) => tracing::warn!(%error, "freed space is not discarded: no thread can be started"),
            }
        }
        let sent = self.thread.as_ref().map(|(jobs, _)| jobs.send((io, [offset, length])));
        matches!(sent, Some(Ok(())))
    }
}

impl Drop for Discards {
    fn drop(&mut self) {
        if let Some((jobs, thread)) = self.thread.take() {
            drop(jobs);
            // The thread calls nothing that panics, so its result can be ignored.
            let _ = thread.join();
        }
    }
}

impl Device {
    fn work(&self, queue: &mpsc::Receiver<Job>) {
        let mut retry = Retry::default();
        for (io, [offset, length]) in queue {
            if let Err(error) = retry.run(Instant::now, || self.discard(self.start + offset, length)) {
                tracing::warn!(path = %self.path.display(), %error, "a discard has failed: the next ten minutes' are skipped");
            }
            // Posting fails only if the disk's thread has ended, and then nothing waits for the completion.
            let _ = self.mailbox.post(Request::Discarded(io));
        }
    }

    fn discard(&self, offset: u64, length: u64) -> io::Result<()> {
        let range: [u64; 2] = [offset, length];
        // SAFETY: the descriptor is open, and the kernel reads two 64-bit integers from `range`.
        if unsafe { libc::ioctl(self.file.as_raw_fd(), DISCARD, &raw const range) } != 0 {
            return Err(io::Error::last_os_error());
        }
        self.counters.disk_bytes_discarded.fetch_add(length, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_failure_the_device_is_asked_again_only_ten_minutes_later() {
        let (mut retry, start): (Retry, Instant) = (Retry::default(), Instant::now());
        let is_asked_at = |seconds: u64| {
            let now = || start + Duration::from_secs(seconds);
            retry.run(now, || Err(io::ErrorKind::TimedOut.into())).is_err()
        };
        assert_eq!(
            [0, 1, 599, 600, 601].map(is_asked_at),
            [true, false, false, true, false]
        );
    }
}

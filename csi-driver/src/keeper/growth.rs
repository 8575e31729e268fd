//! Online resize of a kernel NBD device, avoiding a deadlock with reconnection.
//!
//! Since Linux 6.9 the NBD client waits for all of a device's requests before it changes the size, and meanwhile no NBD device on the
//! machine can be given a new connection. A request on a dead connection completes only on a new one. Resize and reconnection then wait for
//! each other until [`DEAD_TIME_MAX`](super::DEAD_TIME_MAX) expires, and block every other volume on the node that has to reconnect.
//!
//! A device is therefore resized only when all of these hold:
//!
//! - The thread that passes connections to the kernel performs the resize, so it never happens between two connections.
//! - Enough time has passed for the requests of an earlier connection to be resent.
//! - The engine has just answered a read of the device.
//! - Writes complete too, if there are any. On a full pool they wait for a minute while reads are answered.
//!
//! Otherwise the caller is told to retry. The deadlock remains possible if the engine dies or hangs in the milliseconds between that read
//! and the end of the resize.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::handshake::Export;
use super::link::lock;

/// How long a resize request waits for its result. It is less than the driver waits for the keeper.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(6);
/// The size and alignment of the probe read, which uses direct I/O.
const READ_BYTES: usize = 4096;

/// Passes resize requests to the thread that manages the device's connections.
pub(super) struct Growth {
    wanted: Mutex<Option<Wanted>>,
    /// A socket pair. A byte written to it wakes the connection thread from `poll`.
    wakeup: (UnixStream, UnixStream),
    /// Whether a probe read of the device is still in flight.
    is_reading: Arc<AtomicBool>,
}

struct Wanted {
    bytes: u64,
    answer: SyncSender<io::Result<()>>,
}

/// Why [`Growth::wait`] has returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Woken {
    /// A connection is dead.
    Ended,
    /// A resize was requested.
    Asked,
    /// The wait timed out.
    Late,
}

/// A transient error, after which the caller should retry.
pub(super) fn later(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::WouldBlock, reason)
}

impl Growth {
    pub(super) fn new() -> io::Result<Self> {
        let wakeup = UnixStream::pair()?;
        wakeup.0.set_nonblocking(true)?;
        wakeup.1.set_nonblocking(true)?;
        Ok(Self {
            wanted: Mutex::default(),
            wakeup,
            is_reading: Arc::default(),
        })
    }

    /// Asks the thread in [`Self::wait`] to resize the device. Fails with `WouldBlock` if that is not safe now.
    pub(super) fn ask(&self, bytes: u64) -> io::Result<()> {
        let (answer, answered) = sync_channel(1);
        *lock(&self.wanted) = Some(Wanted { bytes, answer });
        // If the socket is full, a wakeup is already pending.
        let _ = (&self.wakeup.0).write_all(&[0]);
        let told = answered.recv_timeout(ANSWER_TIME_MAX);
        // Withdraws the request if it timed out before the other thread took it.
        *lock(&self.wanted) = None;
        told.unwrap_or_else(|_| Err(later("there is no connection to the engine now")))
    }

    /// Runs `grow` for the pending resize request, if there is one, and sends its result.
    pub(super) fn answer(&self, grow: impl FnOnce(u64) -> io::Result<()>) {
        let wanted = lock(&self.wanted).take();
        if let Some(Wanted { bytes, answer }) = wanted {
            // The requester may have timed out, and then retries.
            let _ = answer.send(grow(bytes));
        }
    }

    /// Waits until a connection ends, a resize is requested, or `limit` has passed.
    pub(super) fn wait(&self, exports: &[Export], limit: Duration) -> io::Result<Woken> {
        let limit = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
        let mut watched = vec![PollFd::new(self.wakeup.1.as_fd(), PollFlags::POLLIN)];
        // `poll` reports a hangup even with no events requested. Incoming data is for the kernel to read.
        watched.extend(
            exports
                .iter()
                .map(|export| PollFd::new(export.stream.as_fd(), PollFlags::empty())),
        );
        match poll(&mut watched, limit) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let is_awake = |watched: &PollFd<'_>| watched.any().unwrap_or(false);
        if watched.iter().skip(1).any(is_awake) {
            return Ok(Woken::Ended);
        }
        if watched.first().is_some_and(is_awake) {
            // Drains the wakeup socket.
            let _ = (&self.wakeup.1).read(&mut [0; 64]);
            return Ok(Woken::Asked);
        }
        Ok(Woken::Late)
    }

    /// Checks with a read that the engine answers the device's requests. Fails with `WouldBlock` after `limit`.
    pub(super) fn check(&self, device: &Path, limit: Duration) -> io::Result<()> {
        let silent = || later("the engine does not answer now");
        // A read that hangs cannot be cancelled, so at most one is in flight.
        if self.is_reading.swap(true, Ordering::AcqRel) {
            return Err(silent());
        }
        let (answer, answered) = sync_channel(1);
        let (path, is_reading) = (device.to_owned(), Arc::clone(&self.is_reading));
        thread::spawn(move || {
            let read = read_block(&path);
            is_reading.store(false, Ordering::Release);
            // The caller may have timed out.
            let _ = answer.send(read);
        });
        answered.recv_timeout(limit).unwrap_or_else(|_| Err(silent()))
    }
}

/// Checks that a device's writes make progress: none is in flight, or as many complete as were in flight, since a busy
/// device may never be idle. Fails with `WouldBlock` after `limit`.
pub(super) fn check_writes(sysfs: &Path, limit: Duration) -> io::Result<()> {
    let field = |file: &str, place: usize| -> io::Result<u64> {
        let text: String = fs::read_to_string(sysfs.join(file))?;
        let number: Option<u64> = text.split_whitespace().nth(place).and_then(|word| word.parse().ok());
        number.ok_or_else(|| io::Error::other(format!("{}/{file} lacks a counter", sysfs.display())))
    };
    let (completed, in_flight) = (|| field("stat", 4), || field("inflight", 1));
    let (goal, start): (u64, Instant) = (completed()? + in_flight()?.max(1), Instant::now());
    while in_flight()? > 0 && completed()? < goal {
        if start.elapsed() > limit {
            return Err(later("the volume's writes wait, perhaps for space in its pool"));
        }
        thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Reads a device's first block, bypassing the page cache.
fn read_block(device: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let file = options.read(true).custom_flags(nix::libc::O_DIRECT).open(device)?;
    let mut buffer = vec![0; 2 * READ_BYTES];
    let begin = buffer.as_ptr().align_offset(READ_BYTES);
    let block = buffer.get_mut(begin..begin + READ_BYTES);
    file.read_exact_at(
        block.ok_or_else(|| io::Error::other("no memory at such an address"))?,
        0,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_does_not_grow_while_its_writes_wait() {
        let sysfs = tempfile::tempdir().unwrap();
        let set = |file: &str, text: &str| {
            fs::write(sysfs.path().join("new"), text).unwrap();
            fs::rename(sysfs.path().join("new"), sysfs.path().join(file)).unwrap();
        };
        let check = |limit: Duration| check_writes(sysfs.path(), limit).map_err(|error| error.kind());
        set("stat", " 9 0 72 1 40 0 320 5 3 6 6");
        set("inflight", " 3 0");
        assert_eq!(check(Duration::ZERO), Ok(()), "only reads are in flight");
        set("inflight", " 0 3");
        assert_eq!(check(Duration::from_millis(20)), Err(io::ErrorKind::WouldBlock));
        thread::scope(|scope| {
            let checking = scope.spawn(|| check(Duration::from_secs(600)));
            for writes in (41_u64..).take_while(|_| !checking.is_finished()) {
                set("stat", &format!(" 9 0 72 1 {writes} 0 320 5 3 6 6"));
            }
            assert_eq!(checking.join().unwrap(), Ok(()), "a busy device is never empty");
        });
    }
}

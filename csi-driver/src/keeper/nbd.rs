//! Drives the kernel's NBD client over netlink (`linux/nbd-netlink.h`): passes it negotiated connections, and replaces those that die.
//!
//! **Reconnection.** This process holds each socket too, and so sees when it is closed: by the engine, or by the kernel after a request
//! timed out. The kernel accepts a new connection only in place of one that it knows to be dead. Otherwise it ignores the new one, and
//! gives the same reply in both cases. It may notice the close later than this process, so the connection is offered repeatedly, with
//! exponential backoff. Offering one that the kernel already has changes nothing.
//!
//! **Resizing** ([`growth`](super::growth)) runs on the thread that offers the connections.

use std::fs::{self, File};
use std::io;
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns};

use super::growth::{Growth, Woken, later};
use super::handshake::Export;
use super::link::lock;
use super::netlink::{Attributes, Family};
use super::plan::Plan;
use super::{DEAD_TIME_MAX, Device, Keeper, RETRY_PAUSE, State};

const FAMILY: &str = "nbd";
const FAMILY_VERSION: u8 = 1;

/// The netlink commands of the kernel's NBD client (`NBD_CMD_...`).
mod cmd {
    pub(super) const CONNECT: u8 = 1;
    pub(super) const DISCONNECT: u8 = 2;
    pub(super) const RECONFIGURE: u8 = 3;
}

/// The netlink attributes of a device (`NBD_ATTR_...`) and of its sockets (`NBD_SOCK_...`).
mod attr {
    pub(super) const INDEX: u16 = 1;
    pub(super) const SIZE_BYTES: u16 = 2;
    pub(super) const BLOCK_SIZE_BYTES: u16 = 3;
    pub(super) const TIMEOUT: u16 = 4;
    pub(super) const SERVER_FLAGS: u16 = 5;
    pub(super) const CLIENT_FLAGS: u16 = 6;
    pub(super) const SOCKETS: u16 = 7;
    pub(super) const DEAD_CONN_TIMEOUT: u16 = 8;
    pub(super) const BACKEND_IDENTIFIER: u16 = 10;
    pub(super) const SOCK_ITEM: u16 = 1;
    pub(super) const SOCK_FD: u16 = 1;
}

/// A device has only one connection. The kernel reads each connection's replies in a work item that never ends. If a
/// worker thread is 10 ms late, as under memory pressure or when many devices start, one thread gets all of a device's
/// items. A second connection's replies would then never be read, and each of its requests would wait for
/// [`TIMEOUT_S`].
const CONNECTIONS: usize = 1;
/// The kernel's request timeout in seconds, after which it resends a request on another connection. It exceeds the 6.5
/// s in which another engine takes a volume over.
const TIMEOUT_S: u64 = 10;
/// How long after a reconnection requests of the previous connection may still be pending. The kernel checks their
/// timeouts once a second.
const SETTLING_TIME: Duration = Duration::from_secs(TIMEOUT_S + 5);
/// The bounds of the exponential backoff with which a new connection is offered to the kernel again.
const AGAIN_PAUSE_MIN: Duration = Duration::from_millis(20);
const AGAIN_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long the engine may take to answer the probe read that precedes a resize.
const READ_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause between probe reads over a connection that an earlier keeper has made.
const POLL_PAUSE: Duration = Duration::from_secs(1);
/// The pause between attempts to disconnect the device.
const END_PAUSE: Duration = Duration::from_secs(5);
/// `EINVAL`, by which the kernel says that it has no device of that number and identifier.
const GONE: i32 = nix::libc::EINVAL;

/// A `/dev/nbdN` device of the kernel's NBD client.
pub(super) struct KernelDevice {
    family: Mutex<Family>,
    /// The device's backend identifier, which shows whose device it is. The kernel refuses a reconfiguration without
    /// it.
    identifier: String,
    /// The logical block size. It is sent with each resize, which would reset it otherwise.
    sector_bytes: u64,
    index: Mutex<Index>,
    growth: Growth,
}

/// The `N` of `/dev/nbdN`, once the device exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Index {
    None,
    Is(u32),
    /// The device was removed, and this keeper must not create another.
    Ended,
}

/// Checks that the kernel's NBD client is available.
pub(crate) fn is_there() -> io::Result<()> {
    in_first_network(|| Family::find(FAMILY, FAMILY_VERSION).map(|_| ()))
}

/// Runs `work` in the network namespace of the node's PID 1, the only one from which the kernel's NBD client can be
/// reached.
fn in_first_network<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let moved = || {
        // A failure is ignored: a process without the privilege may be in that namespace already.
        if let Ok(namespace) = File::open("/proc/1/ns/net") {
            let _ = setns(namespace, CloneFlags::CLONE_NEWNET);
        }
        work()
    };
    // A separate thread, so that the others stay in their network namespace.
    thread::scope(|scope| scope.spawn(moved).join()).unwrap_or_else(|_| Err(io::Error::other("a thread failed")))
}

impl KernelDevice {
    /// Opens the kernel's NBD client, and finds the plan's device if an earlier keeper has left it.
    pub(super) fn open(plan: &Plan) -> Result<Self> {
        let family = in_first_network(|| Family::find(FAMILY, FAMILY_VERSION)).context("the kernel's NBD client")?;
        let index = of_plan(plan)?.map_or(Index::None, Index::Is);
        Ok(Self {
            family: Mutex::new(family),
            identifier: plan.file_name(),
            sector_bytes: plan.sector_size.bytes().into(),
            index: Mutex::new(index),
            growth: Growth::new()?,
        })
    }

    fn call(&self, command: u8, attributes: &Attributes) -> io::Result<Attributes> {
        lock(&self.family).call(command, attributes)
    }

    /// Passes the connections to the kernel, for a new device or to replace the dead ones of the existing device.
    /// Returns the device's index.
    fn hand_over(&self, exports: &[Export]) -> io::Result<u32> {
        let sockets = exports.iter().fold(Attributes::default(), |sockets, export| {
            let number = u32::try_from(export.stream.as_raw_fd()).unwrap_or(u32::MAX);
            sockets.nest(attr::SOCK_ITEM, &Attributes::default().u32(attr::SOCK_FD, number))
        });
        let attributes = Attributes::default()
            .nest(attr::SOCKETS, &sockets)
            .text(attr::BACKEND_IDENTIFIER, &self.identifier);
        let mut index = lock(&self.index);
        match *index {
            Index::Is(index) => {
                self.call(cmd::RECONFIGURE, &attributes.u32(attr::INDEX, index))?;
                return Ok(index);
            }
            Index::Ended => return Err(io::Error::from_raw_os_error(GONE)),
            Index::None => {}
        }
        let first = exports.first().ok_or_else(|| io::Error::other("no connection"))?;
        let attributes = attributes
            .u64(attr::SIZE_BYTES, first.size_bytes)
            .u64(attr::BLOCK_SIZE_BYTES, self.sector_bytes)
            .u64(attr::SERVER_FLAGS, first.flags.into())
            .u64(attr::CLIENT_FLAGS, 0)
            .u64(attr::TIMEOUT, TIMEOUT_S)
            .u64(attr::DEAD_CONN_TIMEOUT, DEAD_TIME_MAX.as_secs());
        let answer = self.call(cmd::CONNECT, &attributes)?;
        let made = answer.get_u32(attr::INDEX);
        let made = made.ok_or_else(|| io::Error::other("the kernel does not say which device it is"))?;
        *index = Index::Is(made);
        Ok(made)
    }

    /// Offers the connections to the kernel repeatedly, and performs resizes, until one of the connections ends.
    fn carry(&self, keeper: &Keeper, exports: &[Export], is_first: bool) -> io::Result<()> {
        let began = Instant::now();
        let mut pause = AGAIN_PAUSE_MIN;
        loop {
            let index = self.hand_over(exports)?;
            let path = PathBuf::from(format!("/dev/nbd{index}"));
            crate::device_nodes::provide(&path);
            keeper.set_device(&path.to_string_lossy());
            match self.growth.wait(exports, pause)? {
                Woken::Ended => return Ok(()),
                Woken::Asked => self.grow_if_asked(index, &path, is_first || began.elapsed() > SETTLING_TIME),
                Woken::Late => pause = (pause * 2).min(AGAIN_PAUSE_MAX),
            }
        }
    }

    /// Keeps using an earlier keeper's connection for as long as it works: renewing the attachment would end it, and
    /// fail the requests in flight. This process does not have its socket, so it probes the device with reads. By the
    /// time a probe times out, the kernel has dropped the connection too.
    fn keep_earlier_connection(&self, keeper: &Keeper, index: u32) {
        if !keeper.may_have_the_volume() {
            return;
        }
        let began = Instant::now();
        let path = PathBuf::from(format!("/dev/nbd{index}"));
        keeper.set_device(&path.to_string_lossy());
        keeper.set_state(State::Serving, "");
        while self.growth.check(&path, SETTLING_TIME).is_ok() {
            if matches!(self.growth.wait(&[], POLL_PAUSE), Ok(Woken::Asked)) {
                self.grow_if_asked(index, &path, began.elapsed() > SETTLING_TIME);
            }
        }
        tracing::info!(
            index,
            "the connection that another keeper has made does not serve any more"
        );
    }

    fn grow_if_asked(&self, index: u32, path: &Path, is_settled: bool) {
        self.growth.answer(|bytes| {
            if !is_settled {
                return Err(later("requests of an earlier connection may be under way still"));
            }
            self.growth.check(path, READ_TIME_MAX)?;
            super::growth::check_writes(Path::new(&format!("/sys/block/nbd{index}")), READ_TIME_MAX)?;
            self.set_size(index, bytes)
        });
    }

    fn set_size(&self, index: u32, bytes: u64) -> io::Result<()> {
        let attributes = Attributes::default()
            .u32(attr::INDEX, index)
            .text(attr::BACKEND_IDENTIFIER, &self.identifier)
            .u64(attr::SIZE_BYTES, bytes)
            .u64(attr::BLOCK_SIZE_BYTES, self.sector_bytes);
        self.call(cmd::RECONFIGURE, &attributes).map(|_| ())
    }

    fn disconnect(&self) -> io::Result<()> {
        let mut index = lock(&self.index);
        if let Index::Is(number) = *index {
            let attributes = Attributes::default().u32(attr::INDEX, number);
            self.call(cmd::DISCONNECT, &attributes)?;
        }
        // The kernel reuses the index for another volume, whose device this keeper must not disconnect.
        *index = Index::Ended;
        Ok(())
    }
}

impl Device for KernelDevice {
    /// Reconnects after each break, and retries after any error, until the engine says that this node is fenced or the
    /// kernel that the device is gone.
    fn run(&self, keeper: &Keeper) {
        let found = *lock(&self.index);
        if let Index::Is(index) = found {
            self.keep_earlier_connection(keeper, index);
        }
        let mut is_first = found == Index::None;
        while let Some(exports) = keeper.connect(is_first, CONNECTIONS, || {}) {
            let ended = self.carry(keeper, &exports, is_first);
            is_first = false;
            for export in &exports {
                // Connections to an engine that hangs are still open. Shutting down a dead one fails harmlessly.
                let _ = export.stream.shutdown(Shutdown::Both);
            }
            match ended {
                Ok(()) => tracing::info!("a connection has ended"),
                Err(error) if error.raw_os_error() == Some(GONE) && *lock(&self.index) != Index::None => {
                    *lock(&self.index) = Index::Ended;
                    keeper.set_state(State::Fenced, "the volume's device no longer exists in the kernel");
                    return;
                }
                Err(error) => {
                    keeper.set_state(State::Connecting, &format!("the kernel's NBD client: {error}"));
                    thread::sleep(RETRY_PAUSE);
                }
            }
        }
        // This node is fenced: disconnecting fails I/O at once, instead of after the kernel's timeout.
        while let Err(error) = self.disconnect() {
            tracing::error!(%error, "cannot end the device");
            thread::sleep(END_PAUSE);
        }
    }

    fn make(&self, _: &Keeper) -> Result<()> {
        Ok(())
    }

    fn grow(&self, bytes: u64) -> Result<()> {
        self.growth.ask(bytes).context("the kernel's NBD client")
    }

    fn end(&self) -> Result<()> {
        self.disconnect().context("the kernel's NBD client")
    }
}

/// Removes the NBD device that a dead keeper has left.
pub(super) fn remove_orphan(plan: &Plan) -> Result<()> {
    match of_plan(plan)? {
        Some(_) => KernelDevice::open(plan)?.end(),
        None => Ok(()),
    }
}

/// The index of the plan's NBD device, if the kernel has one, with or without a keeper.
pub(super) fn of_plan(plan: &Plan) -> io::Result<Option<u32>> {
    find(Path::new("/sys/block"), &plan.file_name())
}

/// The index of the connected NBD device with this backend identifier. `blocks` is `/sys/block`.
fn find(blocks: &Path, identifier: &str) -> io::Result<Option<u32>> {
    let mut names = fs::read_dir(blocks)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(names.find_map(|name| {
        let number = name.strip_prefix("nbd")?.parse().ok()?;
        let dir = blocks.join(&name);
        let backend = fs::read_to_string(dir.join("backend")).ok()?;
        // The file `pid` exists only while a device is connected.
        (backend.trim() == identifier && dir.join("pid").exists()).then_some(number)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_found_by_its_identifier() {
        let root = tempfile::tempdir().unwrap();
        for (name, backend, is_attached) in [
            ("nbd0", "other", true),
            ("nbd3", "ours", false),
            ("nbd12", "ours", true),
        ] {
            let dir = root.path().join(name);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("backend"), format!("{backend}\n")).unwrap();
            if is_attached {
                fs::write(dir.join("pid"), "1\n").unwrap();
            }
        }
        assert_eq!(find(root.path(), "ours").unwrap(), Some(12));
        assert_eq!(find(root.path(), "nobody's").unwrap(), None);
        // Where nothing can be seen there may be one.
        assert!(find(&root.path().join("none"), "ours").is_err());
    }
}

//! Starting a reactor, and the handle that other threads hold.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::JoinHandle;

use cairn_api::block::FrontendSession;
use cairn_api::ids::{ClusterId, DiskId, GroupId, NodeId};
use cairn_api::units::ByteSize;
use cairn_core::event::{Command, Report};
use rustls::ServerConnection;

use crate::buffers::BufferPool;
use crate::counters::Counters;
use crate::disk::Disk;
use crate::error::{Failure, HandleError, StartError};
use crate::event_loop::{EventLoop, Parts};
use crate::links::{Dialling, Target};
use crate::machine::Machine;
use crate::mailbox::{Callback, Mailbox, Reply, Request};
use crate::opening::Opening;
use crate::tls::LinkTls;
use crate::uring::Ring;
use crate::wake::Waker;

/// Receives the core's reports, including the failure of the disk's thread. It is called on that thread, so it must not
/// block.
pub type Observer = Box<dyn FnMut(Report) + Send>;

/// The default size of the buffer arena: a few hundred requests of 128 KiB in flight.
pub const MEMORY_DEFAULT: ByteSize = ByteSize(64 << 20);
/// The smallest buffer arena: a few of the longest log entries.
pub const MEMORY_MIN: ByteSize = ByteSize(4 << 20);
/// The largest buffer arena: the kernel registers no buffer longer than 1 GiB.
pub const MEMORY_MAX: ByteSize = ByteSize(1 << 30);

/// The configuration of a reactor.
pub struct Config {
    /// The disk, opened and locked; the reactor owns it until it ends.
    pub disk: Disk,
    /// The cluster's id, which the handshake with peers carries.
    pub cluster: ClusterId,
    /// This node's id, which the handshake with peers carries.
    pub node: NodeId,
    /// Size of the registered buffers.
    pub memory: ByteSize,
    /// The callback for the core's reports.
    pub observer: Observer,
}

/// Starts the thread that drives one disk's core over io_uring.
pub struct Reactor;

impl Reactor {
    /// [`Self::start`] for a real core. The reactor is generic, so it is compiled in the crate that names the machine; this makes that
    /// the reactor's own crate, which is optimised in development builds too.
    #[inline(never)]
    pub fn start_core(config: Config, core: cairn_core::Core) -> Result<ReactorHandle, StartError> {
        Self::start(config, core)
    }

    /// Starts the thread, and returns once its io_uring is set up. Recovery continues there, until
    /// [`Report::Recovered`].
    pub fn start<M: Machine>(config: Config, machine: M) -> Result<ReactorHandle, StartError> {
        let memory = config.memory;
        if !(MEMORY_MIN..=MEMORY_MAX).contains(&memory) {
            return Err(StartError::MemorySetting {
                found: memory,
                min: MEMORY_MIN,
                max: MEMORY_MAX,
            });
        }
        let counters = Arc::new(Counters::default());
        let waker = Arc::new(Waker::new().map_err(|errno| StartError::Thread(errno.into()))?);
        let mailbox = Arc::new(Mailbox::new(Arc::clone(&waker)));
        let (own_counters, own_mailbox) = (Arc::clone(&counters), Arc::clone(&mailbox));
        let (started, outcome) = mpsc::sync_channel(1);
        let thread = std::thread::Builder::new()
            .name("cairn-disk".to_owned())
            .spawn(move || run(config, machine, own_counters, waker, &own_mailbox, &started))
            .map_err(StartError::Thread)?;
        match outcome.recv() {
            Ok(Ok(())) => Ok(ReactorHandle {
                shared: Arc::new(Shared {
                    mailbox,
                    counters,
                    thread: Mutex::new(Join::Running(thread)),
                }),
            }),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(StartError::Thread(std::io::Error::other(
                "it ended before it had started",
            ))),
        }
    }
}

/// The body of the reactor's thread. It runs the event loop, and reports a failure or panic to the observer.
fn run<M: Machine>(
    config: Config,
    machine: M,
    counters: Arc<Counters>,
    waker: Arc<Waker>,
    mailbox: &Arc<Mailbox>,
    started: &mpsc::SyncSender<Result<(), StartError>>,
) -> Result<(), Failure> {
    let Config {
        disk,
        cluster,
        node,
        memory,
        mut observer,
    } = config;
    let parts = match set_up(memory, &counters, &waker) {
        Ok((ring, pool)) => Parts {
            ring,
            pool,
            disk,
            cluster,
            node,
            counters,
            waker,
            mailbox: Arc::clone(mailbox),
        },
        Err(error) => {
            mailbox.close();
            // `Reactor::start` is waiting for this message, unless its own thread has panicked.
            let _ = started.send(Err(error));
            return Ok(());
        }
    };
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut event_loop = EventLoop::new(parts, machine, &mut observer)?;
        let _ = started.send(Ok(()));
        event_loop.run()
    }));
    let outcome = outcome.unwrap_or_else(|panic| Err(Failure::Panic(panic_text(&*panic))));
    mailbox.close();
    if let Err(failure) = &outcome {
        tracing::error!(%failure, "a disk's thread ended");
        observer(Report::DiskFailed(failure.to_string()));
    }
    outcome
}

fn set_up<T>(
    memory: ByteSize,
    counters: &Arc<Counters>,
    waker: &Arc<Waker>,
) -> Result<(Ring<T>, BufferPool), StartError> {
    let length = usize::try_from(memory.0).unwrap_or(usize::MAX);
    let pool =
        BufferPool::new(length, Arc::clone(waker), Arc::clone(counters)).map_err(|errno| StartError::Buffers {
            size: memory,
            source: errno.into(),
        })?;
    let mut ring = Ring::new()?;
    ring.register_arena(&pool);
    Ok((ring, pool))
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "without a message".to_owned())
}

/// The handle through which other threads control a reactor. Clones refer to the same reactor.
#[derive(Clone)]
pub struct ReactorHandle {
    shared: Arc<Shared>,
}

struct Shared {
    mailbox: Arc<Mailbox>,
    counters: Arc<Counters>,
    thread: Mutex<Join>,
}

enum Join {
    Running(JoinHandle<Result<(), Failure>>),
    Ended(Result<(), Failure>),
}

impl ReactorHandle {
    /// Sets the address, TLS settings and dialling policy for a peer's disk. If the address changes, the link
    /// reconnects.
    pub fn set_peer(
        &self,
        disk: DiskId,
        address: SocketAddr,
        tls: Option<Arc<dyn LinkTls>>,
        dialling: Dialling,
    ) -> Result<(), HandleError> {
        self.shared
            .mailbox
            .post(Request::SetPeer(disk, Target { address, tls, dialling }))
    }

    /// Hands the reactor an incoming link from a peer, after the handshake. `tls` is the link's TLS session, if it has
    /// one.
    pub fn adopt_peer(
        &self,
        socket: OwnedFd,
        from: DiskId,
        tls: Option<Box<ServerConnection>>,
    ) -> Result<(), HandleError> {
        self.shared.mailbox.post(Request::AdoptPeer { socket, from, tls })
    }

    /// Serves a frontend's connection, after its negotiation.
    pub fn adopt_stream(
        &self,
        socket: OwnedFd,
        session: Box<dyn FrontendSession>,
        opening: Opening,
    ) -> Result<(), HandleError> {
        self.shared.mailbox.post(Request::AdoptStream {
            socket,
            session,
            opening,
        })
    }

    /// Gives the core a command. `callback` gets the result exactly once: on the reactor's thread, or, if the command
    /// is not taken, on this one before the call returns. It must not block.
    pub fn command(&self, command: Command, callback: Callback) {
        // A request that is not taken is answered by the mailbox.
        let _ = self.shared.mailbox.post(Request::Command {
            command,
            reply: Reply::new(callback),
        });
    }

    /// Polls the sessions of a group's volume: state that they share has changed.
    pub fn wake_streams_of(&self, group: GroupId) -> Result<(), HandleError> {
        self.shared.mailbox.post(Request::WakeStreamsOf(group))
    }

    /// Closes the frontends' connections to a group's volume, and to its snapshots unless `keeps_snapshots`.
    pub fn close_streams_of(&self, group: GroupId, keeps_snapshots: bool) -> Result<(), HandleError> {
        self.shared
            .mailbox
            .post(Request::CloseStreamsOf { group, keeps_snapshots })
    }

    /// Asks the thread to stop. It first answers the frontends' requests in flight, for at most a few seconds. Does
    /// nothing if the thread has already stopped.
    pub fn stop(&self) {
        let _ = self.shared.mailbox.post(Request::Stop);
    }

    /// Waits until the thread has ended, and returns its outcome. Any clone may call this, more than once.
    pub fn join(&self) -> Result<(), Failure> {
        let mut thread = self.shared.thread.lock().unwrap_or_else(PoisonError::into_inner);
        let running = std::mem::replace(&mut *thread, Join::Ended(Ok(())));
        let outcome = match running {
            Join::Running(handle) => handle
                .join()
                .unwrap_or_else(|panic| Err(Failure::Panic(panic_text(&*panic)))),
            Join::Ended(outcome) => outcome,
        };
        *thread = Join::Ended(outcome.clone());
        outcome
    }

    /// Whether writes wait because the filesystem or thin pool beneath the disk has no space.
    pub fn is_out_of_space(&self) -> bool {
        self.shared
            .counters
            .is_out_of_space
            .load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The reactor's metrics.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.shared.counters
    }
}

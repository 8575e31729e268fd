//! The keeper: a separate process that holds one volume's block device and its connections to the engine, from staging to unstaging.
//!
//! It outlives the driver that started it and reconnects after an engine restart, so that the volume's users notice neither restart.
//!
//! ```text
//! /dev/loopN  <- the kernel -  file (FUSE)  - link -> the engine's NBD socket
//! /dev/ublkbN <- the kernel - - - - - - - - - - - link -> the engine's NBD socket
//! /dev/nbdN   <- the kernel - - - - - - - - - - - - > the engine's NBD socket, by connections that the keeper makes
//! ```

mod control_socket;
mod fuse;
mod growth;
mod handshake;
pub(crate) mod isolate;
mod link;
mod loop_device;
mod nbd;
mod netlink;
pub(crate) mod plan;
mod ublk;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tonic::Code;

use crate::attach::{Attachment, Claim, next_generation};
use crate::crash;
use crate::engine::Engines;
use crate::identity::ready;
use crate::kind::Kind;
pub(crate) use control_socket::{Question, State, Status, ask, connect, has_ended, inherited, listen};
use handshake::Export;
use link::lock;
use plan::Plan;

pub(crate) use nbd::is_there as kernel_has_nbd;

/// Whether the kernel still has this plan's device. NBD and ublk devices outlive their keeper.
pub(crate) fn has_orphan(plan: &Plan) -> io::Result<bool> {
    match plan.kind {
        Kind::Nbd => nbd::of_plan(plan).map(|found| found.is_some()),
        Kind::Ublk => ublk::is_there(plan),
        Kind::Fuse => Ok(false),
    }
}

/// Removes the kernel device that a dead keeper has left.
pub(crate) fn remove_orphan(plan: &Plan) -> Result<()> {
    match plan.kind {
        Kind::Nbd => nbd::remove_orphan(plan),
        Kind::Ublk => ublk::remove_orphan(plan),
        Kind::Fuse => Ok(()),
    }
}

/// How long I/O waits for an engine before it fails. That is longer than any restart or upgrade takes, but finite,
/// because a process that waits for I/O cannot be killed.
const DEAD_TIME_MAX: Duration = Duration::from_secs(600);
/// The pause between attempts to reach the engine, which needs a second or more to start.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The keeper's state that is independent of the kind of device: its attachment, and the status that it reports.
struct Keeper {
    dir: PathBuf,
    engines: Engines,
    claim: Claim,
    runtime: tokio::runtime::Runtime,
    plan: Mutex<Plan>,
    status: Mutex<Status>,
}

/// A kind of block device (NBD, ublk or FUSE) through which a keeper exposes its volume.
trait Device: Send + Sync {
    /// Connects to the engine, and reconnects after each break, until this node is fenced.
    fn run(&self, keeper: &Keeper);
    /// Creates the device, unless the first connection does that. Called while [`Self::run`] is running.
    fn make(&self, keeper: &Keeper) -> Result<()>;
    /// Resizes the device to `bytes`. The volume has been expanded already.
    fn grow(&self, bytes: u64) -> Result<()>;
    /// Removes the device. I/O that is in flight fails.
    fn end(&self) -> Result<()>;
}

/// The keeper's main function: serves the device of the volume whose directory is `dir`, until the driver tells it to
/// exit.
pub(crate) fn run(dir: &Path) -> Result<()> {
    isolate::leave_container();
    isolate::survive_memory_pressure();
    let plan = Plan::load(dir).with_context(|| format!("no plan in {}", dir.display()))?;
    tracing::info!(volume = %plan.volume, kind = %plan.kind, pid = std::process::id(), "keeping the volume");
    crash::linger("kept");
    let listener = inherited().context("its standard input is not a socket: only the driver starts keepers")?;
    let mut kept = vec![dir];
    kept.extend(plan.nbd_socket.parent());
    let sockets = plan.engines.iter().filter_map(|address| address.strip_prefix("unix:"));
    kept.extend(sockets.filter_map(|path| Path::new(path).parent()));
    if plan.kind == Kind::Nbd {
        // Before a resize, the keeper reads from the NBD device and checks its I/O counters in sysfs.
        kept.extend(["/dev", "/sys"].map(Path::new));
    }
    kept.sort();
    kept.dedup();
    let root = isolate::new_root(&dir.join("root"), &kept).context("cannot create its private root directory")?;
    let device: Arc<dyn Device> = match plan.kind {
        Kind::Fuse => Arc::new(loop_device::LoopDevice::open(&plan, &root)?),
        Kind::Nbd => Arc::new(nbd::KernelDevice::open(&plan)?),
        Kind::Ublk => Arc::new(ublk::UblkDevice::open(&plan)?),
    };
    let keeper = Arc::new(Keeper::new(dir, plan)?);
    {
        let (device, keeper) = (Arc::clone(&device), Arc::clone(&keeper));
        std::thread::spawn(move || device.run(&keeper));
    }
    device.make(&keeper)?;
    root.enter().context("cannot enter its folders")?;
    control_socket::serve(&listener, |question| keeper.answer(&*device, question));
    // Exits explicitly, because the device's threads never return.
    std::process::exit(0)
}

impl Keeper {
    fn new(dir: &Path, plan: Plan) -> Result<Self> {
        let status = Status {
            pid: std::process::id(),
            device: String::new(),
            size_bytes: plan.attachment.size_bytes,
            state: State::Connecting,
            generation: plan.attachment.generation,
            problem: String::new(),
            is_passing: false,
        };
        // The keeper's own loop retries each call, and checks in between what has changed.
        let engines = Engines::new(&plan.engines, Duration::ZERO);
        Ok(Self {
            dir: dir.to_owned(),
            claim: Claim::new(&engines, &plan.volume, &plan.client).with_role(plan.attachment.role()),
            engines,
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
            plan: Mutex::new(plan),
            status: Mutex::new(status),
        })
    }

    fn answer(&self, device: &dyn Device, question: Question) -> Status {
        let done = match question {
            Question::Status => Ok(()),
            Question::Grow(bytes) => device.grow(bytes),
            Question::End => device.end(),
        };
        let mut status = lock(&self.status);
        if let (Ok(()), Question::Grow(bytes)) = (&done, question) {
            status.size_bytes = bytes;
        }
        let mut told = status.clone();
        let cause = done.as_ref().err().and_then(|error| error.downcast_ref::<io::Error>());
        told.is_passing = cause.is_some_and(|cause| cause.kind() == io::ErrorKind::WouldBlock);
        if question != Question::Status {
            // The reply reports this request's error instead of the connection's.
            told.problem = done
                .as_ref()
                .err()
                .map(|error| format!("{error:#}"))
                .unwrap_or_default();
        }
        if done.is_ok() && question == Question::End {
            tracing::info!("the volume is released");
        }
        told
    }

    /// Updates the connection's status, and logs it if it has changed.
    fn set_state(&self, state: State, problem: &str) {
        let mut status = lock(&self.status);
        if status.state != state || status.problem != problem {
            tracing::info!(?state, problem, "the volume");
        }
        status.state = state;
        problem.clone_into(&mut status.problem);
    }

    fn set_device(&self, path: &str) {
        path.clone_into(&mut lock(&self.status).device);
    }

    /// Whether this node may still hold the attachment: false only if an engine says otherwise.
    fn may_have_the_volume(&self) -> bool {
        let plan = lock(&self.plan).clone();
        let found = self.runtime.block_on(self.engines.volume(&plan.volume));
        // An unreachable engine is no evidence of a fence.
        plan.attachment.is_reader() || found.map_or(true, |volume| volume.is_attached_to(&plan.client))
    }

    /// Connects to the engine, retrying until one answers. After a break it first renews the attachment. Calls
    /// `fail_io` once if no engine has answered for [`DEAD_TIME_MAX`].
    ///
    /// Returns `None` if this node is fenced, since it would write beside the new holder. For a reader, it does so once
    /// the volume is deleted or its content replaced.
    fn connect(&self, is_first: bool, connections: usize, fail_io: impl Fn()) -> Option<Vec<Export>> {
        let start = Instant::now();
        let mut is_over = false;
        let planned = lock(&self.plan).attachment.clone();
        let mut attachment = is_first.then(|| planned.clone());
        loop {
            // A reader needs no attachment renewed: it holds nothing that could have been revoked.
            if planned.is_reader() {
                attachment = Some(lock(&self.plan).attachment.clone());
            }
            let tried = match attachment.take() {
                Some(attachment) => Ok(Some(attachment)),
                None => self.take_again(),
            };
            let exports = match tried {
                Ok(None) => return None,
                Ok(Some(attachment)) => self.exports(&attachment, connections),
                Err(error) => Err(error),
            };
            match exports {
                Ok(exports) => {
                    self.set_state(State::Serving, "");
                    return Some(exports);
                }
                Err(error) if planned.is_reader() && cairn_client::nbd::is_unknown(&error) => {
                    self.set_state(
                        State::Fenced,
                        "the volume was deleted, or its content was replaced, while it was mounted",
                    );
                    return None;
                }
                Err(error) => self.set_state(State::Connecting, &error.to_string()),
            }
            if !is_over && start.elapsed() > DEAD_TIME_MAX {
                tracing::error!("no engine for {DEAD_TIME_MAX:?}: I/O fails until there is one");
                is_over = true;
                fail_io();
            }
            sleep(RETRY_PAUSE);
        }
    }

    fn exports(&self, attachment: &Attachment, connections: usize) -> io::Result<Vec<Export>> {
        let socket = lock(&self.plan).nbd_socket.clone();
        let mut name: String = attachment.export.clone();
        let mut connect = || -> io::Result<Export> {
            let export: Export = handshake::connect(&socket, &name)?;
            // The canonical name identifies the history of the content that the reader has begun to cache. Reconnecting
            // under that name fails if the content was replaced.
            if attachment.is_reader() && export.name.starts_with(&format!("{name},")) {
                name.clone_from(&export.name);
                let mut plan = lock(&self.plan);
                plan.attachment.export.clone_from(&name);
                plan.save(&self.dir)?;
            }
            Ok(export)
        };
        (0..connections).map(|_| connect()).collect()
    }

    /// Renews the attachment under a new generation, or returns `None` if this node is fenced. The generation is stored
    /// first, so that the same request can be repeated if its reply is lost.
    fn take_again(&self) -> io::Result<Option<Attachment>> {
        let plan = {
            let mut plan = lock(&self.plan);
            if plan.asked_generation <= plan.attachment.generation {
                plan.asked_generation = next_generation(plan.attachment.generation);
                plan.save(&self.dir)?;
            }
            plan.clone()
        };
        let ask = || {
            let asked = self.claim.take_again(plan.asked_generation, plan.attachment.generation);
            self.runtime.block_on(asked)
        };
        let mut answer = ask();
        if answer.as_ref().is_err_and(is_refusal) {
            // A starting engine refuses volumes that it does not know yet, so only a ready engine's refusal counts as a
            // fence.
            self.runtime.block_on(ready(&self.engines)).map_err(io::Error::other)?;
            answer = ask();
        }
        match answer {
            Ok(attachment) => {
                let mut plan = lock(&self.plan);
                plan.attachment = attachment.clone();
                plan.save(&self.dir)?;
                lock(&self.status).generation = attachment.generation;
                Ok(Some(attachment))
            }
            Err(status) if is_refusal(&status) => {
                self.set_state(State::Fenced, status.message());
                Ok(None)
            }
            Err(status) => Err(io::Error::other(status.message().to_owned())),
        }
    }
}

/// Whether an engine says that this client does not have the volume any more.
fn is_refusal(status: &tonic::Status) -> bool {
    matches!(status.code(), Code::FailedPrecondition | Code::NotFound)
}

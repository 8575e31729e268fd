//! Manages this node's block devices, each held by a [keeper](crate::keeper) process that outlives the driver.
//!
//! **A device is removed only if the engine reports that another client has the volume, if the kernel no longer has it, or on request.** A
//! lookup returns present, absent or an error. An unresponsive keeper, an unreadable plan or an unreachable engine never means absent,
//! because a pod may be writing. Not even a request removes a device that a process has open, unless it is fenced.
//!
//! **Every attachment is eventually released.** The kubelet unstages a volume that was or may have been staged, but not after an error that
//! it considers final ([`kubelet::is_final`]), so such an error must leave nothing behind. If that cleanup fails, or the caller never
//! returns, the marker file from [`Devices::begin`] identifies the volume later.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client::nbd_status;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use crate::attach::{self, Claim, next_generation};
use crate::capability::Role;
use crate::crash;
use crate::engine::Engines;
use crate::errors::{failed, ignore_missing, ignore_not_found};
use crate::keeper::plan::Plan;
use crate::keeper::{self, Question, State};
use crate::kind::Kind;
use crate::kubelet;
use crate::loops;
use crate::names;
use crate::programs;
use crate::sector::SectorSize;
use crate::{device_nodes, kernel_modules, openers, read_ahead};

/// How long a volume is waited for that a living node has not let go. The kubelet asks for two minutes, and then again.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a keeper may take until its device can be used.
const START_TIME_MAX: Duration = Duration::from_secs(25);
/// How long one may take to end.
const END_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a device may stay open before its removal is refused. udev opens it briefly after each writer.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(3);
/// How long the engine may take to say whether a volume is empty. The kubelet asks again.
const STATUS_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause between two looks.
const PAUSE: Duration = Duration::from_millis(20);
/// What a keeper says, in the volume's folder.
const LOG: &str = "keeper.log";
/// The file in a volume's folder that is there until the volume is staged, with the path where it is to be.
const UNFINISHED: &str = "unfinished";

impl Kind {
    /// Whether this kernel has it.
    ///
    /// # Errors
    /// What is missing, and what would help.
    pub(crate) fn check(self) -> Result<(), String> {
        match self {
            Self::Nbd => keeper::kernel_has_nbd().map_err(|error| {
                format!("the kernel's NBD client cannot be used ({error}): `modprobe nbd` loads it, where there is one")
            }),
            Self::Ublk => cairn_ublk::check().map(|_| ()).map_err(|error| {
                format!("the kernel's ublk driver cannot be used ({error}): `modprobe ublk_drv` loads it, where there is one")
            }),
            Self::Fuse => ["/dev/fuse", "/dev/loop-control"].iter().try_for_each(|path| {
                let opened = OpenOptions::new().read(true).write(true).open(path);
                let remedy = "the pod needs the node's /dev and to be privileged, and the kernel FUSE and loop devices";
                opened.map(|_| ()).map_err(|error| format!("{path}: {error}: {remedy}"))
            }),
        }
    }

    /// The one that is asked for, or the best that there is. A ublk device that cannot grow is chosen by people only.
    ///
    /// # Errors
    /// Why there is none.
    pub(crate) fn choose(asked: Option<Self>) -> Result<Self, String> {
        if asked.is_none_or(|kind| kind == Self::Nbd)
            && Self::Nbd.check().is_err()
            && let Err(error) = kernel_modules::load("nbd")
        {
            tracing::info!(%error, "the module nbd was not loaded");
        }
        if let Some(kind) = asked {
            return kind.check().map(|()| kind);
        }
        let missing = match Self::Nbd.check() {
            Ok(()) => return Ok(Self::Nbd),
            Err(missing) => missing,
        };
        if device_nodes::are_automatic() && cairn_ublk::check().is_ok_and(|features| features.can_grow) {
            return Ok(Self::Ublk);
        }
        tracing::warn!(
            why = missing,
            "volumes are attached through FUSE, which is slower than NBD"
        );
        let second = Self::Fuse.check().map(|()| Self::Fuse);
        second.map_err(|also| format!("this node cannot attach volumes: {missing}; {also}"))
    }
}

/// A volume as a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) path: PathBuf,
    /// Whether the volume was given to somebody else, so that all I/O fails.
    pub(crate) is_fenced: bool,
    pub(crate) role: Role,
}

/// All volumes of this node.
#[derive(Debug)]
pub(crate) struct Devices {
    /// A folder for each.
    dir: PathBuf,
    engines: Engines,
    nbd_socket: PathBuf,
    /// This node.
    client: String,
    pub(crate) kind: Kind,
    holder_timeout: Duration,
}

impl Devices {
    /// Keeps what it has to know of each volume below `dir`.
    pub(crate) fn new(
        dir: PathBuf,
        engines: Engines,
        nbd_socket: PathBuf,
        client: &str,
        kind: Kind,
    ) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        Ok(Self {
            dir,
            engines,
            nbd_socket,
            client: client.to_owned(),
            kind,
            holder_timeout: HOLDER_TIMEOUT,
        })
    }

    /// Fails at once for a volume that another client has.
    pub(crate) fn without_waiting(self) -> Self {
        Self {
            holder_timeout: Duration::ZERO,
            ..self
        }
    }

    /// This node's claim to the volume.
    pub(crate) fn claim(&self, volume: &str) -> Claim {
        Claim::new(&self.engines, volume, &self.client)
    }

    pub(crate) fn folder(&self, volume: &str) -> PathBuf {
        self.dir.join(volume)
    }

    /// The volumes that this node has or had.
    pub(crate) fn volumes(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten();
        entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .collect()
    }

    /// Whether there may be anything of the volume here.
    pub(crate) fn is_known(&self, volume: &str) -> bool {
        !matches!(self.folder(volume).try_exists(), Ok(false))
    }

    /// What was written down of the volume, if anything was.
    fn plan(&self, volume: &str) -> Result<Option<Plan>, Status> {
        if !names::is_valid(volume) {
            // No volume has such a name.
            return Ok(None);
        }
        let dir = self.folder(volume);
        let unreadable =
            |error: io::Error| Status::unavailable(format!("the plan in {} cannot be read: {error}", dir.display()));
        match Plan::load(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(Some).map_err(unreadable),
        }
    }

    /// What the volume's keeper says, if there is one.
    ///
    /// # Errors
    /// `UNAVAILABLE` if there is one that does not answer, or not in words that this driver knows.
    async fn status(&self, volume: &str) -> Result<Option<keeper::Status>, Status> {
        match ask(&self.folder(volume), Question::Status).await {
            Ok(status) => Ok(Some(status)),
            Err(error) if keeper::has_ended(&error) => Ok(None),
            Err(error) => Err(unresponsive(volume, &error)),
        }
    }

    /// The volume's device; `None` if it has none, or a dead one: by the word of the kernel. A keeper that has ended is replaced first.
    ///
    /// # Errors
    /// `UNAVAILABLE` while nobody knows.
    pub(crate) async fn find(&self, volume: &str) -> Result<Option<Device>, Status> {
        let Some(plan) = self.plan(volume)? else {
            return Ok(None);
        };
        let status = match self.status(volume).await? {
            None if has_orphan(&plan)? => return self.replace_keeper(volume).await.map(Some),
            None => return Ok(None),
            Some(status) => status,
        };
        if status.device.is_empty() {
            // Of what an earlier keeper has left this one does not know yet whether it can go on with it.
            return match status.state != State::Fenced && has_orphan(&plan)? {
                true => Err(Status::unavailable(format!(
                    "volume {volume} has a device that does not work yet: {}",
                    status.problem
                ))),
                false => Ok(None),
            };
        }
        Ok(Some(Device {
            path: status.device.into(),
            is_fenced: status.state == State::Fenced,
            role: plan.attachment.role(),
        }))
    }

    /// The volume's device, if it is staged and an engine serves it now. Unlike [`Self::find`] this changes nothing.
    pub(crate) async fn serving(&self, volume: &str) -> Option<PathBuf> {
        let status: keeper::Status = self.status(volume).await.ok()??;
        (status.state == State::Serving && self.unfinished(volume).is_none()).then(|| status.device.into())
    }

    /// The offset of the volume's first data, if it has any.
    ///
    /// # Errors
    /// `UNAVAILABLE` while its leader does not say.
    pub(crate) async fn first_data(&self, volume: &str) -> Result<Option<u64>, Status> {
        let ask = async {
            let mut stream: UnixStream = UnixStream::connect(&self.nbd_socket).await?;
            nbd_status::first_data(&mut stream, &attach::reader_export(volume)).await
        };
        let answer: io::Result<Option<u64>> = timeout(STATUS_TIME_MAX, ask)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        answer.map_err(|error| Status::unavailable(format!("cannot tell whether volume {volume} is empty: {error}")))
    }

    /// The state of the keeper's connection, if it answers.
    pub(crate) async fn state(&self, volume: &str) -> Option<State> {
        Some(self.status(volume).await.ok()??.state)
    }

    /// Says that the volume is about to be staged at `staging`, until [`Self::finish`] or [`Self::close`]: whoever asked for it may never come
    /// back. It is said before the volume is taken, so that none is taken of which nothing is known here.
    pub(crate) fn begin(&self, volume: &str, staging: &Path) -> Result<(), Status> {
        let dir = self.folder(volume);
        let path = staging.as_os_str().as_encoded_bytes();
        let written = fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join(UNFINISHED), path));
        written.map_err(failed(&dir))
    }

    /// Where the volume was to be staged, if that has not come to its end.
    pub(crate) fn unfinished(&self, volume: &str) -> Option<PathBuf> {
        let path = fs::read(self.folder(volume).join(UNFINISHED)).ok()?;
        Some(OsString::from_vec(path).into())
    }

    /// Says that the volume is staged: it stays until somebody asks for the way back.
    pub(crate) fn finish(&self, volume: &str) -> Result<(), Status> {
        let file = self.folder(volume).join(UNFINISHED);
        ignore_missing(fs::remove_file(&file)).map_err(failed(&file))
    }

    /// Takes the volume over in the engine, and makes it a device. One that is to be read only is taken from nobody. After a final error
    /// nothing of it is left.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if another node has it still, which is named.
    pub(crate) async fn open(
        &self,
        volume: &str,
        role: Role,
        sector_size: Option<SectorSize>,
    ) -> Result<Device, Status> {
        let opened = self.take(volume, role, sector_size).await;
        if opened.as_ref().is_err_and(kubelet::is_final)
            && let Err(error) = self.close(volume).await
        {
            tracing::warn!(volume, reason = error.message(), "the volume will be detached later");
        }
        opened
    }

    async fn take(&self, volume: &str, role: Role, sector_size: Option<SectorSize>) -> Result<Device, Status> {
        let sector_size: SectorSize = match sector_size {
            Some(size) => size,
            None => SectorSize::of_spec(&(&self.engines.volume(volume).await?).into()),
        };
        let attachment = if role == Role::Reader {
            attach::as_reader(&self.engines, volume).await?
        } else {
            let claim = self.claim(volume).with_role(role);
            claim.take_when_free(self.holder_timeout).await?
        };
        crash::point("taken");
        let plan = Plan {
            volume: volume.to_owned(),
            client: self.client.clone(),
            engines: self.engines.addresses().to_vec(),
            nbd_socket: self.nbd_socket.clone(),
            kind: self.kind,
            sector_size,
            // Several volumes may be opened in the same millisecond, and one again by another process.
            instance: format!(
                "{:x}-{:x}-{:016x}",
                next_generation(0),
                std::process::id(),
                names::fnv1a(volume.as_bytes()) >> 64
            ),
            asked_generation: attachment.generation,
            attachment,
        };
        let dir = self.folder(volume);
        plan.save(&dir).map_err(failed(&dir))?;
        crash::point("planned");
        self.start(volume).await.inspect(|device| read_ahead::set(&device.path))
    }

    /// Starts a keeper for the volume's plan, and waits until it serves.
    async fn start(&self, volume: &str) -> Result<Device, Status> {
        let dir = self.folder(volume);
        let mut child = spawn(&dir).map_err(|error| Status::internal(format!("cannot start a keeper: {error}")))?;
        crash::point("kept");
        let deadline = Instant::now() + START_TIME_MAX;
        let mut seen = "it does not answer".to_owned();
        let device = loop {
            if let Ok(Some(status)) = child.try_wait() {
                let said = fs::read_to_string(dir.join(LOG)).unwrap_or_default();
                let said = said.lines().last().unwrap_or_default().to_owned();
                return Err(Status::internal(format!(
                    "volume {volume}: its keeper ended with {status}: {said}"
                )));
            }
            match ask(&dir, Question::Status).await {
                Ok(status) if status.state == State::Serving && !status.device.is_empty() => break status.device,
                Ok(status) => seen = status.problem,
                Err(_) => {}
            }
            if Instant::now() > deadline {
                return Err(Status::unavailable(format!(
                    "volume {volume} cannot be used yet: {seen}"
                )));
            }
            sleep(PAUSE).await;
        };
        // Somebody has to take note of its end while this driver runs; afterwards the node's first process does.
        tokio::spawn(async move { child.wait().await });
        let role: Role = Plan::load(&dir).map_or(Role::Writer, |plan| plan.attachment.role());
        tracing::info!(volume, device, kind = %self.kind, ?role, "attached");
        Ok(Device {
            path: device.into(),
            is_fenced: false,
            role,
        })
    }

    /// Starts a new keeper for a device that the kernel has still.
    ///
    /// # Errors
    /// `UNAVAILABLE` whatever went wrong: the device may be in use.
    async fn replace_keeper(&self, volume: &str) -> Result<Device, Status> {
        tracing::warn!(volume, "its keeper has ended; starting another one");
        let started = self.start(volume).await;
        started.map_err(|error| Status::unavailable(error.message()))
    }

    /// Starts a new keeper if the volume's has ended, and the kernel goes on with its device. Says whether there is a device.
    ///
    /// # Errors
    /// `UNAVAILABLE` while nobody knows.
    pub(crate) async fn ensure_keeper(&self, volume: &str) -> Result<bool, Status> {
        let Some(plan) = self.plan(volume)? else {
            return Ok(false);
        };
        if self.status(volume).await?.is_some() {
            return Ok(true);
        }
        match plan.kind {
            Kind::Nbd | Kind::Ublk if has_orphan(&plan)? => self.replace_keeper(volume).await.map(|_| true),
            Kind::Nbd | Kind::Ublk => Ok(false),
            // It is dead, and somebody may have it still, who is told so by each request.
            Kind::Fuse => Ok(!loops::on(&plan.file_name()).is_empty()),
        }
    }

    /// Prepares a shared volume for a new pod. A virtual machine may return before the kubelet has unstaged its volume here, so this node
    /// becomes the successor again, and forgets what it has cached.
    pub(crate) async fn rejoin(&self, volume: &str, device: &Path) -> Result<(), Status> {
        let Some(plan) = self.plan(volume)? else { return Ok(()) };
        let claim: Claim = self.claim(volume).with_role(Role::Sharer);
        let device: PathBuf = device.to_owned();
        let forget = move || -> io::Result<()> {
            let file: fs::File = fs::File::open(device)?;
            // An earlier pod's dirty pages must fail now, and not take the volume over afterwards.
            let _ = file.sync_data();
            Ok(posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
        };
        tokio::task::spawn_blocking(forget).await.map_err(io::Error::other)??;
        claim
            .take_again(plan.attachment.generation, plan.attachment.generation)
            .await
            .map(drop)
    }

    /// Replaces the device of a shared volume from which this node was detached.
    pub(crate) async fn reopen(&self, volume: &str, staging: &Path) -> Result<Device, Status> {
        let sector_size: Option<SectorSize> = self.plan(volume)?.map(|plan| plan.sector_size);
        self.close(volume).await?;
        self.begin(volume, staging)?;
        let device: Device = self.open(volume, Role::Sharer, sector_size).await?;
        self.finish(volume).map(|()| device)
    }

    /// Lets the device have the volume's new size.
    pub(crate) async fn grow(&self, volume: &str, bytes: u64) -> Result<Device, Status> {
        let not_there = || Status::not_found(format!("volume {volume} is not staged on this node"));
        let plan = self.plan(volume)?.ok_or_else(not_there)?;
        let status = ask(&self.folder(volume), Question::Grow(bytes)).await;
        let status = status.map_err(|error| unresponsive(volume, &error))?;
        if status.size_bytes < bytes {
            let reason = format!("volume {volume} cannot be expanded: {}", status.problem);
            return Err(match status.is_passing {
                true => Status::unavailable(reason),
                false => Status::internal(reason),
            });
        }
        if plan.kind == Kind::Fuse {
            programs::run("losetup", &["--set-capacity", &status.device]).await?;
        }
        Ok(Device {
            path: status.device.into(),
            is_fenced: status.state == State::Fenced,
            role: plan.attachment.role(),
        })
    }

    /// Lets the device go, and gives the volume back. Whatever is left of either is removed; nothing is fine, too.
    pub(crate) async fn close(&self, volume: &str) -> Result<(), Status> {
        let dir = self.folder(volume);
        if !self.is_known(volume) {
            return Ok(());
        }
        let generation: u64 = match self.plan(volume)? {
            Some(plan) if plan.attachment.is_reader() => self.end(&dir, &plan).await.map(next_generation)?,
            Some(plan) => self.end(&dir, &plan).await?,
            // It may have been taken, and the driver ended before it could write that down.
            None => next_generation(0),
        };
        crash::point("let-go");
        ignore_not_found(self.claim(volume).release(generation).await)?;
        tracing::info!(volume, "detached");
        crash::point("given-back");
        ignore_missing(fs::remove_dir_all(&dir)).map_err(failed(&dir))
    }

    /// A guest keeps a hotplugged disk open after the pod to which it was published has ended.
    async fn require_closed(&self, plan: &Plan, status: &keeper::Status) -> Result<(), Status> {
        if status.state == State::Fenced || status.device.is_empty() {
            return Ok(());
        }
        let (start, ignored): (Instant, [u32; 2]) = (Instant::now(), [status.pid, std::process::id()]);
        let opener: String = loop {
            let device: PathBuf = status.device.clone().into();
            let found = tokio::task::spawn_blocking(move || openers::any(&device, &ignored));
            match found.await.map_err(io::Error::other)? {
                None => return Ok(()),
                Some(opener) if start.elapsed() > CLOSE_TIME_MAX => break opener,
                Some(_) => sleep(10 * PAUSE).await,
            }
        };
        // An idle keeper has not heard of a fence.
        let is_fenced: bool = match self.engines.volume(&plan.volume).await {
            Ok(found) => {
                !plan.attachment.is_reader() && !found.leader.is_empty() && !found.is_attached_to(&self.client)
            }
            Err(error) => error.code() == Code::NotFound,
        };
        if is_fenced {
            return Ok(());
        }
        let volume: &str = &plan.volume;
        let fence: String = match plan.attachment.is_reader() {
            true => String::new(),
            false => format!(
                ", or fence it with `cairn volume detach {volume} --client {}`",
                self.client
            ),
        };
        Err(Status::unavailable(format!(
            "volume {volume} is still in use: {opener} has {} open. End that process{fence}",
            status.device
        )))
    }

    /// Ends the device and its keeper. Returns the newest generation that it may have.
    async fn end(&self, dir: &Path, plan: &Plan) -> Result<u64, Status> {
        let found = self.status(&plan.volume).await?;
        if let Some(status) = &found {
            self.require_closed(plan, status).await?;
        }
        for device in loops::on(&plan.file_name()) {
            programs::run("losetup", &["--detach", &device.to_string_lossy()]).await?;
        }
        if let Some(status) = &found {
            let ended = ask(dir, Question::End).await;
            let ended = ended.map_err(|error| unresponsive(&plan.volume, &error))?;
            if !ended.problem.is_empty() {
                return Err(Status::internal(ended.problem));
            }
            let deadline = Instant::now() + END_TIME_MAX;
            while Path::new("/proc").join(status.pid.to_string()).join("root").exists() && Instant::now() < deadline {
                sleep(PAUSE).await;
            }
        } else {
            let plan = plan.clone();
            let ended = tokio::task::spawn_blocking(move || keeper::remove_orphan(&plan)).await;
            let ended = ended.unwrap_or_else(|error| Err(error.into()));
            ended.map_err(|error| Status::internal(format!("{error:#}")))?;
        }
        if loops::on(&plan.file_name()).is_empty() {
            tracing::debug!(volume = %plan.volume, "the volume's device is not in use");
        } else {
            // A container that the kubelet has not ended yet: nothing that it writes lands any more.
            tracing::warn!(volume = %plan.volume, "the volume's device is still in use: all I/O on it fails from now on");
        }
        let newest = plan.asked_generation.max(plan.attachment.generation);
        Ok(found.map_or(newest, |status| status.generation.max(newest)))
    }
}

/// Why nothing is known of a volume.
fn unresponsive(volume: &str, error: &io::Error) -> Status {
    Status::unavailable(format!("volume {volume}: its keeper does not answer: {error}"))
}

/// Whether the kernel has a device that a keeper has left, and another one can go on with.
fn has_orphan(plan: &Plan) -> Result<bool, Status> {
    keeper::has_orphan(plan).map_err(|error| Status::unavailable(format!("volume {}: {error}", plan.volume)))
}

/// Asks a keeper, on a thread that may wait.
async fn ask(dir: &Path, question: Question) -> io::Result<keeper::Status> {
    let dir = dir.to_owned();
    tokio::task::spawn_blocking(move || keeper::ask(&dir, question))
        .await
        .map_err(io::Error::other)?
}

/// This very program as a keeper. It leaves this container by itself.
fn spawn(dir: &Path) -> io::Result<Child> {
    let log = crate::log_file::open(&dir.join(LOG))?;
    let mut command = Command::new("/proc/self/exe");
    // Lists of processes show its name.
    command.arg0("cairn-csi").arg("keep").arg(dir).current_dir("/");
    command.stdin(OwnedFd::from(keeper::listen(dir)?));
    command.stdout(log.try_clone()?).stderr(log);
    command.spawn()
}

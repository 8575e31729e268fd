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

/// How long staging waits for another live node to detach the volume. The kubelet waits two minutes, and then retries.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a keeper may take until its device can be used.
const START_TIME_MAX: Duration = Duration::from_secs(25);
/// How long a keeper process may take to exit.
const END_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a device may stay open before its removal is refused. udev opens it briefly after each writer.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(3);
/// How long the engine may take to say whether a volume is empty. The kubelet asks again.
const STATUS_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause between polls of a keeper that is starting or exiting.
const PAUSE: Duration = Duration::from_millis(20);
/// The keeper's log file, in the volume's directory.
const LOG: &str = "keeper.log";
/// The marker file in a volume's directory that exists until staging has finished. It contains the staging path.
const UNFINISHED: &str = "unfinished";

impl Kind {
    /// Checks that the kernel supports this kind of device. The error says what is missing, and what would help.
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

    /// The requested kind of device, or else the best that the kernel supports. ublk is chosen automatically only if
    /// its devices can be resized.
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

/// A volume's block device on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) path: PathBuf,
    /// Whether this node has lost its attachment, so that all I/O fails.
    pub(crate) is_fenced: bool,
    pub(crate) role: Role,
}

/// The block devices of all volumes on this node.
#[derive(Debug)]
pub(crate) struct Devices {
    /// The directory with a subdirectory of state for each volume.
    dir: PathBuf,
    engines: Engines,
    nbd_socket: PathBuf,
    /// The name under which the engines know this node.
    client: String,
    pub(crate) kind: Kind,
    holder_timeout: Duration,
}

impl Devices {
    /// Keeps each volume's state in a subdirectory of `dir`.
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

    /// Makes attaching fail at once, instead of waiting, if another client has the volume attached.
    pub(crate) fn without_waiting(self) -> Self {
        Self {
            holder_timeout: Duration::ZERO,
            ..self
        }
    }

    /// The handle with which this node attaches and detaches the volume.
    pub(crate) fn claim(&self, volume: &str) -> Claim {
        Claim::new(&self.engines, volume, &self.client)
    }

    pub(crate) fn folder(&self, volume: &str) -> PathBuf {
        self.dir.join(volume)
    }

    /// The volumes that have a state directory on this node, whether or not their devices still exist.
    pub(crate) fn volumes(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten();
        entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .collect()
    }

    /// Whether the volume has a state directory on this node. In doubt, it has.
    pub(crate) fn is_known(&self, volume: &str) -> bool {
        !matches!(self.folder(volume).try_exists(), Ok(false))
    }

    /// The stored plan of the volume's keeper, if there is one. An unreadable plan is an error.
    fn plan(&self, volume: &str) -> Result<Option<Plan>, Status> {
        if !names::is_valid(volume) {
            // An invalid name must not become a path, and no volume has one.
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

    /// The status of the volume's keeper, or `None` if none runs. Fails with `UNAVAILABLE` if the keeper does not
    /// answer, or its answer cannot be parsed.
    async fn status(&self, volume: &str) -> Result<Option<keeper::Status>, Status> {
        match ask(&self.folder(volume), Question::Status).await {
            Ok(status) => Ok(Some(status)),
            Err(error) if keeper::has_ended(&error) => Ok(None),
            Err(error) => Err(unresponsive(volume, &error)),
        }
    }

    /// The volume's device, or `None` if the kernel has no usable one. A keeper that has exited is replaced first.
    /// Fails with `UNAVAILABLE` while the answer is unknown.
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
            // This keeper does not know yet whether it can take over the device that an earlier one has left.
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

    /// The offset of the volume's first allocated data, or `None` if it is empty. Fails with `UNAVAILABLE` while the
    /// volume's leader does not answer.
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

    /// Marks the volume as being staged at `staging`, until [`Self::finish`] or [`Self::close`], because the kubelet
    /// may never retry. Call it before attaching, so that no attachment exists without a local record.
    pub(crate) fn begin(&self, volume: &str, staging: &Path) -> Result<(), Status> {
        let dir = self.folder(volume);
        let path = staging.as_os_str().as_encoded_bytes();
        let written = fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join(UNFINISHED), path));
        written.map_err(failed(&dir))
    }

    /// The staging path of a volume whose staging has begun and not finished.
    pub(crate) fn unfinished(&self, volume: &str) -> Option<PathBuf> {
        let path = fs::read(self.folder(volume).join(UNFINISHED)).ok()?;
        Some(OsString::from_vec(path).into())
    }

    /// Marks the volume as staged, so that it stays attached until the kubelet unstages it.
    pub(crate) fn finish(&self, volume: &str) -> Result<(), Status> {
        let file = self.folder(volume).join(UNFINISHED);
        ignore_missing(fs::remove_file(&file)).map_err(failed(&file))
    }

    /// Attaches the volume, unless `role` is a reader's, and creates its block device. A final error leaves nothing
    /// behind. Fails with `FAILED_PRECONDITION`, naming the node, if another one still has it attached.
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
        // Reaps the keeper if it exits while this driver runs. Afterwards the node's PID 1 does.
        tokio::spawn(async move { child.wait().await });
        let role: Role = Plan::load(&dir).map_or(Role::Writer, |plan| plan.attachment.role());
        tracing::info!(volume, device, kind = %self.kind, ?role, "attached");
        Ok(Device {
            path: device.into(),
            is_fenced: false,
            role,
        })
    }

    /// Starts a new keeper for a device that still exists in the kernel. Every failure is `UNAVAILABLE`, which is not
    /// final, because the device may be in use.
    async fn replace_keeper(&self, volume: &str) -> Result<Device, Status> {
        tracing::warn!(volume, "its keeper has ended; starting another one");
        let started = self.start(volume).await;
        started.map_err(|error| Status::unavailable(error.message()))
    }

    /// Starts a new keeper if the volume's has exited and the kernel still has its device. Returns whether there is a
    /// device, or `UNAVAILABLE` while that is unknown.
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
            // A FUSE device dies with its keeper, but a process may still have its loop device open, and gets I/O
            // errors.
            Kind::Fuse => Ok(!loops::on(&plan.file_name()).is_empty()),
        }
    }

    /// Prepares a ReadWriteMany block volume for a new pod. A virtual machine may migrate back before the kubelet has
    /// unstaged its volume here, so this node drops its page cache, and again becomes the one that takes over with its
    /// next write.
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

    /// Resizes the volume's block device to `bytes`.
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

    /// Removes the device, detaches the volume, and deletes its state directory. Succeeds if any of them is already
    /// gone.
    pub(crate) async fn close(&self, volume: &str) -> Result<(), Status> {
        let dir = self.folder(volume);
        if !self.is_known(volume) {
            return Ok(());
        }
        let generation: u64 = match self.plan(volume)? {
            Some(plan) if plan.attachment.is_reader() => self.end(&dir, &plan).await.map(next_generation)?,
            Some(plan) => self.end(&dir, &plan).await?,
            // Without a plan, the volume may still be attached: the driver may have died before it stored one.
            None => next_generation(0),
        };
        crash::point("let-go");
        ignore_not_found(self.claim(volume).release(generation).await)?;
        tracing::info!(volume, "detached");
        crash::point("given-back");
        ignore_missing(fs::remove_dir_all(&dir)).map_err(failed(&dir))
    }

    /// Fails while a process has the device open, unless this node is fenced. A virtual machine keeps a hotplugged disk
    /// open after the pod to which it was published has ended.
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
        // A keeper without I/O does not notice that it is fenced, so the engines are asked.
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

    /// Removes the device and stops its keeper. Returns the newest attachment generation that the keeper may have used.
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
            // A container that the kubelet has not stopped yet has the device open. None of its writes is accepted any
            // more.
            tracing::warn!(volume = %plan.volume, "the volume's device is still in use: all I/O on it fails from now on");
        }
        let newest = plan.asked_generation.max(plan.attachment.generation);
        Ok(found.map_or(newest, |status| status.generation.max(newest)))
    }
}

fn unresponsive(volume: &str, error: &io::Error) -> Status {
    Status::unavailable(format!("volume {volume}: its keeper does not answer: {error}"))
}

/// Whether the kernel still has the plan's device, so that a new keeper can take it over.
fn has_orphan(plan: &Plan) -> Result<bool, Status> {
    keeper::has_orphan(plan).map_err(|error| Status::unavailable(format!("volume {}: {error}", plan.volume)))
}

/// Sends a request to the keeper in `dir`, on a thread that may block.
async fn ask(dir: &Path, question: Question) -> io::Result<keeper::Status> {
    let dir = dir.to_owned();
    tokio::task::spawn_blocking(move || keeper::ask(&dir, question))
        .await
        .map_err(io::Error::other)?
}

/// Starts this executable as a keeper, which then moves itself out of the container.
fn spawn(dir: &Path) -> io::Result<Child> {
    let log = crate::log_file::open(&dir.join(LOG))?;
    let mut command = Command::new("/proc/self/exe");
    // Otherwise `ps` would show `/proc/self/exe`.
    command.arg0("cairn-csi").arg("keep").arg(dir).current_dir("/");
    command.stdin(OwnedFd::from(keeper::listen(dir)?));
    command.stdout(log.try_clone()?).stderr(log);
    command.spawn()
}

//! This node's NFS mounts. Each has a directory with its plan and its pinned network namespace, from which a restarted plugin resumes it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use cairn_api::control::Volume;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::forwarder::Forwarder;
use super::network::{NFS, Network, on_thread};
use super::peers::Peers;
use super::recovery;
use super::route::{Fenced, Route};
use super::spec::Spec;
use crate::errors::ignore_missing;
use crate::node::options;
use crate::{mounts, programs};

const PLAN: &str = "plan.json";
/// The file that `cairn-csi abort` creates in a mount's directory to fail all its I/O.
const ABORT: &str = "abort";
const NETWORK: &str = "network";
const SERVERS: &str = "servers.json";
/// How long each step of a request waits for a file server. The kubelet waits two minutes.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) spec: Spec,
    pub(super) staging: PathBuf,
    pub(super) hostname: String,
    /// The generation of this node's last fence before the mount was made. A later fence revokes the mount.
    #[serde(default)]
    pub(super) generation: u64,
}

#[derive(Debug)]
pub(super) struct Clients {
    dir: PathBuf,
    peers: Arc<Peers>,
    forwarders: Mutex<BTreeMap<String, Arc<Forwarder>>>,
}

impl Clients {
    /// Resumes the mounts that an earlier plugin has left, and removes the remains of a reboot or an interrupted
    /// request.
    pub(super) async fn resume(dir: PathBuf, peers: Arc<Peers>) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        let clients = Self {
            dir,
            peers,
            forwarders: Mutex::default(),
        };
        for entry in fs::read_dir(&clients.dir)? {
            let dir: PathBuf = entry?.path();
            if let Err(error) = clients.resume_one(&dir).await {
                tracing::error!(dir = %dir.display(), %error, "a shared filesystem cannot be resumed");
            }
        }
        Ok(clients)
    }

    async fn resume_one(&self, dir: &Path) -> io::Result<()> {
        if mounts::at(&dir.join(NETWORK))?.is_none() {
            return fs::remove_dir_all(dir);
        }
        let plan: Plan = serde_json::from_slice(&fs::read(dir.join(PLAN))?)?;
        self.forward(Network::open(&dir.join(NETWORK))?, &plan).await?;
        match mounts::at(&plan.staging)? {
            Some(_) => Ok(()),
            None => self.remove(&plan.spec.volume),
        }
    }

    fn forwarders(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Forwarder>>> {
        self.forwarders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn find(&self, volume: &str) -> Option<Arc<Forwarder>> {
        self.forwarders().get(volume).cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.forwarders().is_empty()
    }

    /// The mounts, by volume, that a pod can write to and that the engines may not have recorded as writable.
    pub(super) fn unrecorded_writers(&self) -> BTreeMap<String, Arc<Forwarder>> {
        let mut found: BTreeMap<String, Arc<Forwarder>> = self.forwarders().clone();
        // If the check fails, the mount counts as writable, which is safe.
        found.retain(|volume, own| {
            !own.is_aborted() && !own.is_recorded.load(Ordering::Relaxed) && self.has_writer(volume).unwrap_or(true)
        });
        found
    }

    fn has_writer(&self, volume: &str) -> io::Result<bool> {
        let plan: Plan = serde_json::from_slice(&fs::read(self.dir.join(volume).join(PLAN))?)?;
        let device: Option<(u64, u64)> = mounts::at(&plan.staging)?.map(|staged| staged.device);
        let is_writable = |mount: &mounts::Mount| Some(mount.device) == device && !mount.is_read_only();
        // One writable mount is the staging mount, so only a second one is a pod's.
        Ok(mounts::all()?.into_iter().filter(is_writable).count() > 1)
    }

    /// Whether the volume's mount has been aborted or fenced, and no pod has it any more.
    pub(super) fn needs_remount(&self, volume: &str, staging: &Path) -> io::Result<bool> {
        if !self.find(volume).is_some_and(|forwarder| forwarder.is_aborted()) {
            return Ok(false);
        }
        let device: Option<(u64, u64)> = mounts::at(staging)?.map(|staged| staged.device);
        Ok(mounts::all()?
            .iter()
            .filter(|mount| Some(mount.device) == device)
            .count()
            <= 1)
    }

    /// Aborts a mount that is fenced, or whose volume is deleted. An idle mount would learn that only from its next
    /// request.
    pub(super) async fn abort_if_obsolete(&self, node: &str, volume: &str) {
        let Some(forwarder) = self.find(volume).filter(|forwarder| !forwarder.is_aborted()) else {
            return;
        };
        let is_void: bool = match self.peers.engines.without_retries().volume(volume).await {
            Ok(found) => found
                .fence_of(node)
                .is_some_and(|fence| fence.generation > forwarder.route.generation),
            // `NOT_FOUND` is reliable: an engine returns it only from an up-to-date catalogue.
            Err(status) => status.code() == Code::NotFound,
        };
        if is_void {
            forwarder.abort();
        }
    }

    async fn forward(&self, network: Network, plan: &Plan) -> io::Result<Arc<Forwarder>> {
        let dir: PathBuf = self.dir.join(&plan.spec.volume);
        let route: Route = Route::new(
            Arc::clone(&self.peers),
            plan.spec.clone(),
            plan.generation,
            dir.join(SERVERS),
        );
        let forwarder: Arc<Forwarder> = Forwarder::start(network, route, plan, dir.join(ABORT)).await?;
        self.forwarders()
            .insert(plan.spec.volume.clone(), Arc::clone(&forwarder));
        Ok(forwarder)
    }

    /// Mounts the shared filesystem at `staging`. An error leaves nothing behind.
    pub(super) async fn stage(
        &self,
        node: &str,
        spec: Spec,
        staging: PathBuf,
        flags: Vec<String>,
    ) -> Result<(), Status> {
        let volume: &str = &spec.volume.clone();
        if self.find(volume).is_some() && mounts::at(&staging)?.is_some() && !self.needs_remount(volume, &staging)? {
            return Ok(());
        }
        let found: Volume = self.peers.engines.volume(volume).await?;
        self.unstage(node, volume, &staging).await?;
        let plan = Plan {
            spec,
            staging,
            hostname: recovery::new_hostname(node),
            generation: found.fence_of(node).map_or(0, |fence| fence.generation),
        };
        let mounted: Result<(), Status> = self.mount(&plan, flags).await;
        if mounted.is_err() {
            self.unstage(node, volume, &plan.staging).await?;
        }
        mounted
    }

    async fn mount(&self, plan: &Plan, flags: Vec<String>) -> Result<(), Status> {
        let dir: PathBuf = self.dir.join(&plan.spec.volume);
        fs::create_dir_all(&plan.staging)?;
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(PLAN), serde_json::to_vec(plan).map_err(io::Error::other)?)?;
        let network: Network = Network::create().await?;
        network.pin(&dir.join(NETWORK))?;
        let forwarder: Arc<Forwarder> = self.forward(network, plan).await?;
        let _connection = timeout(TIMEOUT, forwarder.route.connect())
            .await
            .map_err(|_| forwarder.route.unavailable())?
            .map_err(|Fenced| forwarder.route.fenced())?;
        let (hostname, staging): (String, PathBuf) = (plan.hostname.clone(), plan.staging.clone());
        let mut mounting = pin!(forwarder.network.run(move || mount_nfs(&hostname, &staging, &flags)));
        if let Ok(mounted) = timeout(TIMEOUT, &mut mounting).await {
            mounted.map_err(|error| Status::failed_precondition(error.to_string()))?;
            if let Err(error) = read_ahead(&plan.staging) {
                tracing::warn!(%error, "cannot raise the readahead of an NFS mount");
            }
            return Ok(());
        }
        forwarder.abort();
        let _ = mounting.await;
        Err(forwarder.route.unavailable())
    }

    /// Fails unless the file server has all that was written, or the mount is aborted. The kernel goes on writing after a timeout.
    ///
    /// The flush is a process, because a thread that waits for it cannot be killed. It would keep the forwarders' ports open after this
    /// plugin's end, so that no successor could forward the data.
    async fn require_flushed(&self, node: &str, volume: &str, staging: &Path) -> Result<(), Status> {
        let path: String = staging.display().to_string();
        let reason: String = match timeout(TIMEOUT, programs::run("/proc/self/exe", &["flush", &path])).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "its file server is slow or unreachable".to_owned(),
        };
        self.abort_if_obsolete(node, volume).await;
        if self.find(volume).is_some_and(|forwarder| forwarder.is_aborted()) {
            return Ok(());
        }
        Err(Status::unavailable(format!(
            "volume {volume} stays mounted, since it may have unflushed data: {reason}; `cairn-csi abort {volume}` drops that data"
        )))
    }

    /// Unmounts the shared filesystem. Fails, and leaves it mounted, while it may have unflushed data. The kubelet
    /// retries.
    pub(super) async fn unstage(&self, node: &str, volume: &str, staging: &Path) -> Result<(), Status> {
        if let Some(staged) = mounts::at(staging)? {
            if !staged.is_read_only() {
                self.require_flushed(node, volume, staging).await?;
            }
            let path: PathBuf = staging.to_owned();
            let mut unmounting = pin!(on_thread(move || {
                // A concurrent `statvfs` may keep the mount busy, so the fallback is a lazy unmount.
                mounts::unmount(&path).or_else(|_| Ok(umount2(&path, MntFlags::MNT_DETACH)?))
            }));
            if let Ok(unmounted) = timeout(TIMEOUT, &mut unmounting).await {
                unmounted?;
            } else {
                tracing::warn!(volume, "unmounting without a file server");
                self.find(volume).inspect(|forwarder| forwarder.abort());
                unmounting.await?;
            }
        }
        Ok(self.remove(volume)?)
    }

    fn remove(&self, volume: &str) -> io::Result<()> {
        let dir: PathBuf = self.dir.join(volume);
        if mounts::at(&dir.join(NETWORK))?.is_some() {
            umount2(&dir.join(NETWORK), MntFlags::MNT_DETACH)?;
        }
        self.forwarders().remove(volume).inspect(|forwarder| forwarder.abort());
        ignore_missing(fs::remove_dir_all(dir))
    }
}

/// Makes all I/O on a mount below `dir` fail. A process with unwritten data cannot end otherwise while there is no server.
pub(super) fn abort(dir: &Path, volume: &str) -> io::Result<()> {
    if !crate::names::is_valid(volume) || !dir.join(volume).exists() {
        return Err(io::Error::other(format!(
            "{} has no shared filesystem '{volume}': check the node and --kubelet-dir",
            dir.display()
        )));
    }
    fs::write(dir.join(volume).join(ABORT), "")
}

/// Implements `cairn-csi flush`: writes an NFS mount's dirty data to its file server.
pub(crate) fn flush(mount: &Path) -> io::Result<()> {
    match fs::File::open(mount) {
        // A stale handle means that the server has another filesystem by now, and would accept none of the dirty data.
        Err(error) if error.kind() == io::ErrorKind::StaleNetworkFileHandle => Ok(()),
        root => Ok(nix::unistd::syncfs(root?)?),
    }
}

/// Mounts NFS under `hostname`: the kernel's client identifies itself by the hostname of the thread that mounts.
fn mount_nfs(hostname: &str, staging: &Path, flags: &[String]) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWUTS)?;
    nix::unistd::sethostname(hostname)?;
    let fixed = format!(
        "vers=4.1,hard,sec=sys,addr={0},clientaddr={0},port={1}",
        NFS.ip(),
        NFS.port()
    );
    let chosen = flags
        .iter()
        .map(String::as_str)
        .filter(|flag| options::has_selinux() || !options::is_label(flag));
    let (generic, data): (MsFlags, String) = options::for_kernel(&Vec::from_iter(chosen.chain([fixed.as_str()])));
    mount(Some("cairn:/"), staging, Some("nfs4"), generic, Some(data.as_str())).map_err(|errno| {
        io::Error::other(match errno {
            Errno::ENODEV | Errno::EPROTONOSUPPORT => {
                "this node's kernel has no NFS 4.1 client: `modprobe nfsv4` loads it, where there is one".to_owned()
            }
            _ => format!("cannot mount NFS with the options {data}: {errno}"),
        })
    })
}

/// Raises an NFS mount's read-ahead. The kernel's default of 128 KiB is an eighth of one request.
fn read_ahead(staging: &Path) -> io::Result<()> {
    let (major, minor): (u64, u64) = mounts::at(staging)?.ok_or(io::ErrorKind::NotFound)?.device;
    fs::write(format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb"), "4096")
}

/// Bind-mounts the staged filesystem at a pod's target path.
pub(super) fn publish(staging: &Path, target: &Path, is_read_only: bool) -> io::Result<()> {
    let staged: mounts::Mount =
        mounts::at(staging)?.ok_or_else(|| io::Error::other(format!("nothing is staged at {}", staging.display())))?;
    let is_right = |shown: mounts::Mount| {
        shown.device == staged.device && shown.is_read_only() == (is_read_only || staged.is_read_only())
    };
    if mounts::at(target)?.is_some_and(is_right) {
        return Ok(());
    }
    mounts::unmount(target)?;
    fs::create_dir_all(target)?;
    mounts::bind(staging, target, is_read_only)
}

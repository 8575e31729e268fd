//! The state of each configured disk, in the order of the configuration. Each region of a disk counts as one here; they are claimed and fail together.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use cairn_api::control::DiskHealth;
use cairn_api::ids::{ClusterId, DiskId, GroupId, NodeId};
use cairn_catalogue::DiskRecord;
use cairn_catalogue::names::pool_or_default;

use super::directory::Mount;
use super::{DiskBackend, DiskError, DiskLabel, DiskObserver, DiskThread};
use crate::config::DiskConfig;
use crate::mutex::locked;
use crate::ram::{self, Allowance, Region};

/// The timeout for reading a disk's superblock at start-up. A disk that is spun down takes some seconds.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The stage of a disk's lifecycle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiskState {
    /// Formatted, and in no cluster yet.
    Unclaimed,
    /// Claimed for the cluster, but its thread is not started.
    Claimed,
    /// The disk's thread is replaying the log.
    Recovering,
    /// The disk serves I/O.
    Ok,
    /// The disk cannot be used, for this reason.
    Failed(String),
}

impl DiskState {
    /// The state as the control API shows it.
    pub fn describe(&self) -> String {
        match self {
            Self::Unclaimed => "unclaimed".to_owned(),
            Self::Claimed | Self::Recovering => "recovering".to_owned(),
            Self::Ok => "ok".to_owned(),
            Self::Failed(reason) => format!("failed: {reason}"),
        }
    }
}

/// The current state of one disk or region.
#[derive(Clone)]
pub struct DiskView {
    /// The disk's settings.
    pub config: DiskConfig,
    /// The content of the superblock, if it could be read.
    pub label: Option<DiskLabel>,
    /// The stage of the disk's lifecycle.
    pub state: DiskState,
    /// The disk's thread, while it runs.
    pub thread: Option<Arc<dyn DiskThread>>,
    /// The Raft groups that recovery found on the disk.
    pub recovered: Vec<GroupId>,
    /// For a missing disk: the id of the disk that was added at this path.
    pub expected: Option<DiskId>,
    /// For a missing disk: the mount on which its file was last seen to be absent.
    pub(crate) absent_on: Option<Mount>,
    /// For a missing disk: the devices that existed at the last search for it.
    pub(crate) searched: Vec<super::added::SeenDevice>,
    /// The size of the device, if it is larger than the formatted disk.
    pub grown_to_bytes: Option<u64>,
    /// For a disk in a file: the last measured size of its filesystem.
    pub filesystem_bytes: Option<u64>,
    /// The result of the last health check.
    pub health: Option<DiskHealth>,
}

impl DiskView {
    /// Whether this is a diskless engine's gateway file, which has no volumes and only forwards requests.
    pub fn is_gateway(&self) -> bool {
        self.config.pool.is_empty()
    }

    /// The disk's id, if its superblock could be read.
    pub fn id(&self) -> Option<DiskId> {
        self.label.as_ref().map(|label| label.disk)
    }

    /// The disk's record for the catalogue, if its superblock could be read. A gateway's file has size 0.
    pub(crate) fn record(&self) -> Option<DiskRecord> {
        let label = self.label.as_ref()?;
        Some(DiskRecord {
            id: label.disk,
            path: self.config.path.display().to_string(),
            size_bytes: if self.is_gateway() { 0 } else { label.size_bytes },
            pool: pool_or_default(self.config.pool.clone()),
        })
    }

    /// Splits the view of a freshly inspected disk into one for each region.
    fn regions(self) -> Vec<Self> {
        let Some(whole) = &self.label else { return vec![self] };
        whole
            .of_regions()
            .map(|label| Self {
                label: Some(label),
                ..self.clone()
            })
            .collect()
    }

    /// Whether this view and `disk` are regions of the same physical disk.
    pub fn is_of(&self, disk: DiskId) -> bool {
        self.id().is_some_and(|own| own.whole() == disk.whole())
    }

    /// Whether this is the first region, which represents the whole disk.
    pub fn is_first(&self) -> bool {
        self.id().is_none_or(|own| own.region_number() == 0)
    }

    /// For how long the disk has not answered, if it counts as hung.
    pub fn unresponsive_for(&self) -> Option<Duration> {
        let thread = self.thread.as_ref().filter(|thread| thread.is_unresponsive());
        thread.map(|thread| thread.wait())
    }

    /// The disk's id and thread, if it is online.
    pub fn serving(&self) -> Option<(DiskId, &Arc<dyn DiskThread>)> {
        match (&self.state, &self.label, &self.thread) {
            (DiskState::Ok, Some(label), Some(thread)) => Some((label.disk, thread)),
            _ => None,
        }
    }
}

/// Works on a disk's superblock in a thread that is left behind if the disk hangs.
fn unless_hung<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, DiskError> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(work()).is_ok());
    let silent = |_| DiskError(format!("it does not answer within {} s", INSPECT_TIMEOUT.as_secs()));
    receiver.recv_timeout(INSPECT_TIMEOUT).map_err(silent)
}

fn view_of(config: &DiskConfig, inspected: Result<DiskLabel, DiskError>) -> DiskView {
    let (label, state) = match inspected {
        Ok(label) if label.cluster.is_nil() => (Some(label), DiskState::Unclaimed),
        Ok(label) => (Some(label), DiskState::Claimed),
        Err(error) => (None, DiskState::Failed(error.to_string())),
    };
    DiskView {
        config: config.clone(),
        label,
        state,
        thread: None,
        recovered: Vec::new(),
        expected: None,
        absent_on: None,
        searched: Vec::new(),
        grown_to_bytes: None,
        filesystem_bytes: None,
        health: None,
    }
}

/// All configured disks.
pub struct DiskSet {
    backend: Arc<dyn DiskBackend>,
    slots: Mutex<Vec<DiskView>>,
}

impl DiskSet {
    /// Reads the superblock of each disk. One that cannot be read, or hangs, does not stop the others.
    pub fn inspect(backend: Arc<dyn DiskBackend>, configs: &[DiskConfig]) -> Self {
        let mut slots: Vec<DiskView> = Vec::new();
        for config in configs {
            // One after the other: of two paths to one disk, the first gets it.
            let (backend, path): (Arc<dyn DiskBackend>, PathBuf) = (Arc::clone(&backend), config.path.clone());
            slots.extend(view_of(config, unless_hung(move || backend.inspect(&path)).flatten()).regions());
        }
        Self {
            backend,
            slots: Mutex::new(slots),
        }
    }

    /// The backend that opens and formats disks.
    pub fn backend(&self) -> Arc<dyn DiskBackend> {
        Arc::clone(&self.backend)
    }

    /// Adds a disk, which then waits to be claimed or started. Nothing changes if it is present and has not failed.
    pub fn add(&self, config: &DiskConfig) -> Result<DiskView, DiskError> {
        let label: Option<DiskLabel> = self.backend.peek(&config.path)?;
        // A new disk at a missing disk's path replaces it. A claimed disk does not, since it may only have got that
        // kernel name.
        let is_claimed: bool = label.as_ref().is_some_and(|label| !label.cluster.is_nil());
        let known: Option<DiskId> = label.map(|label| label.disk);
        let is_it = |slot: &DiskView| match slot.id() {
            Some(disk) => Some(disk.whole()) == known,
            None if is_claimed && slot.expected.is_some() && !config.path.is_file() => slot.expected == known,
            None => slot.config.path == config.path || (known.is_some() && slot.expected == known),
        };
        if let Some(slot) = self.slots().iter().find(|slot| is_it(slot))
            && !matches!(slot.state, DiskState::Failed(_))
        {
            return Ok(slot.clone());
        }
        let view = view_of(config, self.backend.inspect(&config.path));
        if let DiskState::Failed(reason) = &view.state {
            return Err(DiskError(reason.clone()));
        }
        let mut slots = self.slots();
        slots.retain(|slot| !is_it(slot));
        slots.extend(view.clone().regions());
        Ok(view)
    }

    /// Records an added disk that cannot be found or opened.
    pub(crate) fn miss(&self, expected: DiskId, config: &DiskConfig, reason: String, absent_on: Option<Mount>) {
        self.slots().push(DiskView {
            absent_on,
            expected: Some(expected),
            ..view_of(config, Err(DiskError(reason)))
        });
    }

    /// Changes what is known of a missing disk.
    pub(crate) fn update_missing(&self, expected: DiskId, change: impl Fn(&mut DiskView)) {
        let is_it = |slot: &&mut DiskView| slot.expected == Some(expected);
        self.slots().iter_mut().filter(is_it).for_each(change);
    }

    /// Changes what is known of all regions of a disk.
    pub fn update(&self, disk: DiskId, change: impl Fn(&mut DiskView)) {
        self.slots().iter_mut().filter(|slot| slot.is_of(disk)).for_each(change);
    }

    /// Forgets a disk, present or missing. Its threads are asked to end, which closes it.
    pub fn release(&self, disk: DiskId) -> Vec<DiskView> {
        let is_it = |slot: &mut DiskView| slot.is_of(disk) || slot.expected == Some(disk);
        let released: Vec<DiskView> = self.slots().extract_if(.., is_it).collect();
        released
            .iter()
            .flat_map(|slot| &slot.thread)
            .for_each(|thread| thread.stop());
        released
    }

    fn slots(&self) -> MutexGuard<'_, Vec<DiskView>> {
        locked(&self.slots)
    }

    /// All disks as they are now.
    pub fn views(&self) -> Vec<DiskView> {
        self.slots().clone()
    }

    /// The disks that serve, by id.
    pub fn serving(&self) -> Vec<(DiskId, Arc<dyn DiskThread>)> {
        self.slots()
            .iter()
            .filter_map(|slot| slot.serving().map(|(disk, thread)| (disk, Arc::clone(thread))))
            .collect()
    }

    /// Whether no disk is online yet, but one is about to be.
    pub fn is_starting(&self) -> bool {
        let slots = self.slots();
        let is_coming = |slot: &DiskView| matches!(slot.state, DiskState::Claimed | DiskState::Recovering);
        slots.iter().all(|slot| slot.serving().is_none()) && slots.iter().any(is_coming)
    }

    /// The threads of all disks that were started and have not failed.
    pub fn threads(&self) -> Vec<(DiskId, Arc<dyn DiskThread>)> {
        self.slots()
            .iter()
            .filter_map(|slot| Some((slot.id()?, Arc::clone(slot.thread.as_ref()?))))
            .collect()
    }

    /// The thread of a disk that serves.
    pub fn thread_of(&self, disk: DiskId) -> Option<Arc<dyn DiskThread>> {
        self.serving()
            .into_iter()
            .find(|(id, _)| *id == disk)
            .map(|(_, thread)| thread)
    }

    /// Whether a disk counts as hung.
    pub fn is_unresponsive(&self, disk: DiskId) -> bool {
        let slots = self.slots();
        slots
            .iter()
            .any(|slot| slot.id() == Some(disk) && slot.unresponsive_for().is_some())
    }

    /// Whether any disk could still serve.
    pub fn any_usable(&self) -> bool {
        self.slots()
            .iter()
            .any(|slot| !matches!(slot.state, DiskState::Failed(_)))
    }

    /// Marks all regions of a disk failed. Their threads are asked to end.
    pub fn fail(&self, disk: DiskId, reason: &str) {
        let fail = |slot: &mut DiskView| {
            slot.state = DiskState::Failed(reason.to_owned());
            slot.thread.take()
        };
        let threads: Vec<Arc<dyn DiskThread>> = self
            .slots()
            .iter_mut()
            .filter(|slot| slot.is_of(disk))
            .filter_map(fail)
            .collect();
        threads.iter().for_each(|thread| thread.stop());
    }

    /// The regions of a disk, in order.
    pub fn regions_of(&self, disk: DiskId) -> Vec<DiskView> {
        self.slots().iter().filter(|slot| slot.is_of(disk)).cloned().collect()
    }

    /// Marks the disks that could not be claimed as failed, so that the others do not wait for them.
    pub fn fail_unclaimed(&self, reason: &str) {
        for slot in self.slots().iter_mut() {
            if slot.state == DiskState::Unclaimed {
                slot.state = DiskState::Failed(reason.to_owned());
            }
        }
    }

    /// Marks a disk as online after its recovery.
    pub fn recovered(&self, disk: DiskId, groups: &[GroupId]) {
        if let Some(slot) = self.slots().iter_mut().find(|slot| slot.id() == Some(disk))
            && slot.state == DiskState::Recovering
        {
            slot.state = DiskState::Ok;
            slot.recovered = groups.to_vec();
        }
    }

    /// Claims every unclaimed disk, and stops at the first error. Disks that were claimed stay so, and a retry
    /// continues with the rest.
    pub fn claim(&self, cluster: ClusterId, node: NodeId) -> Result<(), DiskError> {
        let unclaimed: Vec<DiskView> = self
            .views()
            .into_iter()
            .filter(|slot| slot.state == DiskState::Unclaimed && slot.is_first())
            .collect();
        for view in unclaimed {
            let label = self
                .backend
                .claim(&view.config.path, cluster, node)
                .map_err(|error| DiskError(format!("cannot claim {}: {error}", view.config.path.display())))?;
            tracing::info!(disk = %label.disk, path = %view.config.path.display(), %cluster, "claimed the disk");
            for (slot, region) in self
                .slots()
                .iter_mut()
                .filter(|slot| slot.is_of(label.disk))
                .zip(label.of_regions())
            {
                slot.label = Some(region);
                slot.state = DiskState::Claimed;
            }
        }
        Ok(())
    }

    /// The size of the block map cache of each region that can hold volumes.
    pub(crate) fn map_shares(&self, allowance: Allowance) -> BTreeMap<DiskId, u64> {
        let (disks, regions): (Vec<DiskId>, Vec<Region>) = self
            .slots()
            .iter()
            .filter(|slot| !slot.is_gateway() && !matches!(slot.state, DiskState::Failed(_)))
            .filter_map(|slot| {
                let label: &DiskLabel = slot.label.as_ref()?;
                let region = Region {
                    size_bytes: label.size_bytes,
                    buffer_bytes: slot.config.memory.0,
                    fixed_bytes: slot.config.map_memory.map(|size| size.0),
                };
                Some((label.disk, region))
            })
            .unzip();
        disks.into_iter().zip(ram::divide(allowance, &regions)).collect()
    }

    /// Starts the thread of every disk that is claimed and has none.
    pub(crate) fn start(&self, allowance: Option<Allowance>, observer_of: impl Fn(DiskId) -> DiskObserver) {
        let shares: BTreeMap<DiskId, u64> = allowance.map(|known| self.map_shares(known)).unwrap_or_default();
        for view in self.views() {
            let (DiskState::Claimed, Some(label)) = (&view.state, &view.label) else {
                continue;
            };
            // The state is set first: the thread may report its recovery before this call returns.
            self.set(label.disk, DiskState::Recovering);
            let share: u64 = shares.get(&label.disk).copied().unwrap_or(ram::BASE_BYTES);
            let map_bytes_max: u64 = view.config.map_memory.map_or(share, |size| size.0);
            let start = |()| {
                self.backend
                    .start(&view.config, label, map_bytes_max, observer_of(label.disk))
            };
            match self.grow(&view.config, label).and_then(start) {
                Ok(thread) => self.update_region(label.disk, |slot| slot.thread = Some(thread)),
                Err(error) => {
                    tracing::error!(disk = %label.disk, path = %view.config.path.display(), %error, "cannot start the disk");
                    self.set(label.disk, DiskState::Failed(error.to_string()));
                }
            }
            // One region may have failed while the next was started.
            if let Some(DiskState::Failed(reason)) = self
                .regions_of(label.disk)
                .into_iter()
                .map(|view| view.state)
                .find(|state| matches!(state, DiskState::Failed(_)))
            {
                self.fail(label.disk, &reason);
            }
        }
    }

    /// Expands a disk to its device's size. If that fails, the disk keeps its size. Only a hung disk is an error.
    fn grow(&self, config: &DiskConfig, label: &DiskLabel) -> Result<(), DiskError> {
        if label.regions > 1 {
            return Ok(());
        }
        let (backend, path, before): (Arc<dyn DiskBackend>, PathBuf, DiskLabel) =
            (self.backend(), config.path.clone(), label.clone());
        match unless_hung(move || backend.grow(&path, &before))? {
            Ok(grown) if grown == *label => {}
            Ok(grown) => {
                tracing::info!(disk = %label.disk, from = label.size_bytes, to = grown.size_bytes, "the disk has grown");
                self.update(label.disk, |slot| slot.label = Some(grown.clone()));
            }
            Err(error) => tracing::warn!(disk = %label.disk, %error, "the disk cannot grow with its device"),
        }
        Ok(())
    }

    fn set(&self, disk: DiskId, state: DiskState) {
        self.update_region(disk, |slot| (slot.state, slot.thread) = (state, None));
    }

    fn update_region(&self, disk: DiskId, change: impl FnOnce(&mut DiskView)) {
        if let Some(slot) = self.slots().iter_mut().find(|slot| slot.id() == Some(disk)) {
            change(slot);
        }
    }
}

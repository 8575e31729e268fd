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

/// How long a disk may take to show its superblock at a start. One that is spun down takes some seconds.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(20);

/// What a disk is up to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiskState {
    /// Formatted, and in no cluster yet.
    Unclaimed,
    /// Claimed, its thread is not started.
    Claimed,
    /// Its thread reads the log.
    Recovering,
    /// It serves.
    Ok,
    /// It does not, for this reason.
    Failed(String),
}

impl DiskState {
    /// As the control API says it.
    pub fn describe(&self) -> String {
        match self {
            Self::Unclaimed => "unclaimed".to_owned(),
            Self::Claimed | Self::Recovering => "recovering".to_owned(),
            Self::Ok => "ok".to_owned(),
            Self::Failed(reason) => format!("failed: {reason}"),
        }
    }
}

/// A disk as it is now.
#[derive(Clone)]
pub struct DiskView {
    /// As configured.
    pub config: DiskConfig,
    /// What its superblock says, if that could be read.
    pub label: Option<DiskLabel>,
    /// What it is up to.
    pub state: DiskState,
    /// Its thread, while it runs.
    pub thread: Option<Arc<dyn DiskThread>>,
    /// Groups that recovery found.
    pub recovered: Vec<GroupId>,
    /// Without a label: the disk that was added at this path.
    pub expected: Option<DiskId>,
    /// With `expected`: the mount on which its file was last seen to be absent, if it ever was.
    pub(crate) absent_on: Option<Mount>,
    /// With `expected`: the devices that were there when it was last looked for.
    pub(crate) searched: Vec<super::memory::Sighting>,
    /// The size of its device, if that has grown since it was formatted.
    pub grown_to_bytes: Option<u64>,
    /// Of a file: the size of its filesystem, as it was last found.
    pub filesystem_bytes: Option<u64>,
    /// As it was last found while the disk served.
    pub health: Option<DiskHealth>,
}

impl DiskView {
    /// Whether nothing is placed on it: it only serves volumes of other disks.
    pub fn is_gateway(&self) -> bool {
        self.config.pool.is_empty()
    }

    /// Its id, if its superblock could be read.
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

    /// One for each region, of one that was just looked at.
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

    /// Whether it is a region of the same disk as this one.
    pub fn is_of(&self, disk: DiskId) -> bool {
        self.id().is_some_and(|own| own.whole() == disk.whole())
    }

    /// Whether it stands for its whole disk.
    pub fn is_first(&self) -> bool {
        self.id().is_none_or(|own| own.region_number() == 0)
    }

    /// For how long it has not answered, if it counts as hung.
    pub fn unresponsive_for(&self) -> Option<Duration> {
        let thread = self.thread.as_ref().filter(|thread| thread.is_unresponsive());
        thread.map(|thread| thread.wait())
    }

    /// Its id and thread, if it serves.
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

    /// What opens disks.
    pub fn backend(&self) -> Arc<dyn DiskBackend> {
        Arc::clone(&self.backend)
    }

    /// Takes one more disk in, which then waits to be claimed or started. One that is here already, and did not fail, stays as it is.
    pub fn add(&self, config: &DiskConfig) -> Result<DiskView, DiskError> {
        let label: Option<DiskLabel> = self.backend.peek(&config.path)?;
        // A new disk takes a missing one's place. A claimed one has only got its name from the kernel.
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

    /// Notes a disk that should be here and is not.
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

    /// Forgets a disk, whether it is there or was missed. Its threads are asked to end, which closes it.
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

    /// Whether none serves yet, and one is about to.
    pub fn is_starting(&self) -> bool {
        let slots = self.slots();
        let is_coming = |slot: &DiskView| matches!(slot.state, DiskState::Claimed | DiskState::Recovering);
        slots.iter().all(|slot| slot.serving().is_none()) && slots.iter().any(is_coming)
    }

    /// Every thread that was started and not given up.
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

    /// Gives up the disks that could not be claimed: the others need not wait for them.
    pub fn fail_unclaimed(&self, reason: &str) {
        for slot in self.slots().iter_mut() {
            if slot.state == DiskState::Unclaimed {
                slot.state = DiskState::Failed(reason.to_owned());
            }
        }
    }

    /// A disk's recovery is over.
    pub fn recovered(&self, disk: DiskId, groups: &[GroupId]) {
        if let Some(slot) = self.slots().iter_mut().find(|slot| slot.id() == Some(disk))
            && slot.state == DiskState::Recovering
        {
            slot.state = DiskState::Ok;
            slot.recovered = groups.to_vec();
        }
    }

    /// Claims every unclaimed disk. The first that cannot be claimed is the error; those before it stay claimed, and asking
    /// again goes on from there.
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
                let region: Region = Region {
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

    /// A disk that cannot grow serves with the size that it has. The error is that of one that hangs.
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

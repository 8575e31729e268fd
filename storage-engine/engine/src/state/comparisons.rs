//! The comparisons of replicas that this engine has begun. Each may take longer than a call, so its callers ask again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use cairn_api::ids::{DiskId, GroupId};
use cairn_core::event::CommandReply;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::disks::AskError;
use crate::mutex::locked;

/// The result of a comparison, once it has one.
pub(crate) type Outcome = watch::Receiver<Option<Result<CommandReply, AskError>>>;

/// See the module.
#[derive(Default)]
pub(crate) struct Comparisons(Mutex<Running>);

#[derive(Default)]
pub(crate) struct Running {
    /// Of volumes that are led here, by the ids of their requests.
    pub(crate) volumes: BTreeMap<(GroupId, u64), Outcome>,
    /// The task that goes through the volumes of a disk or region, for its scrub.
    pub(crate) disks: BTreeMap<DiskId, JoinHandle<()>>,
    /// The volumes of which that task has not compared all replicas.
    pub(crate) uncompared: BTreeMap<DiskId, Vec<GroupId>>,
    /// The disks whose present scrub was requested. It has compared their volumes from its beginning.
    pub(crate) requested: BTreeSet<DiskId>,
}

impl Comparisons {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Running> {
        locked(&self.0)
    }
}

//! The comparisons of replicas' content that this engine has started. Each may outlast a call, so callers poll for the
//! result.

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

#[derive(Default)]
pub(crate) struct Comparisons(Mutex<Running>);

#[derive(Default)]
pub(crate) struct Running {
    /// The comparisons of volumes led on this engine, by volume and request id.
    pub(crate) volumes: BTreeMap<(GroupId, u64), Outcome>,
    /// The task that goes through the volumes of a disk or region, for its scrub.
    pub(crate) disks: BTreeMap<DiskId, JoinHandle<()>>,
    /// For each disk: the volumes whose replicas its task could not all compare.
    pub(crate) uncompared: BTreeMap<DiskId, Vec<GroupId>>,
    /// The disks whose current scrub was requested by a user, and has compared their volumes from its start.
    pub(crate) requested: BTreeSet<DiskId>,
}

impl Comparisons {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Running> {
        locked(&self.0)
    }
}

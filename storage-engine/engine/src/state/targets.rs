//! The iSCSI exports that this engine serves, or is about to.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use cairn_api::ids::GroupId;
use cairn_iscsi::Unit;
use tokio::sync::OnceCell;

use crate::disks::DiskThread;
use crate::mutex::locked;

/// One period in which this engine serves a volume over iSCSI. It ends with its last session, or when another engine
/// takes over, and is never resumed.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) unit: Weak<Unit>,
    /// A random number that distinguishes this period from the engine's others.
    pub(crate) generation: u64,
    /// The disk's thread on which all sessions of the period run.
    pub(crate) thread: Arc<dyn DiskThread>,
    /// The term that the catalogue has granted for this period.
    pub(crate) term: Arc<OnceCell<u64>>,
}

impl Service {
    fn live(&self) -> Option<(Arc<Unit>, Self)> {
        Some((self.unit.upgrade().filter(|unit| !unit.is_retired())?, self.clone()))
    }
}

#[derive(Default)]
pub(crate) struct Targets(Mutex<BTreeMap<GroupId, Service>>);

impl Targets {
    pub(crate) fn get(&self, group: GroupId) -> Option<(Arc<Unit>, Service)> {
        locked(&self.0).get(&group)?.live()
    }

    /// The volume's current period, or a new one with this unit and thread.
    pub(crate) fn get_or_begin(
        &self,
        group: GroupId,
        unit: Arc<Unit>,
        thread: Arc<dyn DiskThread>,
    ) -> (Arc<Unit>, Service) {
        let mut services = locked(&self.0);
        services.get(&group).and_then(Service::live).unwrap_or_else(|| {
            let service = Service {
                unit: Arc::downgrade(&unit),
                generation: uuid::Uuid::new_v4().as_u64_pair().1 % cairn_api::client::GENERATION_MAX + 1,
                thread,
                term: Arc::default(),
            };
            services.insert(group, service.clone());
            (unit, service)
        })
    }

    /// The current periods. Those that have ended are forgotten.
    pub(crate) fn all(&self) -> Vec<(GroupId, Arc<Unit>, Service)> {
        let mut all: Vec<(GroupId, Arc<Unit>, Service)> = Vec::new();
        locked(&self.0).retain(|group, service| {
            service
                .live()
                .map(|(unit, service)| all.push((*group, unit, service)))
                .is_some()
        });
        all
    }
}

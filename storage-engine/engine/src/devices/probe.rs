//! Probes all devices in parallel, with a timeout for those that hang.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::sysfs::{self, Places};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::Device;
use super::claim_guard::Sights;
use super::eligibility::{DeviceCheck, Own, judge, system_partition};
use super::links::{Links, lasting};
use crate::disks::DiskBackend;
use crate::mutex::locked;

/// How long a device may take to show its first blocks. One that is broken may take minutes.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The name of the look at loop devices among those of devices.
const LOOPS: &str = "all loops";

/// Knows where to look, and which devices have not answered yet.
#[derive(Debug, Default)]
pub struct Prober {
    places: Places,
    /// Each costs a thread until it answers, so that none is asked a second time meanwhile.
    silent: Arc<Mutex<BTreeSet<String>>>,
    /// What was seen of devices so far. One look at a time: what a look that has just begun asks is not silent.
    sights: tokio::sync::Mutex<Sights>,
}

impl Prober {
    /// Looks in `places`.
    pub fn new(places: Places) -> Self {
        Self {
            places,
            ..Self::default()
        }
    }

    /// All devices of this machine, as an engine sees them that has `own`.
    pub(crate) async fn look(&self, backend: Arc<dyn DiskBackend>, own: &Own) -> std::io::Result<Vec<Device>> {
        let mut sights = self.sights.lock().await;
        let deadline = Instant::now() + TIMEOUT;
        let mut known = sysfs::list(&self.places)?;
        sights.retain(&known.iter().map(|known| known.name.clone()).collect::<Vec<_>>());
        let loops = {
            let (places, backend) = (self.places.clone(), Arc::clone(&backend));
            let look = move || sysfs::below_loops(&places, |node| backend.below_loop(node));
            answer(self.start(LOOPS, look), deadline).await
        };
        for device in &mut known {
            device.loop_on_it = match &loops {
                Some(loops) => loops.get(&device.number).cloned(),
                None => Some("a loop device, perhaps: they do not answer".to_owned()),
            };
        }
        let links = Links::read(&self.places.dev);
        let looks: Vec<_> = known
            .into_iter()
            .map(|known| {
                let node = self.places.node(&known.name);
                let look = {
                    let (places, backend, own) = (self.places.clone(), Arc::clone(&backend), own.clone());
                    let (known, node) = (known.clone(), node.clone());
                    move || judge(&places, backend.as_ref(), &own, &known, &node)
                };
                let looked = self.start(&known.name, look);
                (known, node, looked)
            })
            .collect();
        let mut devices = Vec::with_capacity(looks.len());
        for (known, node, looked) in looks {
            let is_elsewhere = known.backing.is_some() && !node.exists();
            // A loop device of another container has no node here, and is no concern of anybody here.
            if is_elsewhere {
                continue;
            }
            let check = answer(looked, deadline)
                .await
                .unwrap_or_else(|| DeviceCheck::refuse(format!("does not answer within {} s", TIMEOUT.as_secs())));
            let is_blank = check.problem.is_none() && check.label.is_none();
            let doubt = sights.doubt(&self.places, &known, &node, is_blank, Instant::now());
            let links = links.of(&node);
            devices.push(Device {
                system_partition: system_partition(&self.places, &known),
                path: lasting(&links).unwrap_or(&node).clone(),
                name: known.name,
                model: known.model,
                serial: known.serial,
                size_bytes: known.size_bytes,
                rotational: known.rotational,
                links,
                label: check.label,
                problem: check.problem,
                doubt: doubt.filter(|_| is_blank),
            });
        }
        Ok(devices)
    }

    /// Looks at something on a thread of its own, unless it has kept one busy since an earlier look.
    fn start<T: Send + 'static>(&self, name: &str, look: impl FnOnce() -> T + Send + 'static) -> Option<JoinHandle<T>> {
        if !locked(&self.silent).insert(name.to_owned()) {
            return None;
        }
        let (name, silent) = (name.to_owned(), Arc::clone(&self.silent));
        Some(tokio::task::spawn_blocking(move || {
            let found = look();
            locked(&silent).remove(&name);
            found
        }))
    }
}

/// What was found, if that was in time.
async fn answer<T>(look: Option<JoinHandle<T>>, deadline: Instant) -> Option<T> {
    tokio::time::timeout_at(deadline, look?).await.ok()?.ok()
}

//! Probes all devices in parallel, with a timeout for those that hang.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::sysfs::{self, Places};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::Device;
use super::claim_guard::Histories;
use super::eligibility::{DeviceCheck, Own, judge, system_partition};
use super::links::{Links, lasting};
use crate::disks::DiskBackend;
use crate::mutex::locked;

/// The timeout for reading a device's first blocks. A broken device may take minutes.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The key of the probe of all loop devices, among the device names in `Prober::pending`.
const LOOPS: &str = "all loops";

/// Probes the machine's block devices, and remembers which of them hang.
#[derive(Debug, Default)]
pub struct Prober {
    places: Places,
    /// Devices whose probe has not returned. Each blocks a thread, so none is probed again meanwhile.
    pending: Arc<Mutex<BTreeSet<String>>>,
    /// The devices' history. The lock serialises scans, so that one does not take the other's running probes for hung.
    histories: tokio::sync::Mutex<Histories>,
}

impl Prober {
    /// Creates a prober that finds sysfs, `/dev` and `/proc` at `places`.
    pub fn new(places: Places) -> Self {
        Self {
            places,
            ..Self::default()
        }
    }

    /// Lists and checks all devices of this machine. `own` identifies this engine's disks.
    pub(crate) async fn look(&self, backend: Arc<dyn DiskBackend>, own: &Own) -> std::io::Result<Vec<Device>> {
        let mut histories = self.histories.lock().await;
        let deadline = Instant::now() + TIMEOUT;
        let mut known = sysfs::list(&self.places)?;
        histories.retain(&known.iter().map(|known| known.name.clone()).collect::<Vec<_>>());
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
            // A loop device of another container has no node here, and is left out.
            if is_elsewhere {
                continue;
            }
            let check = answer(looked, deadline)
                .await
                .unwrap_or_else(|| DeviceCheck::refuse(format!("does not answer within {} s", TIMEOUT.as_secs())));
            let is_blank = check.problem.is_none() && check.label.is_none();
            let doubt = histories.doubt(&self.places, &known, &node, is_blank, Instant::now());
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

    /// Runs a probe on a thread of its own, unless the previous probe of that name is still running.
    fn start<T: Send + 'static>(&self, name: &str, look: impl FnOnce() -> T + Send + 'static) -> Option<JoinHandle<T>> {
        if !locked(&self.pending).insert(name.to_owned()) {
            return None;
        }
        let (name, pending) = (name.to_owned(), Arc::clone(&self.pending));
        Some(tokio::task::spawn_blocking(move || {
            let found = look();
            locked(&pending).remove(&name);
            found
        }))
    }
}

/// The probe's result, if it arrives before the deadline.
async fn answer<T>(look: Option<JoinHandle<T>>, deadline: Instant) -> Option<T> {
    tokio::time::timeout_at(deadline, look?).await.ok()?.ok()
}

//! A background loop that fills every volume being restored from a known target, whichever program began the restore. If several programs
//! run it, one of them gets each volume and the others stand by.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cairn_api::control as api;
use cairn_backup_core::Result;
use cairn_client::Engines;
use tokio::runtime::Handle;

use super::{is_whole, origin_of};
use crate::cluster::Cluster;
use crate::target::{Target, Targets};

/// The interval between polls for volumes that are being restored.
const PAUSE: Duration = Duration::from_secs(2);

/// The backup targets that a program may use. They can change while it runs.
pub trait TargetSource: Send + 'static {
    /// Whether there are no targets.
    fn is_empty(&self) -> bool;
    /// The target of this name.
    fn find(&self, name: &str) -> Result<Target>;
}

impl TargetSource for Targets {
    fn is_empty(&self) -> bool {
        self.names().is_empty()
    }

    fn find(&self, name: &str) -> Result<Target> {
        self.load(name)
    }
}

/// Starts the loop in a thread. A message on the returned sender triggers an immediate poll, and dropping the sender
/// stops the loop from taking more volumes. `warn` is called for each failed restore, and once for each volume whose
/// target is unknown.
pub fn attend(engines: Engines, targets: impl TargetSource, runtime: Handle, warn: fn(&str)) -> SyncSender<()> {
    let (sender, calls) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let mut jobs: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
        let mut skipped: BTreeSet<u64> = BTreeSet::new();
        while calls.recv_timeout(PAUSE) != Err(RecvTimeoutError::Disconnected) {
            jobs.retain(|_, job| !job.is_finished());
            if !targets.is_empty()
                && let Err(error) = poll(&engines, &targets, &runtime, warn, &mut jobs, &mut skipped)
            {
                tracing::debug!(%error, "cannot check for pending restores");
            }
        }
    });
    sender
}

fn poll(
    engines: &Engines,
    targets: &impl TargetSource,
    runtime: &Handle,
    warn: fn(&str),
    jobs: &mut BTreeMap<u64, JoinHandle<()>>,
    skipped: &mut BTreeSet<u64>,
) -> Result<()> {
    let cluster = Cluster::connect(engines, runtime)?;
    let request = api::ListVolumesRequest {
        restoring: true,
        ..Default::default()
    };
    let listed = cluster.call_once("cannot list volumes", async |client| {
        client.list_volumes(request.clone()).await
    })?;
    for volume in listed
        .volumes
        .into_iter()
        .filter(|volume| origin_of(volume).is_some() && !is_whole(volume))
    {
        let path: &str = volume.origin.as_ref().map_or("", |origin| &origin.name);
        match targets.find(path.split('/').next().unwrap_or_default()) {
            Ok(target) => {
                let cluster: Cluster = cluster.clone();
                jobs.entry(volume.volume_id)
                    .or_insert_with(|| thread::spawn(move || fill(&cluster, &target, &volume, warn)));
            }
            Err(error) if skipped.insert(volume.volume_id) => {
                warn(&format!("volume '{}' is left to another worker: {error}", volume.name));
            }
            Err(_) => {}
        }
    }
    Ok(())
}

fn fill(cluster: &Cluster, target: &Target, volume: &api::Volume, warn: fn(&str)) {
    let repository = target.open(&cluster.runtime, cluster.engines.timeout());
    match repository.and_then(|repository| cluster.fill_or_serve(&repository, volume, &|_, _, _| {})) {
        Ok(()) => tracing::info!(volume = volume.name, "restored"),
        Err(error) => warn(&format!("a restore was interrupted: volume '{}': {error}", volume.name)),
    }
}

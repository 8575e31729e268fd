//! A background loop that fills every volume being restored from a known target, whichever program began the restore. If several programs
//! run it, one of them gets each volume and the others stand by.

use std::collections::BTreeMap;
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

/// Between two looks.
const PAUSE: Duration = Duration::from_secs(2);

/// Begins in a thread, which looks at once when it is sent something, and takes no more volumes when the sender is dropped.
/// `warn` is told of each restore that fails.
pub fn attend(engines: Engines, targets: Targets, runtime: Handle, warn: fn(&str)) -> SyncSender<()> {
    let (sender, calls) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let mut jobs: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
        while calls.recv_timeout(PAUSE) != Err(RecvTimeoutError::Disconnected) {
            jobs.retain(|_, job| !job.is_finished());
            if !targets.names().is_empty()
                && let Err(error) = look(&engines, &targets, &runtime, warn, &mut jobs)
            {
                tracing::debug!(%error, "cannot check for pending restores");
            }
        }
    });
    sender
}

fn look(
    engines: &Engines,
    targets: &Targets,
    runtime: &Handle,
    warn: fn(&str),
    jobs: &mut BTreeMap<u64, JoinHandle<()>>,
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
        let target: Option<Target> = volume
            .origin
            .as_ref()
            .and_then(|origin| targets.load(origin.name.split_once('/')?.0).ok());
        if let Some(target) = target {
            let cluster: Cluster = cluster.clone();
            jobs.entry(volume.volume_id)
                .or_insert_with(|| thread::spawn(move || fill(&cluster, &target, &volume, warn)));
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

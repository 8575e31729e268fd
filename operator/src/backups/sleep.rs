//! Archives (puts to sleep) the idle volumes that the engines report as due. A failure is an event on the PVC.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use cairn_api::control::{SleepOrder, Volume};
use cairn_api::notes;
use cairn_backup::{Cluster, Target};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::Api;
use tokio::runtime::Handle;

use super::pod::{Pod, TIMEOUT, blocking};
use super::targets::Targets;
use super::worker::{Job, Worker};
use crate::conditions::Finding;

/// The namespace of each volume that is due to sleep, by volume id, cached so that it is looked up only once.
pub(super) type Sleepers = BTreeMap<u64, String>;

/// The namespace of a volume's PVC, or an empty string if it has none.
async fn namespace_of(cluster: Cluster, volume: String) -> Result<String> {
    let volume: Volume = blocking(move |_| cluster.volume(&volume)).await?;
    Ok(notes::claim(&volume.labels).unwrap_or_default().0.to_owned())
}

pub(super) async fn reconcile(
    pod: &Pod,
    targets: &Targets,
    sleepers: &mut Sleepers,
    worker: &mut Worker,
) -> Result<()> {
    let cluster: Cluster = pod.cluster().await?;
    let asking: Cluster = cluster.clone();
    let due: Vec<SleepOrder> = blocking(move |_| asking.plan_sleep(None)).await?.due;
    let mut known: Sleepers = std::mem::take(sleepers);
    for order in due {
        let namespace: String = match known.remove(&order.volume_id) {
            Some(namespace) => namespace,
            None => namespace_of(cluster.clone(), order.volume.clone()).await?,
        };
        sleepers.insert(order.volume_id, namespace.clone());
        let (pod, cluster, target): (Pod, Cluster, Option<Target>) = (
            pod.clone(),
            cluster.clone(),
            targets.get(&order.target).map(|open| open.target.clone()),
        );
        worker.offer(Job {
            namespace,
            owner: format!("sleep of {}", order.volume),
            occasion: order.backup.clone(),
            target: order.target.clone(),
            work: Box::new(move |runtime| {
                let slept: Result<()> = sleep(&cluster, target, &order, runtime);
                if let Err(error) = &slept
                    && let Some((namespace, name)) = notes::claim(&cluster.volume(&order.volume)?.labels)
                {
                    let claim: PersistentVolumeClaim =
                        runtime.block_on(Api::namespaced(pod.client.clone(), namespace).get(name))?;
                    runtime.block_on(pod.judge(
                        &claim,
                        &[],
                        &[Finding::bad("Sleep", "SleepFailed", format!("{error:#}"))],
                    ));
                }
                slept
            }),
        });
    }
    Ok(())
}

fn sleep(cluster: &Cluster, target: Option<Target>, order: &SleepOrder, runtime: &Handle) -> Result<()> {
    let target: Target = target.with_context(|| format!("the BackupTarget {} is missing or unusable", order.target))?;
    cluster.put_to_sleep(&target.open_for_sleep(runtime, TIMEOUT)?, order, &|_, _, _| {})?;
    tracing::info!(volume = order.volume, backup = order.backup, "asleep");
    Ok(())
}

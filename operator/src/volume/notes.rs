//! Records on each volume what an undeletion or a rollback will need.
//!
//! A PVC or pod that is gone before it was recorded cannot be recovered. So this does not wait for the `Volume`
//! resources, and namespaces take turns: one that creates many PVCs delays no other.

use std::collections::BTreeMap;

use cairn_api::control::Volume;
use futures::StreamExt as _;

use super::claims::Claims;
use super::{VOLUMES_PER_TURN, bin, rollout};
use crate::context::{Context, Error};
use crate::health::{self, HealthReport};

const VOLUMES_AT_ONCE: usize = 8;

fn tenant_of(volume: &Volume) -> String {
    volume
        .terms
        .as_ref()
        .map(|terms| terms.tenant.clone())
        .unwrap_or_default()
}

/// Interleaves the volumes by tenant: each tenant's first volume, then each one's second, and so on.
fn in_turns(volumes: Vec<Volume>) -> impl Iterator<Item = Volume> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut turns: Vec<Vec<Volume>> = Vec::new();
    for volume in volumes {
        let turn: &mut usize = counts.entry(tenant_of(&volume)).or_default();
        if *turn == turns.len() {
            turns.push(Vec::new());
        }
        turns[*turn].push(volume);
        *turn += 1;
    }
    turns.into_iter().flatten()
}

pub(super) async fn reconcile(context: &Context, claims: impl FnOnce() -> Claims) -> Result<(), Error> {
    let Ok(health_report) = health::current(context).await else {
        return Ok(());
    };
    let volumes: Vec<Volume> = health_report.watched_volumes(context).await?;
    // PVCs are read after the volumes, because a PVC exists before its volume does.
    let (claims, health_report): (&Claims, &HealthReport) = (&claims(), &health_report);
    futures::stream::iter(in_turns(volumes).enumerate())
        .for_each_concurrent(VOLUMES_AT_ONCE, |(number, volume)| async move {
            if let Err(error) = Box::pin(note(context, health_report, claims, &volume)).await {
                tracing::warn!(volume = volume.name, %error, "cannot note a volume's PVC or revision; retrying");
            }
            if number % VOLUMES_PER_TURN == 0 {
                tokio::task::yield_now().await;
            }
        })
        .await;
    Ok(())
}

async fn note(context: &Context, health_report: &HealthReport, claims: &Claims, volume: &Volume) -> Result<(), Error> {
    let revision: Result<(), Error> = match claims.bound(volume) {
        Some((_, claim)) => rollout::note(context, health_report, volume, claim).await,
        None => Ok(()),
    };
    bin::reconcile(context, health_report, claims, volume).await;
    claims.mark(context, health_report, volume).await.and(revision)
}

#[cfg(test)]
mod tests {
    use cairn_api::control::VolumeTerms;

    use super::*;

    #[test]
    fn a_tenant_with_many_volumes_delays_no_other() {
        let volumes: [Volume; 5] = ["ci", "ci", "ci", "shop", "shop"].map(|tenant| Volume {
            terms: Some(VolumeTerms {
                tenant: tenant.to_owned(),
                ..VolumeTerms::default()
            }),
            ..Volume::default()
        });
        let order: Vec<String> = in_turns(volumes.into()).map(|own| tenant_of(&own)).collect();
        assert_eq!(order, ["ci", "shop", "ci", "shop", "ci"]);
    }
}

//! The overcommit limit: the sizes of a pool's replicas may add up to at most a configured percentage of its capacity.
//!
//! It applies to users' requests. Rebuilds and the planner's moves are exempt, since data would be at risk otherwise. A
//! deleted volume does not count, so its undeletion is admitted like a creation. A volume counts in a pool from the
//! moment it is sent there. Unreachable disks count neither with their capacity nor with their replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::ids::DiskId;
use cairn_api::units::ByteSize;
use cairn_catalogue::{Catalogue, VolumeKey};
use tokio::sync::MutexGuard;
use tonic::Status;

use super::admission::rejected;
use crate::peers::observe;
use crate::state::Engine;

#[derive(Debug, thiserror::Error)]
#[error(
    "another {bytes} of replicas would exceed the overcommit limit of pool '{pool}', which is {percent} % of {capacity}: it has \
     {provisioned}. Add disks, delete volumes, or raise the limit"
)]
struct LimitExceeded {
    pool: String,
    percent: u32,
    bytes: ByteSize,
    provisioned: ByteSize,
    capacity: ByteSize,
}

/// On the meta leader: admits the pool and bytes that `wanted` computes from the current catalogue. The caller holds
/// the returned lock until its change is committed, so that two requests never count on the same bytes.
pub(super) async fn admit<'a>(
    engine: &'a Arc<Engine>,
    wanted: impl FnOnce(&Catalogue) -> Option<(String, u64)>,
) -> Result<Option<MutexGuard<'a, ()>>, Status> {
    let Some(percent) = engine.config.overcommit_percent else {
        return Ok(None);
    };
    let view: Arc<Catalogue> = engine.meta.view();
    let capacities: BTreeMap<DiskId, u64> =
        observe::disks(engine, &view, &observe::reported(engine, &view).await).capacities;
    let held: MutexGuard<'a, ()> = engine.planning.lock_provisioning().await;
    let view: Arc<Catalogue> = engine.meta.view();
    if let Some((pool, bytes)) = wanted(&view).filter(|(_, bytes)| *bytes > 0) {
        check(&view, &capacities, percent, &pool, bytes).map_err(rejected)?;
    }
    Ok(Some(held))
}

fn check(
    catalogue: &Catalogue,
    capacities: &BTreeMap<DiskId, u64>,
    percent: u32,
    pool: &str,
    bytes: u64,
) -> Result<(), LimitExceeded> {
    let (mut capacity, mut provisioned): (u64, u64) = (0, 0);
    for (disk, own) in capacities {
        if catalogue.disk(*disk).is_some_and(|known| known.pool == pool) && !catalogue.is_lost_or_replaced(*disk) {
            let promised: i128 = catalogue
                .volumes
                .totals()
                .get(disk)
                .map_or(0, |load| load.promised_bytes);
            capacity += own;
            provisioned = provisioned.saturating_add(promised.try_into().unwrap_or(u64::MAX));
        }
    }
    for volume in catalogue
        .volumes
        .with(VolumeKey::Unsettled)
        .filter(|volume| volume.policy.pool.as_deref() == Some(pool) && !volume.hidden)
    {
        let is_there = |disk: DiskId| catalogue.disk(disk).is_some_and(|known| known.pool == pool);
        let arrived: usize = volume
            .members_and_coming()
            .filter(|member| is_there(member.disk))
            .count();
        let to_come: u64 = volume.replicas_wanted().saturating_sub(arrived) as u64;
        provisioned = provisioned.saturating_add(volume.size_bytes.saturating_mul(to_come));
    }
    let limit: u128 = u128::from(capacity) * u128::from(percent) / 100;
    if u128::from(provisioned) + u128::from(bytes) <= limit {
        return Ok(());
    }
    Err(LimitExceeded {
        pool: pool.to_owned(),
        percent,
        bytes: ByteSize(bytes),
        provisioned: ByteSize(provisioned),
        capacity: ByteSize(capacity),
    })
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::GroupId;
    use cairn_catalogue::samples::{add_volume, disk, node, sample};

    use super::*;

    #[test]
    fn every_replica_counts_against_the_disks_that_answer() {
        let mut catalogue: Catalogue = sample(3);
        add_volume(&mut catalogue, "v", 1 << 30, &[1, 2, 3]);
        let fits = |disks: &[u8], bytes: u64| {
            let capacities: BTreeMap<DiskId, u64> = disks.iter().map(|number| (disk(*number), 1 << 30)).collect();
            check(&catalogue, &capacities, 200, "default", bytes).is_ok()
        };
        assert!(fits(&[1, 2, 3], 3 << 30) && !fits(&[1, 2, 3], (3 << 30) + 1));
        assert!(fits(&[1, 2], 2 << 30) && !fits(&[1, 2], 3 << 30));
    }

    #[test]
    fn a_volume_that_was_sent_to_a_pool_counts_before_it_has_arrived() {
        let mut catalogue: Catalogue = sample(4);
        catalogue
            .nodes
            .update(node(4), |own| "other".clone_into(&mut own.disks[0].pool))
            .unwrap();
        let group: GroupId = add_volume(&mut catalogue, "v", 1 << 30, &[1]);
        let fits =
            |catalogue: &Catalogue| check(catalogue, &[(disk(4), 1 << 30)].into(), 100, "other", 1 << 30).is_ok();
        assert!(fits(&catalogue));
        catalogue
            .volumes
            .update(group, |own| own.policy.pool = Some("other".to_owned()))
            .unwrap();
        assert!(!fits(&catalogue));
    }
}

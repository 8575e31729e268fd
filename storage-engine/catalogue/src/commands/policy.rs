//! Changing a volume's placement policy and labels.

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, invalid};
use crate::commands::settings::{edit, living};
use crate::limits::check_replicas;
use crate::names::{POOL_RULE, is_pool_name};
use crate::policy::{PolicyChange, VolumePolicy};
use crate::records::VolumeRecord;

/// The most user labels on one volume, since every engine keeps all labels in memory. Before version 11 of the rules,
/// Cairn's own labels counted too.
pub const LABELS_MAX: usize = 16;
const KEY_BYTES_MAX: usize = 63;
const VALUE_BYTES_MAX: usize = 255;

/// Decides on [`crate::MaintenanceCommand::SetPolicy`].
pub(crate) fn set(catalogue: &Catalogue, group: GroupId, change: &PolicyChange) -> Decision {
    edit(catalogue, group, |VolumeRecord { policy, .. }| {
        if let Some(pool) = &change.pool {
            if !is_pool_name(pool) {
                return Err(invalid("pool", pool, POOL_RULE));
            }
            policy.pool = Some(pool.clone());
            // A cold volume that a user moves to another pool does not return to its warm pool.
            policy.settled_pool = policy.tier.warm_pool.take().or(policy.settled_pool.take());
        }
        if let Some(home) = change.home {
            policy.home = (!home.is_nil()).then_some(home);
        }
        policy.is_strict = change.is_strict.unwrap_or(policy.is_strict);
        let before: usize = policy.labels.len();
        set_labels(policy, &change.labels)?;
        check_count(before, policy.labels.len(), LABELS_MAX)
    })
}

pub(super) fn set_labels(policy: &mut VolumePolicy, labels: &BTreeMap<String, String>) -> Result<(), Refusal> {
    for (key, value) in labels {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) || value.len() > VALUE_BYTES_MAX {
            let rule = format!("a key has 1 to {KEY_BYTES_MAX} bytes, a value at most {VALUE_BYTES_MAX}");
            return Err(invalid("label", format!("{key:.KEY_BYTES_MAX$}"), rule));
        }
        policy.labels.insert(key.clone(), value.clone());
    }
    policy.labels.retain(|_, value| !value.is_empty());
    Ok(())
}

/// Refuses a number of labels that exceeds the limit and has grown. Before version 11 of the rules any excess was
/// refused; those entries replay unchanged, because no volume then had an excess.
pub(super) fn check_count(before: usize, after: usize, most: usize) -> Result<(), Refusal> {
    if after > most.max(before) {
        let rule = format!("a volume has at most {most}: remove some by giving them an empty value");
        return Err(invalid("the number of labels", after, rule));
    }
    Ok(())
}

/// Decides on [`crate::MaintenanceCommand::EndPoolMove`].
pub(crate) fn end_pool_move(catalogue: &Catalogue, group: GroupId, pool: &str) -> Decision {
    let mut volume: VolumeRecord = living(catalogue, group)?.clone();
    let ended: Option<String> = volume.policy.pool.take_if(|own| own == pool);
    // A record without a stored pool does not get one here: old log entries must replay with the same result.
    if ended.is_some() && volume.policy.settled_pool.is_some() {
        volume.policy.settled_pool.clone_from(&ended);
        volume.policy.tier.warm_pool.take_if(|warm| warm == pool);
    }
    Ok((Outcome::Done, Vec::from_iter(ended.map(|_| Change::Volume(volume)))))
}

/// Decides on [`crate::PlacementCommand::Record`].
pub(crate) fn record(
    catalogue: &Catalogue,
    group: GroupId,
    pool: &str,
    replicas: Option<u32>,
    restore_bytes: u64,
) -> Decision {
    edit(catalogue, group, |volume| {
        if !is_pool_name(pool) {
            return Err(invalid("pool", pool, POOL_RULE));
        }
        let count: usize = replicas.map_or_else(|| volume.replicas_planned() | 1, |count| count as usize);
        check_replicas(count)?;
        let policy = &mut volume.policy;
        policy.settled_pool.get_or_insert_with(|| pool.to_owned());
        policy.replicas = policy.replicas.or(u32::try_from(count).ok());
        policy.restore_bytes = policy.restore_bytes.max(restore_bytes);
        Ok(())
    })
}

//! Converts between a [`VolumeSpec`] and the parts of the catalogue's volume record that store it.

use cairn_api::ids::GroupId;
use cairn_api::limits::{BURST_MS_DEFAULT, VolumeLimits};
use cairn_api::spec::VolumeSpec;
use cairn_catalogue::shape::WITNESS_COUNT;
use cairn_catalogue::{Catalogue, Terms, Update, VolumePolicy, VolumeRecord};

/// All settings of a volume. A cold volume's pool is the one that it returns to.
pub(super) fn of_record(catalogue: &Catalogue, volume: &VolumeRecord) -> VolumeSpec {
    let policy: &VolumePolicy = &volume.policy;
    let terms: Terms = policy.terms.clone();
    let pool: &str = policy
        .tier
        .warm_pool
        .as_deref()
        .unwrap_or_else(|| catalogue.pool_of(volume));
    // Without a witness, an even count is on its way to the next odd one.
    let replicas: usize = match volume.replicas_wanted() {
        WITNESS_COUNT => WITNESS_COUNT,
        count => count | 1,
    };
    VolumeSpec {
        size_bytes: Some(volume.size_bytes),
        pool: Some(pool.to_owned()),
        replicas: u32::try_from(replicas).ok(),
        spread: Some(policy.is_strict),
        zones: Some(terms.zones),
        locality: Some(terms.follows),
        encrypted: Some(volume.encryption.is_some()),
        key_name: Some(
            volume
                .encryption
                .as_ref()
                .map(|key| key.key_name.clone())
                .unwrap_or_default(),
        ),
        iops: Some(volume.limits.iops),
        bandwidth: Some(volume.limits.bytes_per_s),
        burst_ms: Some(volume.limits.burst_ms),
        bin_s: Some(policy.protection.bin_s),
        points: Some(policy.protection.points == Some(true)),
        tenant: Some(terms.tenant),
        cold_pool: Some(terms.cold_pool),
        cold_after_s: Some(terms.cold_after_s),
        sleep_target: Some(terms.sleep_target),
        sleep_after_s: Some(terms.sleep_after_s),
        ..VolumeSpec::from_labels(&policy.labels)
    }
}

/// The tenant, zones, locality and idle policies that `spec` names, with those of `base` for the rest.
pub(super) fn terms(spec: &VolumeSpec, base: &Terms) -> Terms {
    let update = Update::new(GroupId::default(), base, spec);
    update.terms.map_or_else(|| base.clone(), |(_, changed)| changed)
}

/// The QoS limits of a new volume, before its tenant's defaults are added.
pub(super) fn limits(spec: &VolumeSpec) -> VolumeLimits {
    VolumeLimits {
        iops: spec.iops.flatten(),
        bytes_per_s: spec.bandwidth.flatten(),
        burst_ms: spec.burst_ms.unwrap_or(BURST_MS_DEFAULT),
    }
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{add_volume, sample};

    use super::*;
    use crate::peers::convert;

    #[test]
    fn a_record_has_the_settings_that_clients_read_from_its_message() {
        let mut catalogue = sample(3);
        let group = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        let plain = catalogue.volumes[&group].clone();
        let words = "spread=strict zones=a,b locality=follow iops=500 bandwidth=2Mi burst=2s sector-size=512 bin=7d \
            points=on tenant=shop cold-pool=hdd cold-after=14d sleep-target=vault sleep-after=90m label:team=red";
        let chosen = VolumeSpec::parse(words.split_whitespace().filter_map(|word| word.split_once('='))).unwrap();
        let mut changed = plain.clone();
        changed.limits = limits(&chosen);
        changed.policy.terms = terms(&chosen, &Terms::default());
        changed.policy.tier.warm_pool = Some("fast".to_owned());
        let update = Update::new(group, &Terms::default(), &chosen);
        update.apply_to(&mut changed.policy).unwrap();
        assert!(chosen.changes_from(&of_record(&catalogue, &changed)).is_empty());
        for volume in [plain, changed] {
            let message = convert::volume(&catalogue, &volume);
            assert_eq!(of_record(&catalogue, &volume), VolumeSpec::from(&message));
        }
    }
}

//! A specification in the messages of the control API.

use super::VolumeSpec;
use crate::control::{CreateVolumeRequest, UpdateVolumeRequest, Volume, VolumeLimits, VolumeSettings, VolumeTerms};
use crate::limits::BURST_MS_DEFAULT;

impl From<&Volume> for VolumeSpec {
    /// All settings of a volume. A cold volume's pool is the one that it returns to.
    fn from(volume: &Volume) -> Self {
        let limits: VolumeLimits = volume.limits.unwrap_or_default();
        let pool: &String = Some(&volume.warm_pool)
            .filter(|pool| !pool.is_empty())
            .unwrap_or(&volume.pool);
        let others: Self = Self::from_labels(&volume.labels).or(&volume.terms.clone().unwrap_or_default().into());
        Self {
            size_bytes: Some(volume.size_bytes),
            pool: Some(pool.clone()),
            // Without a witness, an even count is on its way to the next odd one.
            replicas: Some(volume.replica_count()),
            spread: Some(volume.strict_spread),
            encrypted: Some(volume.encryption.is_some()),
            key_name: Some(volume.encryption.clone().unwrap_or_default().key_name),
            iops: Some((limits.iops > 0).then_some(limits.iops)),
            bandwidth: Some((limits.bytes_per_s > 0).then_some(limits.bytes_per_s)),
            burst_ms: Some(limits.burst_ms.unwrap_or(BURST_MS_DEFAULT)),
            bin_s: Some(volume.bin_s),
            points: Some(volume.recovery_points),
            ..others
        }
    }
}

impl From<VolumeTerms> for VolumeSpec {
    fn from(mut terms: VolumeTerms) -> Self {
        terms.zones.sort();
        terms.zones.dedup();
        Self {
            tenant: Some(terms.tenant),
            zones: Some(terms.zones),
            locality: Some(terms.follows),
            cold_pool: Some(terms.cold_pool),
            cold_after_s: Some(terms.cold_after_s),
            sleep_target: Some(terms.sleep_target),
            sleep_after_s: Some(terms.sleep_after_s),
            ..Self::default()
        }
    }
}

impl VolumeSpec {
    /// The settings in the plain fields of a creation request. A field that is zero, empty or absent names no setting.
    pub fn from_fields(request: &CreateVolumeRequest) -> Self {
        let limits: VolumeLimits = request.limits.unwrap_or_default();
        let text = |text: &String| (!text.is_empty()).then(|| text.clone());
        Self {
            size_bytes: Some(request.size_bytes).filter(|bytes| *bytes > 0),
            pool: text(&request.pool),
            replicas: Some(request.replicas).filter(|count| *count > 0),
            spread: request.strict_spread.then_some(true),
            encrypted: request.encrypted.then_some(true),
            key_name: text(&request.key_name),
            iops: (limits.iops > 0).then_some(Some(limits.iops)),
            bandwidth: (limits.bytes_per_s > 0).then_some(Some(limits.bytes_per_s)),
            burst_ms: limits.burst_ms,
            ..request.terms.clone().map(Self::from).unwrap_or_default()
        }
    }

    /// A volume's settings, with no limit where it follows these defaults of its tenant. Those belong to the quota, and change with it.
    pub fn without_default_limits(volume: &Volume, iops: u64, bytes_per_s: u64) -> Self {
        let all: Self = Self::from(volume);
        let own = |limit: Option<u64>, is_explicit: Option<bool>, default: u64| {
            limit.filter(|limit| is_explicit.unwrap_or(*limit != default))
        };
        Self {
            iops: Some(own(all.iops.flatten(), volume.iops_explicit, iops)),
            bandwidth: Some(own(all.bandwidth.flatten(), volume.bandwidth_explicit, bytes_per_s)),
            ..all
        }
    }

    /// Its tenant, zones, locality and policies for cold data, with defaults for those that it does not name.
    pub fn terms(&self) -> VolumeTerms {
        VolumeTerms {
            tenant: self.tenant.clone().unwrap_or_default(),
            zones: self.zones.clone().unwrap_or_default(),
            follows: self.locality.unwrap_or_default(),
            cold_pool: self.cold_pool.clone().unwrap_or_default(),
            cold_after_s: self.cold_after_s.unwrap_or_default(),
            sleep_target: self.sleep_target.clone().unwrap_or_default(),
            sleep_after_s: self.sleep_after_s.unwrap_or_default(),
        }
    }

    /// Its QoS limits, if it names any.
    pub fn limits(&self) -> Option<VolumeLimits> {
        (self.iops.is_some() || self.bandwidth.is_some() || self.burst_ms.is_some()).then(|| VolumeLimits {
            iops: self.iops.flatten().unwrap_or_default(),
            bytes_per_s: self.bandwidth.flatten().unwrap_or_default(),
            burst_ms: self.burst_ms,
        })
    }

    /// The request for a volume with these settings. Of `inherited` it gets those that the cluster allows.
    pub fn creation(&self, name: &str, inherited: &Self) -> CreateVolumeRequest {
        CreateVolumeRequest {
            name: name.to_owned(),
            settings: Some(VolumeSettings {
                named: self.texts().collect(),
                inherited: inherited.texts().collect(),
            }),
            ..CreateVolumeRequest::default()
        }
    }

    /// The request to give a volume these settings.
    pub fn update(&self, name: &str) -> UpdateVolumeRequest {
        UpdateVolumeRequest {
            name: name.to_owned(),
            settings: self.texts().collect(),
            ..UpdateVolumeRequest::default()
        }
    }
}

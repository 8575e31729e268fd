//! Applies a `Volume`'s spec: asks the engines to change the limits, replica count or pool where they differ, and reports refusals.

use cairn_api::control::{MoveVolumeRequest, SetReplicasRequest, UpdateVolumeRequest, Volume};
use cairn_api::spec::VolumeSpec as Settings;

use crate::conditions::Finding;
use crate::context::Context;
use crate::crds::VolumeSpec;
use crate::health::HealthReport;
use crate::pool::bytes;

/// A call that moves a volume towards its spec. Each is idempotent while its change is in progress.
#[derive(Clone, PartialEq, Debug)]
enum Change {
    Limits(UpdateVolumeRequest),
    Replicas(SetReplicasRequest),
    Pool(MoveVolumeRequest),
}

/// Requests each change that the spec needs. One refusal does not block the others. `refusal` is the iSCSI export's
/// error.
pub(super) async fn apply(
    context: &Context,
    health_report: &HealthReport,
    volume: &Volume,
    spec: &VolumeSpec,
    refusal: Option<String>,
) -> Finding {
    let mut refusals: Vec<String> = Vec::from_iter(refusal);
    for change in changes(volume, spec) {
        let done = health_report
            .engines(context)
            .call_once("not changed", async |client| match change.clone() {
                Change::Limits(request) => client.update_volume(request).await,
                Change::Replicas(request) => client.set_replicas(request).await,
                Change::Pool(request) => client.move_volume(request).await,
            })
            .await;
        refusals.extend(done.err().map(|failure| failure.what));
    }
    if refusals.is_empty() {
        return Finding::good("WishesTaken", "AllTaken", "");
    }
    Finding::bad("WishesTaken", "WishRefused", refusals.join("; "))
}

fn changes(volume: &Volume, spec: &VolumeSpec) -> Vec<Change> {
    let name = || volume.name.clone();
    let mut changes: Vec<Change> = Vec::new();
    let limits = volume.limits.unwrap_or_default();
    // A limit that is inherited from the tenant's default counts as unset, even if the spec has the same number.
    let own = |limit: u64, is_explicit: Option<bool>| if is_explicit == Some(false) { 0 } else { limit };
    let iops: Option<u64> = spec.iops.filter(|iops| *iops != own(limits.iops, volume.iops_explicit));
    // The CRD's validation rule has already rejected an unparsable bandwidth.
    let bandwidth: Option<u64> = spec.bandwidth.as_deref().and_then(bytes).map(i64::unsigned_abs);
    let bytes_per_s: Option<u64> =
        bandwidth.filter(|bytes| *bytes != own(limits.bytes_per_s, volume.bandwidth_explicit));
    if iops.is_some() || bytes_per_s.is_some() {
        let unless_zero = |limit: u64| (limit > 0).then_some(limit);
        let settings = Settings {
            iops: iops.map(unless_zero),
            bandwidth: bytes_per_s.map(unless_zero),
            ..Settings::default()
        };
        changes.push(Change::Limits(settings.update(&volume.name)));
    }
    if let Some(replicas) = spec.replicas.filter(|replicas| *replicas != volume.replicas_wanted) {
        changes.push(Change::Replicas(SetReplicasRequest {
            name: name(),
            replicas,
            ..Default::default()
        }));
    }
    if let Some(pool) = spec
        .pool
        .clone()
        .filter(|pool| *pool != volume.pool && *pool != volume.warm_pool)
    {
        changes.push(Change::Pool(MoveVolumeRequest {
            name: name(),
            pool,
            ..MoveVolumeRequest::default()
        }));
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(iops_explicit: Option<bool>) -> Volume {
        Volume {
            limits: Some(cairn_api::control::VolumeLimits {
                iops: 1000,
                ..Default::default()
            }),
            iops_explicit,
            ..Volume::default()
        }
    }

    #[test]
    fn a_limit_that_equals_the_tenants_default_is_asked_for_once() {
        let count = |iops_explicit: Option<bool>, spec: &str| {
            changes(&limited(iops_explicit), &serde_json::from_str(spec).unwrap()).len()
        };
        let states: [Option<bool>; 3] = [Some(false), Some(true), None];
        assert_eq!(states.map(|state| count(state, r#"{"iops": 1000}"#)), [1, 0, 0]);
        assert_eq!(states.map(|state| count(state, r#"{"iops": 0}"#)), [0, 1, 1]);
    }

    #[test]
    fn a_limit_of_zero_lifts_the_limit() {
        let all = changes(&limited(None), &serde_json::from_str(r#"{"iops": 0}"#).unwrap());
        let [Change::Limits(limits)] = &all[..] else {
            panic!("{all:?}")
        };
        assert_eq!(limits.settings["iops"], "none");
    }

    #[test]
    fn only_what_differs_is_asked_for() {
        let volume = Volume {
            pool: "fast".to_owned(),
            replicas_wanted: 1,
            ..Volume::default()
        };
        let of = |spec: &str| changes(&volume, &serde_json::from_str(spec).unwrap());
        assert_eq!(of("{}"), []);
        assert_eq!(
            of(r#"{"replicas": 1, "pool": "fast", "iops": 0, "bandwidth": "0"}"#),
            []
        );
        let all = of(r#"{"replicas": 3, "pool": "cold", "bandwidth": "2Mi"}"#);
        let [Change::Limits(limits), Change::Replicas(count), Change::Pool(to)] = &all[..] else {
            panic!("{all:?}")
        };
        let asked: Settings = Settings::parse(&limits.settings).unwrap();
        assert_eq!((asked.iops, asked.bandwidth), (None, Some(Some(2 << 20))));
        assert_eq!((count.replicas, to.pool.as_str()), (3, "cold"));
    }
}

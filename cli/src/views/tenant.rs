//! Tenants' quotas and usage, and a volume's tenant and placement policies.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::control as api;
use cairn_api::quota::{BANDWIDTH, IOPS, VOLUMES, amount};
use serde::{Deserialize, Serialize};

use super::table::{Column, layout};
use super::{View, non_empty, or_nothing, span};

/// A tenant's usage and quota. The maps are keyed by resource.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct TenantView {
    pub(crate) name: String,
    pub(crate) used: BTreeMap<String, u64>,
    pub(crate) limits: BTreeMap<String, u64>,
    /// The I/O limits of volumes that have none of their own.
    pub(crate) defaults: BTreeMap<String, u64>,
    /// The only pools that the tenant may use; absent if it may use all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) allowed_pools: Option<Vec<String>>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct TenantListView {
    /// Sorted by name.
    pub(crate) tenants: Vec<TenantView>,
}

impl TenantListView {
    pub(crate) fn new(tenants: Vec<api::Tenant>) -> Self {
        let view = |api::Tenant { name, quota, used }| {
            let quota: api::Quota = quota.unwrap_or_default();
            let defaults = [
                (IOPS.to_owned(), quota.default_iops),
                (BANDWIDTH.to_owned(), quota.default_bytes_per_s),
            ]
            .into_iter()
            .filter(|(_, value)| *value > 0);
            TenantView {
                name,
                used: used.into_iter().collect(),
                limits: quota.limits.into_iter().collect(),
                defaults: defaults.collect(),
                allowed_pools: quota.allowed_pools.map(|own| own.names),
            }
        };
        Self {
            tenants: tenants.into_iter().map(view).collect(),
        }
    }
}

impl View for TenantListView {
    fn table(&self) -> String {
        let mut rows: Vec<Vec<String>> = Vec::new();
        for own in &self.tenants {
            let named = own
                .used
                .iter()
                .filter(|(_, used)| **used > 0)
                .chain(&own.limits)
                .chain(&own.defaults);
            for resource in BTreeSet::from_iter(named.map(|(resource, _)| resource.as_str()).chain([VOLUMES])) {
                let cell = |value: Option<&u64>| or_nothing(value.map(|value| amount(resource, *value)));
                rows.push(vec![
                    own.name.clone(),
                    resource.to_owned(),
                    cell(own.used.get(resource).or(Some(&0))),
                    cell(own.limits.get(resource)),
                    cell(own.defaults.get(resource)),
                ]);
            }
            if let Some(pools) = &own.allowed_pools {
                rows.push(
                    [&own.name, "pools", "-", &format!("[{}]", pools.join(",")), "-"]
                        .map(str::to_owned)
                        .into(),
                );
            }
        }
        layout(
            &[
                Column::Words("TENANT"),
                Column::Words("RESOURCE"),
                Column::Number("USED"),
                Column::Number("LIMIT"),
                Column::Number("DEFAULT"),
            ],
            rows,
        )
    }
}

/// A volume's tenant, its placement and tiering policies, and its current tier.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub(crate) struct TermsView {
    pub(crate) tenant: Option<String>,
    /// The zones that replicas are confined to; empty for any zone.
    pub(crate) zones: Vec<String>,
    /// Whether a replica moves to the node that uses the volume.
    pub(crate) follows: bool,
    /// The pool that the volume moves to once it is idle for `cold_after_s`.
    pub(crate) cold_pool: Option<String>,
    pub(crate) cold_after_s: u64,
    /// While the volume is in its cold pool: the pool that it returns to.
    pub(crate) warm_pool: Option<String>,
    /// The backup target in which the volume is archived once it is unused for `sleep_after_s`.
    pub(crate) sleep_target: Option<String>,
    pub(crate) sleep_after_s: u64,
    /// Whether the volume is archived in a backup target.
    pub(crate) asleep: bool,
}

impl TermsView {
    pub(super) fn new(volume: &api::Volume) -> Self {
        let own: api::VolumeTerms = volume.terms.clone().unwrap_or_default();
        Self {
            tenant: non_empty(&own.tenant),
            zones: own.zones,
            follows: own.follows,
            cold_pool: non_empty(&own.cold_pool),
            cold_after_s: own.cold_after_s,
            warm_pool: non_empty(&volume.warm_pool),
            sleep_target: non_empty(&own.sleep_target),
            sleep_after_s: own.sleep_after_s,
            asleep: volume.asleep,
        }
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (&'static str, String)> {
        [
            ("Tenant", self.tenant.clone()),
            ("Zones", non_empty(&self.zones.join(", "))),
            ("Locality", self.follows.then(|| "follow".to_owned())),
            (
                "Cold pool",
                self.cold_pool
                    .as_ref()
                    .map(|pool| format!("{pool}, after {}", span(self.cold_after_s))),
            ),
            (
                "Returns to",
                self.warm_pool
                    .as_ref()
                    .map(|pool| format!("pool {pool}, when it is used")),
            ),
            (
                "Sleep target",
                self.sleep_target
                    .as_ref()
                    .map(|target| format!("{target}, after {}", span(self.sleep_after_s))),
            ),
        ]
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
    }
}

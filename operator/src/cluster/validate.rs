//! Turns the spec into settings and fills in defaults. The CRD's validation rules have already rejected invalid specs.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};

use super::requests::{self, Defaults};
use crate::args::OperatorArgs;
use crate::crds::{Encryption, EngineSpec, StorageCluster};

/// The desired configuration of the engines, with defaults filled in.
#[derive(Debug, Clone, Default)]
pub(super) struct Settings {
    pub(super) members: usize,
    pub(super) image: String,
    /// The image of the containers that manage an engine's certificate, even if `image` is pinned to another release.
    pub(super) operator_image: String,
    pub(super) image_pull_secrets: Vec<String>,
    pub(super) node_selector: BTreeMap<String, String>,
    /// The taints that engines tolerate. If this is empty, they tolerate all.
    pub(super) tolerations: Vec<Toleration>,
    pub(super) resources: ResourceRequirements,
    pub(super) log_level: String,
    pub(super) namespace: String,
    pub(super) encryption: Option<Encryption>,
    pub(super) tracing_endpoint: Option<String>,
    pub(super) iscsi_port: Option<i32>,
    pub(super) iscsi_network: Vec<String>,
    pub(super) replication_network: Vec<String>,
    pub(super) pause_after: Option<u16>,
    pub(super) usage_interval_s: Option<u16>,
    pub(super) engine: EngineSpec,
}

pub(super) fn validate(object: &StorageCluster, args: &OperatorArgs, defaults: &Defaults) -> Settings {
    let spec = object.spec.clone();
    Settings {
        members: usize::try_from(spec.members).unwrap_or(1),
        image: spec.image.unwrap_or_else(|| args.image.clone()),
        operator_image: args.image.clone(),
        image_pull_secrets: spec.image_pull_secrets,
        node_selector: spec.node_selector,
        tolerations: spec.tolerations,
        resources: requests::with_defaults(spec.resources.unwrap_or_default(), defaults),
        log_level: spec.log_level,
        namespace: args.namespace.clone(),
        encryption: spec.encryption,
        tracing_endpoint: spec.tracing_endpoint,
        iscsi_port: spec.iscsi_port,
        iscsi_network: spec.iscsi_network,
        replication_network: spec.replication_network,
        pause_after: spec.pause_upgrade_after,
        usage_interval_s: spec.usage_interval_seconds,
        engine: spec.engine.unwrap_or_default(),
    }
}

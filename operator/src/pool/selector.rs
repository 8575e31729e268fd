//! Matches devices against a pool's selector. The CRD's validation rules have already rejected malformed selectors.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_api::units::ByteSize;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use crate::crds::{DeviceSelector, DeviceStatus};

pub(super) struct Selector {
    spec: DeviceSelector,
    min_bytes: i64,
    max_bytes: i64,
    /// The nodes that match the selector's `nodeLabels`.
    labelled: BTreeSet<String>,
}

impl Selector {
    pub(super) fn new(spec: &DeviceSelector, nodes: &[Arc<Node>]) -> Self {
        let has_labels = |node: &&Arc<Node>| {
            spec.node_labels
                .iter()
                .all(|(key, value)| node.labels().get(key) == Some(value))
        };
        Self {
            labelled: nodes.iter().filter(has_labels).map(|node| node.name_any()).collect(),
            min_bytes: spec.min_size.as_deref().and_then(bytes).unwrap_or(0),
            max_bytes: spec.max_size.as_deref().and_then(bytes).unwrap_or(i64::MAX),
            spec: spec.clone(),
        }
    }

    pub(super) fn selects_node(&self, node: &str) -> bool {
        (self.spec.nodes.is_empty() || self.spec.nodes.iter().any(|name| name == node))
            && (self.spec.node_labels.is_empty() || self.labelled.contains(node))
    }

    /// Whether the selector lists the device by one of its names.
    pub(super) fn names(&self, device: &DeviceStatus) -> bool {
        self.spec.devices.iter().any(|name| leads_to(name, device))
    }

    /// The device names that the selector lists.
    pub(super) fn listed(&self) -> &[String] {
        &self.spec.devices
    }

    /// Why the selector rejects the device; `None` if it matches.
    pub(super) fn objection(&self, node: &str, device: &DeviceStatus) -> Option<&'static str> {
        let spec = &self.spec;
        if !self.selects_node(node) {
            return Some("its node is not selected");
        }
        if !spec.devices.is_empty() && !self.names(device) {
            return Some("it is not named");
        }
        if !spec.models.is_empty() && !spec.models.iter().any(|pattern| matches(pattern, &device.model)) {
            return Some("its model is not selected");
        }
        if device.size_bytes < self.min_bytes {
            return Some("it is smaller than minSize");
        }
        if device.size_bytes > self.max_bytes {
            return Some("it is larger than maxSize");
        }
        if spec
            .rotational
            .is_some_and(|rotational| rotational != device.rotational)
        {
            return Some("rotational does not match");
        }
        None
    }
}

/// Whether `name` is the device's path, one of its links, or its kernel name under `/dev`.
pub(super) fn leads_to(name: &str, device: &DeviceStatus) -> bool {
    name == device.path
        || device.links.iter().any(|link| link == name)
        || name.strip_prefix("/dev/") == Some(&device.name)
}

/// Parses a Kubernetes size such as `100Gi` into bytes.
pub(crate) fn bytes(text: &str) -> Option<i64> {
    i64::try_from(text.parse::<ByteSize>().ok()?.0).ok()
}

/// Whether the whole text matches a pattern in which `*` stands for anything.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let (middle, end): (&str, &str) = rest.rsplit_once('*').unwrap_or(("", rest));
    text.strip_prefix(start)
        .and_then(|text| text.strip_suffix(end))
        .and_then(|text| {
            middle
                .split('*')
                .try_fold(text, |left, part| Some(left.split_once(part)?.1))
        })
        .is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::crds::{StoragePool, StorageQuota};
    use crate::decoding::extremes::survives;

    fn device() -> DeviceStatus {
        DeviceStatus {
            path: "/dev/disk/by-id/ata-X".to_owned(),
            name: "sdb".to_owned(),
            links: vec!["/dev/disk/by-path/p".to_owned()],
            model: "Samsung SSD 990".to_owned(),
            size_bytes: 1 << 30,
            usable: true,
            ..DeviceStatus::default()
        }
    }

    #[test]
    fn every_part_that_is_given_must_match() {
        let object = |change: fn(&mut DeviceSelector)| {
            let mut spec = DeviceSelector::default();
            change(&mut spec);
            let node = json!({"metadata": {"name": "n1", "labels": {"disks": "fast", "os": "linux"}}});
            Selector::new(&spec, &[Arc::new(serde_json::from_value(node).unwrap())]).objection("n1", &device())
        };
        assert_eq!(object(|_| ()), None);
        for good in [
            (|spec| spec.devices = vec!["/dev/sdb".to_owned()]) as fn(&mut DeviceSelector),
            |spec| spec.devices = vec!["/dev/disk/by-path/p".to_owned()],
            |spec| spec.models = vec!["Samsung*9*".to_owned()],
            |spec| spec.min_size = Some("1Gi".to_owned()),
            |spec| spec.rotational = Some(false),
            |spec| spec.node_labels = [("disks".to_owned(), "fast".to_owned())].into(),
        ] {
            assert_eq!(object(good), None);
        }
        for bad in [
            (|spec| spec.devices = vec!["/dev/sdc".to_owned()]) as fn(&mut DeviceSelector),
            |spec| spec.nodes = vec!["n2".to_owned()],
            |spec| spec.models = vec!["Samsung".to_owned()],
            |spec| spec.min_size = Some("2G".to_owned()),
            |spec| spec.max_size = Some("1G".to_owned()),
            |spec| spec.rotational = Some(true),
            |spec| spec.node_labels = [("disks".to_owned(), "slow".to_owned())].into(),
        ] {
            assert!(object(bad).is_some());
        }
    }

    #[test]
    fn no_selector_or_size_that_a_schema_accepts_panics_or_hangs() {
        survives(|pools: &[StoragePool]| {
            let device = DeviceStatus {
                model: "a".repeat(60),
                ..DeviceStatus::default()
            };
            for pool in pools {
                Selector::new(&pool.spec.selector, &[]).objection("a", &device);
            }
        });
        survives(|quotas: &[StorageQuota]| {
            for size in quotas.iter().filter_map(|quota| quota.spec.capacity.as_ref()) {
                assert!(bytes(&size.0).is_some(), "{size:?} would be no limit");
            }
        });
    }
}

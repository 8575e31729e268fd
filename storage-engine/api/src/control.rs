//! The control API: client, server and messages, generated from `proto/control.proto` by `cargo xtask proto`.
#![allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    reason = "generated from proto/control.proto"
)]
#![allow(clippy::all, clippy::pedantic, reason = "generated from proto/control.proto")]

include!("generated/cairn.control.v1.rs");

impl Volume {
    /// The replicas that store the volume's data: all but a witness.
    pub fn data_replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| !replica.witness)
    }

    /// Its witness, if it has one.
    pub fn witness(&self) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.witness)
    }

    /// The replica count that it has or is to get. Without a witness, an even number of replicas is on its way to the next odd one.
    pub fn replica_count(&self) -> u32 {
        match self.replicas_wanted {
            2 => 2,
            0 => u32::try_from(self.replicas.len() | 1).unwrap_or(5).min(5),
            wanted => wanted | 1,
        }
    }

    /// The nodes or clients that have it attached: its writer, or all that share it.
    pub fn attached(&self) -> &[String] {
        match self.shared_with.as_slice() {
            [] if self.attachment() != crate::holder::AttachedTo::Nobody && self.iscsi_target.is_empty() => {
                std::slice::from_ref(&self.attached_to)
            }
            sharers => sharers,
        }
    }

    /// Whether the node or client of this name has the volume attached.
    pub fn is_attached_to(&self, name: &str) -> bool {
        self.attached().iter().any(|own| own == name)
    }

    /// The latest fence of this node's mount of the volume as a shared filesystem.
    pub fn fence_of(&self, node: &str) -> Option<&MountFence> {
        self.mount_fences.iter().find(|fence| fence.node == node)
    }
}

impl UpdateVolumeRequest {
    /// The request that makes these changes to a volume's labels, and no others.
    pub fn labelling(volume: &str, changes: impl IntoIterator<Item = crate::notes::Change>) -> Self {
        Self {
            name: volume.to_owned(),
            labels: changes.into_iter().collect(),
            ..Self::default()
        }
    }
}

impl Disk {
    /// Its condition. `state` says the same in words, for people only.
    pub fn condition(&self) -> DiskCondition {
        self.reported_condition()
    }

    /// Whether it has failed for good. One that is unresponsive may recover.
    pub fn has_failed(&self) -> bool {
        self.condition() == DiskCondition::Failed
    }
}

impl DiskCondition {
    /// Whether the disk serves, however full it is.
    pub const fn serves(self) -> bool {
        matches!(self, Self::Ok | Self::FillingUp | Self::NearlyFull | Self::Full)
    }
}

impl ClusterStatus {
    /// The name of an engine that lacks a feature, if any does. One that does not answer counts with its last known version.
    pub fn engine_without(&self, feature: crate::features::Feature) -> Option<&str> {
        self.nodes.iter().filter(|node| !node.gone).find_map(|node| {
            let spec: &NodeSpec = node.spec.as_ref()?;
            let rules: u32 = node.info.as_ref().map_or(spec.rules, |info| info.rules);
            (!feature.is_in(rules)).then_some(spec.name.as_str())
        })
    }
}

impl From<crate::directory::Amount> for SpaceAmount {
    fn from(amount: crate::directory::Amount) -> Self {
        let amount: space_amount::Amount = match amount {
            crate::directory::Amount::Bytes(bytes) => space_amount::Amount::Bytes(bytes),
            crate::directory::Amount::Percent(percent) => space_amount::Amount::Percent(percent),
        };
        Self { amount: Some(amount) }
    }
}

impl SpaceAmount {
    /// The amount, or `None` if the message sets none.
    pub fn get(self) -> Option<crate::directory::Amount> {
        Some(match self.amount? {
            space_amount::Amount::Bytes(bytes) => crate::directory::Amount::Bytes(bytes),
            space_amount::Amount::Percent(percent) => crate::directory::Amount::Percent(percent),
        })
    }
}

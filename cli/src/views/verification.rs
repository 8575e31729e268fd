//! What a comparison of a volume's replicas has found.

use cairn_api::control;
use cairn_api::units::ByteSize;
use serde::Serialize;

use super::table::Table;
use super::{View, or_nothing};

/// The result of `cairn volume verify`.
#[derive(Serialize, Debug)]
pub(crate) struct VerificationView {
    pub(crate) volume: String,
    /// The Raft log index at which the last part of the volume was compared.
    pub(crate) index: u64,
    pub(crate) replicas: Vec<VerifiedReplicaView>,
}

#[derive(Serialize, Debug)]
pub(crate) struct VerifiedReplicaView {
    pub(crate) node: String,
    pub(crate) disk_id: String,
    /// Replicas with equal content have the same version, and clients use version 1. Absent if the replica was not
    /// compared.
    pub(crate) version: Option<u32>,
    /// Whether the replica serves no clients because it differs, or has differed.
    pub(crate) set_aside: bool,
    /// Whether the replica has applied other log entries, or has another attachment, size, snapshots or members.
    pub(crate) state_differs: bool,
    /// The size of the ranges in which the volume or a snapshot differs.
    pub(crate) different_bytes: u64,
    /// The first ranges that differ.
    pub(crate) ranges: Vec<RangeView>,
}

#[derive(Serialize, Debug)]
pub(crate) struct RangeView {
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

impl VerificationView {
    pub(crate) fn new(volume: &str, found: control::Verification) -> Self {
        let range = |control::ByteRange { offset, length }| RangeView { offset, length };
        let replica = |own: control::VerifiedReplica| VerifiedReplicaView {
            node: own.node,
            disk_id: own.disk_id,
            version: Some(own.version).filter(|version| *version > 0),
            set_aside: own.set_aside,
            state_differs: own.state_differs,
            different_bytes: own.different_bytes,
            ranges: own.ranges.into_iter().map(range).collect(),
        };
        let mut replicas: Vec<VerifiedReplicaView> = found.replicas.into_iter().map(replica).collect();
        replicas.sort_by(|one, other| one.node.cmp(&other.node));
        Self {
            volume: volume.to_owned(),
            index: found.index,
            replicas,
        }
    }

    /// Lists the nodes of the replicas that satisfy `holds`.
    pub(crate) fn nodes(&self, holds: impl Fn(&VerifiedReplicaView) -> bool) -> String {
        let replicas = self.replicas.iter().filter(|replica| holds(replica));
        Vec::from_iter(replicas.map(|replica| replica.node.as_str())).join(", ")
    }
}

impl VerifiedReplicaView {
    fn differences(&self) -> Option<String> {
        let mut found: Vec<String> = Vec::new();
        if let Some(first) = self.ranges.first() {
            let (bytes, offset): (ByteSize, ByteSize) = (ByteSize(self.different_bytes), ByteSize(first.offset));
            found.push(format!("blocks within {bytes}, from offset {offset}"));
        }
        found.extend(self.state_differs.then(|| "log or state".to_owned()));
        (!found.is_empty()).then(|| found.join("; "))
    }

    fn state(&self) -> &'static str {
        match self.version {
            _ if self.set_aside => "set aside",
            Some(_) => "in use",
            None => "not compared",
        }
    }
}

impl View for VerificationView {
    fn table(&self) -> String {
        let volume: &str = &self.volume;
        match self.replicas.len() {
            _ if self.replicas.iter().any(|own| own.set_aside || own.version.is_none()) => Table::of(&self.replicas)
                .words("NODE", |replica| &replica.node)
                .number("VERSION", |replica| or_nothing(replica.version))
                .words("STATE", VerifiedReplicaView::state)
                .words("DIFFERS IN", |replica| or_nothing(replica.differences()))
                .render(),
            1 => format!("Volume {volume} has one replica, so there is nothing to compare."),
            count => format!("The {count} replicas of volume {volume} are equal, snapshots included."),
        }
    }
}

//! Maps a volume's health to CSI's health statuses. An empty list means healthy. Each reason appears at most once, because the kubelet
//! cannot store a pod status with duplicates.

use cairn_api::control as api;
use cairn_api::status::VolumeHealth as Health;

use crate::protocol::csi::volume_health::VolumeHealthEntry;
use crate::protocol::csi::{VolumeHealth, VolumeHealthErrorType};

pub(crate) fn of(volume: &api::Volume) -> VolumeHealth {
    VolumeHealth {
        volume_id: volume.name.clone(),
        health_statuses: problem(volume).into_iter().chain(loss(volume)).collect(),
    }
}

/// A problem that only the node plugin with the volume's mount can detect.
pub(crate) fn unexpanded(why: &str) -> VolumeHealthEntry {
    VolumeHealthEntry {
        status: VolumeHealthErrorType::Degraded.into(),
        reason: "FilesystemNotExpanded".to_owned(),
        message: format!("its filesystem is smaller than the volume, and the expansion is being retried: {why:.500}"),
    }
}

/// A problem that only the node plugin with the volume's mount can detect.
pub(crate) fn turned_read_only() -> VolumeHealthEntry {
    VolumeHealthEntry {
        status: VolumeHealthErrorType::Degraded.into(),
        reason: "FilesystemReadOnly".to_owned(),
        message: "its filesystem has turned read-only after an error, which the node's kernel log shows".to_owned(),
    }
}

/// Reports blocks that are corrupt on every replica. Losses that affect only snapshots do not concern a pod.
fn loss(volume: &api::Volume) -> Option<VolumeHealthEntry> {
    let lost: &api::LostBlocks = volume.lost.as_ref()?;
    (lost.volume_bytes > 0 || lost.truncated).then(|| VolumeHealthEntry {
        status: VolumeHealthErrorType::DataLoss.into(),
        reason: "BlocksLost".to_owned(),
        message: format!(
            "it has blocks that are corrupt on every replica, and reads of them fail; `cairn volume show {}` lists them",
            volume.name
        ),
    })
}

fn problem(volume: &api::Volume) -> Option<VolumeHealthEntry> {
    let (status, reason, message) = match Health::parse(&volume.health) {
        Some(Health::Healthy | Health::Corrupt | Health::Creating | Health::Deleting) => return None,
        Some(Health::Unavailable) if volume.witness_full => (
            VolumeHealthErrorType::Inaccessible,
            "WitnessFull",
            "a replica is missing and its witness is full: writes wait",
        ),
        Some(Health::Unavailable) => (
            VolumeHealthErrorType::Inaccessible,
            "NoMajority",
            "it has no quorum: I/O waits until a majority of its replicas is reachable",
        ),
        Some(Health::Degraded) | None => (
            VolumeHealthErrorType::Degraded,
            "ReplicaMissing",
            "it is degraded: a replica is missing or behind",
        ),
    };
    Some(VolumeHealthEntry {
        status: status.into(),
        reason: reason.to_owned(),
        message: format!("{message}; `cairn volume show {}` shows which", volume.name),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_told_while_the_volume_itself_has_it() {
        let told = |volume_bytes: u64| {
            let volume = api::Volume {
                health: "corrupt".to_owned(),
                lost: Some(api::LostBlocks {
                    volume_bytes,
                    ..api::LostBlocks::default()
                }),
                ..api::Volume::default()
            };
            Vec::from_iter(of(&volume).health_statuses.iter().map(VolumeHealthEntry::status))
        };
        assert_eq!(told(4096), [VolumeHealthErrorType::DataLoss]);
        assert_eq!(told(0), []);
    }

    #[test]
    fn only_what_is_wrong_is_told() {
        let told = |health: &str| {
            let volume = api::Volume {
                name: "data".to_owned(),
                health: health.to_owned(),
                ..api::Volume::default()
            };
            of(&volume)
                .health_statuses
                .into_iter()
                .map(|entry| (entry.status(), entry.reason))
                .collect::<Vec<_>>()
        };
        assert!(told("healthy").is_empty());
        assert_eq!(
            told("degraded"),
            [(VolumeHealthErrorType::Degraded, "ReplicaMissing".to_owned())]
        );
        assert_eq!(
            told("unavailable"),
            [(VolumeHealthErrorType::Inaccessible, "NoMajority".to_owned())]
        );
    }
}

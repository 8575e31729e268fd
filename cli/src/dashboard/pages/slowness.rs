//! Diagnoses why a volume is slow: the possible causes, likeliest first, each with a command that helps or explains.

use cairn_api::control::Load;
use cairn_api::status::VolumeHealth;

use super::Scene;
use super::parts::{latency, mean};
use crate::views::{ReplicaView, VolumeView};

/// A disk whose durable writes take longer is reported as slow. An SSD takes a hundredth of this.
const DISK_SLOW_S: f64 = 0.02;
/// QoS limits are reported as a cause if throttling exceeds this fraction of the requests' latency.
const LIMITED_PART: f64 = 0.2;

/// A cause of slowness as a sentence, and the command that fixes or explains it.
pub(super) type Cause = (String, String);

fn standstill(volume: &VolumeView) -> Cause {
    let mut sentence: String = "It is unavailable: it has no leader with a quorum. Its clients' I/O waits.".to_owned();
    for replica in volume.replicas.iter().filter(|replica| !replica.answering) {
        sentence += &format!(" Node {} is missing.", replica.node);
    }
    (sentence, "cairn status".to_owned())
}

pub(super) fn causes(scene: &Scene<'_>, volume: &VolumeView, load: &Load) -> Vec<Cause> {
    let (mut causes, name): (Vec<Cause>, &str) = (Vec::new(), volume.word());
    let explain = || format!("cairn volume explain {name}");
    if volume.health == VolumeHealth::Unavailable {
        return vec![standstill(volume)];
    }
    let share: f64 = mean(load.throttled_seconds, load.read_seconds + load.write_seconds)
        .unwrap_or(0.0)
        .min(1.0);
    if let Some(limits) = volume.limits.words().filter(|_| share > LIMITED_PART) {
        let sentence: String = format!(
            "Requests wait for its limit of {limits}: that is {:.0} % of their time.",
            share * 100.0
        );
        causes.push((
            sentence,
            format!("cairn volume limit {name} --iops none --bandwidth none"),
        ));
    }
    for disk in scene.disks() {
        if let Some(shortage) = disk.status.shortage()
            && volume.data_replicas().any(|replica| replica.disk_id == disk.disk_id)
        {
            let sentence: String = format!(
                "Its disk on node {} is {shortage}: writes wait until garbage collection frees space.",
                disk.node
            );
            causes.push((sentence, "cairn runbook DiskNearlyFull".to_owned()));
        }
    }
    if let Some((seconds, replica)) =
        deciding_disk(scene, volume).filter(|(seconds, _)| *seconds > DISK_SLOW_S && load.writes > 0.0)
    {
        causes.push((
            format!(
                "Writes wait for the disk on node {}, which takes {} for each.",
                replica.node,
                latency(seconds)
            ),
            explain(),
        ));
    }
    if volume.health == VolumeHealth::Degraded {
        causes.push((
            "A replica is offline or behind, so each write waits for the slowest of the others.".to_owned(),
            explain(),
        ));
    }
    if let Some(origin) = volume.origin.as_ref().filter(|origin| !origin.whole) {
        let sentence: String = format!("It is {}, and reads the rest from {}.", origin.progress(), origin.name);
        causes.push((sentence, format!("cairn volume show {name}")));
    }
    let is_node = |name: &&String| scene.state.cluster.nodes.iter().any(|node| node.name == **name);
    if let Some((user, leader)) = volume.attached_to.as_ref().filter(is_node).zip(volume.leader.as_ref())
        && volume.data_replicas().all(|replica| replica.node != *user)
    {
        let sentence: String =
            format!("It is used on node {user}, which has no replica: each request crosses the network to {leader}.");
        causes.push((
            sentence,
            format!("cairn volume move {name} --from {leader} --to {user}"),
        ));
    }
    causes
}

/// The write latency and the replica of the disk that bounds the volume's writes. A write waits for the leader's disk,
/// and for the slowest disk of the fastest quorum.
fn deciding_disk<'a>(scene: &Scene<'_>, volume: &'a VolumeView) -> Option<(f64, &'a ReplicaView)> {
    let answering = volume.data_replicas().filter(|replica| replica.answering);
    let mut disks: Vec<(f64, &ReplicaView)> = answering
        .filter_map(|replica| Some((scene.disk_latency(&replica.disk_id)?, replica)))
        .collect();
    disks.sort_by(|one, other| one.0.total_cmp(&other.0));
    let counts = |(place, (_, replica)): &(usize, (f64, &ReplicaView))| {
        *place <= volume.replicas.len() / 2 || Some(&replica.node) == volume.leader.as_ref()
    };
    disks.into_iter().enumerate().rfind(counts).map(|(_, disk)| disk)
}

//! A snapshot has lost a block. A verification waits for its donor, and a revert's placeholder is listed, or outlasts a power cut.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use cairn_core::event::{Command, CommandReply, GroupSpec, GroupStatus, HistoryStep, RepairStep};
use cairn_format::lost::is_placeholder;

use crate::cluster::{Cluster, Setup, commands, disk_id, ops};
use crate::mutant::Mutant;

const VOLUME: GroupId = GroupId(2);
const DONOR: usize = 3;
const CONTENT: [u8; 4096] = [1; 4096];

/// Whether the first replica counts as verified within half a minute, or still does after it.
fn is_verified(cluster: &mut Cluster) -> bool {
    let verify: Command = Command::Repair(VOLUME, RepairStep::Verify);
    cluster.tell(0, verify.clone());
    cluster.run(Duration::from_secs(30));
    cluster.command(0, verify) == Ok(CommandReply::Verified(true))
}

pub(super) fn check(seed: u64, mutant: Mutant) {
    let mut setup: Setup = Setup::new(seed).with_nodes(4).with_small_disks(64);
    (setup.mutant, setup.limits.scrub.bytes_per_s) = (mutant, 0);
    let mut cluster: Cluster = Cluster::new(setup);
    let spec: GroupSpec = cluster.create_group(VOLUME, 16, 3);
    let (device, group, target) = (cluster.open(0, &spec), VOLUME, SnapshotId(1));
    cluster.call(0, device, ops::write(0, CONTENT.to_vec())).unwrap();
    cluster.demand(0, commands::create_snapshot(group, target));
    (2..12).for_each(|byte| drop(cluster.call(0, device, ops::write(0, vec![byte; 4096])).unwrap()));
    cluster.close(0, device);
    for node in cluster.quiesce(&spec) {
        let disk = &mut cluster.nodes[node].disk;
        disk.corrupt_payload(disk.find_old(0, |bytes| bytes[..] == CONTENT)[0], node == 1);
    }
    cluster.corrupted.insert(0);
    cluster.tell(0, Command::Repair(VOLUME, RepairStep::SetDonors(vec![disk_id(DONOR)])));
    assert!(is_verified(&mut cluster), "[liveness] a replica is not verified");
    let failed: [bool; 3] = [0, 1, 2].map(|node| cluster.status(node, VOLUME).has_read_errors);
    assert_eq!(failed, [false, true, false], "[history] the replicas with read errors");
    cluster.crash(DONOR);
    assert!(!is_verified(&mut cluster), "[durable] verified without the donor");
    cluster.tell(0, Command::Repair(VOLUME, RepairStep::SetDonors(Vec::new())));

    let snapshot: SnapshotId = SnapshotId(2);
    cluster.demand(0, Command::History(VOLUME, HistoryStep::Revert { snapshot, target }));
    let stands_in = |bytes: &Bytes| is_placeholder(bytes, crc32c::crc32c(&CONTENT));
    let is_written = |cluster: &Cluster| !cluster.nodes[0].disk.find_old(0, stands_in).is_empty();
    assert!(
        cluster.run_until(Duration::from_secs(30), is_written),
        "[liveness] no placeholder"
    );
    // The list is durable only two seconds later.
    if seed.is_multiple_of(2) {
        let before: LogIndex = cluster.status(0, VOLUME).applied;
        cluster.restart_together(0..3);
        return assert!(cluster.status(0, VOLUME).last >= before, "[durable] a cut log");
    }
    cluster.run(Duration::from_secs(20));
    for GroupStatus { lost, .. } in [0, 1, 2].map(|node| cluster.status(node, VOLUME)) {
        assert!(lost.ranges.iter().any(|range| range.is_in_volume), "[history] {lost:?}");
    }
}

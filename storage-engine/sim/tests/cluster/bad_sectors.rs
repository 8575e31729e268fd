//! Bad sectors outside live data, and sectors that keep no writes: they must not meet a start or new data, and must not be imagined.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp, BlockReply};
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::{Command, DamageCounts, DeviceId, GroupSpec, ScrubReport, ScrubRequest};
use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, commands};

use crate::common::{scrub_status, write_blocks};
use crate::lost_blocks::{
    FAST, SURFACE_SCAN, is_readable, on_small_disks, place, run_pass, scrub, sole_replica, spoil, write,
};

/// One bad sector near the end of each segment, where a short log does not get to.
fn spoil_segment_ends(cluster: &mut Cluster) {
    let geometry = cluster.nodes[0].config.geometry;
    let ends = (0..geometry.segment_count).map(|segment| geometry.segment_end(segment) - 64 * BLOCK_BYTES);
    ends.for_each(|offset| cluster.nodes[0].disk.spoil(offset));
}

/// Each gets a sector that keeps no write.
fn spoil_twenty_segments(cluster: &mut Cluster) {
    let geometry = cluster.nodes[0].config.geometry;
    let places = (10..30).map(|segment| geometry.segment_end(segment) - 300 * BLOCK_BYTES);
    places.for_each(|offset| cluster.nodes[0].disk.spoil(offset));
    cluster.nodes[0].disk.is_out_of_spares = true;
}

/// Starts the node, whose first block must be readable.
fn restart(cluster: &mut Cluster, spec: &GroupSpec) -> DeviceId {
    cluster.recover(0);
    assert_eq!(cluster.nodes[0].failure, None);
    let device: DeviceId = cluster.open(0, spec);
    assert!(is_readable(cluster, device, 0));
    device
}

pub fn overwrite(cluster: &mut Cluster, device: DeviceId, blocks: u64) {
    (0..blocks)
        .step_by(256)
        .for_each(|first| write(cluster, device, first..first + 256));
}

fn last_pass(cluster: &mut Cluster) -> ScrubReport {
    let status = scrub_status(cluster, 0);
    assert!(status.running.is_none(), "{status:?}");
    status.last.unwrap().0
}

#[test]
fn a_start_after_a_stop_meets_no_bad_sector_wherever_the_log_has_got_to() {
    // Clients go on writing during the pass, and after it.
    for late_writes in [0, 9] {
        let (mut cluster, spec, mut device) = sole_replica();
        spoil_segment_ends(&mut cluster);
        for round in 0..12 {
            (0..=round % 7).for_each(|_| write(&mut cluster, device, 8..208));
            assert_eq!(run_pass(&mut cluster, 0, ScrubRequest::BeforeStop), None);
            (0..late_writes).for_each(|_| write(&mut cluster, device, 8..208));
            cluster.stop(0);
            device = restart(&mut cluster, &spec);
        }
    }
}

#[test]
fn a_start_after_a_surface_scan_meets_no_bad_sector_wherever_a_crash_leaves_the_log() {
    let (mut cluster, spec, mut device) = sole_replica();
    spoil_segment_ends(&mut cluster);
    let report: Option<ScrubReport> = run_pass(&mut cluster, 0, SURFACE_SCAN);
    assert_eq!(report.unwrap().damage.unrepairable, 0);
    for round in 0..30 {
        (0..=round % 7).for_each(|_| write(&mut cluster, device, 8..208));
        cluster.crash(0);
        device = restart(&mut cluster, &spec);
    }
}

#[test]
fn bad_sectors_under_garbage_are_remembered_until_their_segments_are_free() {
    const BLOCKS: u64 = 8192;
    let (mut cluster, spec, mut device) = on_small_disks(1, BLOCKS);
    overwrite(&mut cluster, device, BLOCKS);
    for lba in (400..BLOCKS).step_by(256) {
        let garbage: u64 = place(&cluster, lba);
        write(&mut cluster, device, lba..lba + 1);
        cluster.nodes[0].disk.spoil(garbage);
    }
    let report: Option<ScrubReport> = run_pass(&mut cluster, 0, SURFACE_SCAN);
    let damage: DamageCounts = report.unwrap().damage;
    assert!(damage.repaired >= 16 && damage.unrepairable == 0, "{damage:?}");
    for first in (0..BLOCKS).step_by(512).cycle().take(64) {
        cluster.crash(0);
        device = restart(&mut cluster, &spec);
        write(&mut cluster, device, first..first + 256);
        write(&mut cluster, device, first + 256..first + 512);
    }
}

#[test]
fn writes_to_a_sole_replica_fail_rather_than_go_to_quarantined_segments() {
    const BLOCKS: u64 = 15_104;
    let (mut cluster, _, device) = on_small_disks(1, BLOCKS);
    // The other segments cannot hold the volume.
    spoil_twenty_segments(&mut cluster);
    run_pass(&mut cluster, 0, SURFACE_SCAN);
    assert_eq!(cluster.space_of(0).dead, 20);
    let mut rng: Rng = Rng::new(1);
    let mut write_somewhere = |cluster: &mut Cluster| {
        let write: BlockOp = write_blocks(rng.below(BLOCKS - 64), 64, 6);
        cluster.call_within(0, device, write, Duration::from_secs(100))
    };
    let refusal = (0..2000)
        .map(|_| write_somewhere(&mut cluster))
        .find(|reply| *reply != Some(Ok(BlockReply::Done)));
    assert_eq!(
        refusal,
        Some(Some(Err(BlockError::NoSpace))),
        "{}",
        cluster.describe_space()
    );
    assert_eq!(cluster.space_of(0).dead, 20);
    cluster.nodes[0].disk.is_out_of_spares = false;
    cluster.run(Duration::from_secs(15));
    assert_eq!(write_somewhere(&mut cluster), Some(Ok(BlockReply::Done)));
}

#[test]
fn a_surface_scan_waits_out_an_outage_and_suspects_nothing() {
    let (mut cluster, _, device) = sole_replica();
    overwrite(&mut cluster, device, 1024);
    let bytes_per_s: Option<u64> = Some(16 << 20);
    cluster.demand(0, Command::Scrub(ScrubRequest::BeginSurface { bytes_per_s }));
    cluster.run(Duration::from_millis(400));
    cluster.nodes[0].disk.read_errors_percent = 100;
    cluster.run(Duration::from_secs(30));
    cluster.nodes[0].disk.read_errors_percent = 0;
    cluster.run(Duration::from_secs(20));
    assert_eq!(last_pass(&mut cluster).damage, DamageCounts::default());
    assert_eq!(cluster.nodes[0].is_startable, Some(true));
}

#[test]
fn a_periodic_pass_scans_the_surface_only_after_a_bad_sector() {
    let (mut cluster, _, device) = on_small_disks(3, 1024);
    write(&mut cluster, device, 0..8);
    let geometry = cluster.nodes[0].config.geometry;
    let unused: u64 = geometry.segment_offset(20) + 9 * BLOCK_BYTES;
    cluster.nodes[0].disk.spoil(unused);
    cluster.run(Duration::from_secs(70));
    assert_eq!(last_pass(&mut cluster).blocks, 8);

    let live: u64 = place(&cluster, 1);
    cluster.nodes[0].config.limits.scrub.every = Duration::from_secs(100);
    cluster.restart(0);
    cluster.nodes[0].disk.spoil(live);
    let surface: u64 = u64::from(geometry.segment_count) * geometry.segment_blocks();
    for blocks in [8, 8 + surface, 8] {
        cluster.run(Duration::from_secs(100));
        assert_eq!(last_pass(&mut cluster).blocks, blocks);
    }
    assert!(cluster.nodes[0].disk.read(unused, 4096).is_ok());
}

#[test]
fn a_repair_that_does_not_read_back_for_some_seconds_does_not_fail_the_disk() {
    let (mut cluster, _, device) = on_small_disks(3, 1024);
    write(&mut cluster, device, 0..8);
    spoil(&mut cluster, 1);
    cluster.nodes[0].disk.is_out_of_spares = true;
    cluster.demand(0, commands::scrub(FAST));
    cluster.run(Duration::from_secs(7));
    cluster.nodes[0].disk.clear_unreadable();
    cluster.run(Duration::from_secs(7));
    let damage: DamageCounts = last_pass(&mut cluster).damage;
    assert_eq!((damage.found, damage.repaired, damage.unrepairable), (1, 1, 0));
    assert_eq!(cluster.nodes[0].is_startable, Some(true));
}

#[test]
fn a_sector_that_keeps_no_repair_fails_each_scrub_until_it_does() {
    let (mut cluster, _, device) = on_small_disks(3, 1024);
    write(&mut cluster, device, 0..8);
    spoil(&mut cluster, 1);
    for (is_out_of_spares, unrepairable) in [(true, 1), (true, 1), (false, 0)] {
        cluster.nodes[0].disk.is_out_of_spares = is_out_of_spares;
        assert_eq!(scrub(&mut cluster, 0).unrepairable, unrepairable);
        assert_eq!(cluster.nodes[0].is_startable, Some(!is_out_of_spares));
        // No pass reads the sector for the volume's sake any more.
        write(&mut cluster, device, 1..2);
    }
}

#[test]
fn new_data_stays_off_sectors_that_keep_no_writes() {
    const BLOCKS: u64 = 8192;
    let (mut cluster, spec, mut device) = on_small_disks(1, BLOCKS);
    overwrite(&mut cluster, device, BLOCKS);
    let places: [u64; 3] = [100, 1100, 2100].map(|lba| place(&cluster, lba));
    places.iter().for_each(|place| cluster.nodes[0].disk.spoil(*place));
    cluster.nodes[0].disk.is_out_of_spares = true;
    assert_eq!(scrub(&mut cluster, 0).unrepairable, 3);
    let verdict = |cluster: &mut Cluster| {
        let unrepairable: u64 = scrub(cluster, 0).unrepairable;
        (unrepairable, cluster.space_of(0).dead, cluster.nodes[0].is_startable)
    };
    for _ in 0..2 {
        // The log goes round the disk twice.
        for _ in 0..6 {
            overwrite(&mut cluster, device, BLOCKS);
            assert!((0..BLOCKS).all(|lba| !places.contains(&place(&cluster, lba))));
        }
        assert_eq!(verdict(&mut cluster), (3, 3, Some(false)));
        cluster.crash(0);
        device = restart(&mut cluster, &spec);
    }
    assert_eq!(verdict(&mut cluster), (3, 3, Some(false)));
    cluster.nodes[0].disk.is_out_of_spares = false;
    assert_eq!(verdict(&mut cluster), (0, 0, Some(true)));
}

/// The sectors can be read whenever the disk starts, so that only the engine's own mistakes can stop it.
#[test]
fn crashes_in_any_state_of_a_quarantine_lose_nothing() {
    const PIECE_BYTES: u32 = 96 << 12;
    let mut crashes_in_quarantine: u32 = 0;
    for seed in 0..3 {
        let mut rng: Rng = Rng::new(seed);
        let mut fills: Vec<u8> = vec![0; rng.between(20, 140) as usize];
        let (mut cluster, spec, mut device) = on_small_disks(3, fills.len() as u64 * 96);
        let geometry = cluster.nodes[0].config.geometry;
        let blocks: u64 = geometry.segment_offset(0) / BLOCK_BYTES + rng.below(512);
        let bad: Vec<u64> =
            Vec::from_iter((0..rng.between(1, 40)).map(|_| (blocks + rng.below(45 * 512)) * BLOCK_BYTES));
        for step in 0..400 {
            if step % 50 == 0 {
                crashes_in_quarantine += u32::from(cluster.space_of(0).dead > 0);
                cluster.crash(0);
                cluster.nodes[0].disk.clear_unreadable();
                device = restart(&mut cluster, &spec);
                bad.iter().for_each(|offset| cluster.nodes[0].disk.spoil(*offset));
                cluster.nodes[0].disk.is_out_of_spares = rng.below(4) > 0;
                cluster.demand(0, Command::Scrub(SURFACE_SCAN));
            }
            let piece: u64 = rng.below(fills.len() as u64);
            fills[piece as usize] = rng.between(1, 255) as u8;
            let write: BlockOp = write_blocks(piece * 96, 96, fills[piece as usize]);
            let reply = cluster.call_within(0, device, write, Duration::from_secs(60));
            assert_eq!(reply, Some(Ok(BlockReply::Done)), "seed {seed}");
            let pause_ms_max: u64 = [2, 200, 3000][rng.below(3) as usize];
            cluster.run(Duration::from_millis(rng.below(pause_ms_max)));
        }
        cluster.nodes[0].disk.clear_unreadable();
        cluster.quiesce(&spec);
        if cluster.leader(spec.group) != Some(0) {
            cluster.transfer_leader(&spec, 0).unwrap();
        }
        for (offset, fill) in (0..).step_by(PIECE_BYTES as usize).zip(fills) {
            let length: u32 = PIECE_BYTES;
            let data: Bytes = cluster.read(0, device, offset, length);
            assert!(data == vec![fill; length as usize], "seed {seed}, offset {offset}");
        }
    }
    assert!(crashes_in_quarantine > 3, "{crashes_in_quarantine}");
}

/// A lifted quarantine takes no segment for an hour, as one does on a disk that is down to its last free segments.
fn withholding_bad_segments() -> Cluster {
    const BLOCKS: u64 = 15_104;
    let (mut cluster, _, device) = on_small_disks(3, BLOCKS);
    spoil_twenty_segments(&mut cluster);
    run_pass(&mut cluster, 0, SURFACE_SCAN);
    assert_eq!(cluster.space_of(0).dead, 20);
    let is_lifted: bool = (0..BLOCKS).step_by(64).any(|lba| {
        cluster.call_within(0, device, write_blocks(lba, 64, 6), Duration::from_secs(100));
        cluster.space_of(0).dead < 20
    });
    assert!(is_lifted, "{}", cluster.describe_space());
    cluster.create_group_on(GroupId(9), 8, &[0]);
    cluster.demand(0, Command::Scrub(SURFACE_SCAN));
    cluster.run(Duration::from_secs(400));
    assert!(cluster.space_of(0).dead >= 10, "{}", cluster.describe_space());
    cluster
}

#[test]
fn a_start_remembers_the_bad_segments_that_were_withheld() {
    let mut cluster: Cluster = withholding_bad_segments();
    cluster.crash(0);
    // The start itself must not meet one.
    cluster.nodes[0].disk.clear_unreadable();
    cluster.recover(0);
    spoil_twenty_segments(&mut cluster);
    cluster.run(Duration::from_secs(20));
    assert!(cluster.space_of(0).dead >= 8, "{}", cluster.describe_space());
}

#[test]
fn a_bad_segment_that_cannot_be_quarantined_is_not_reused_beside_a_sole_replica() {
    let mut cluster: Cluster = withholding_bad_segments();
    cluster.nodes[0].disk.is_out_of_spares = false;
    cluster.run(Duration::from_secs(15));
    assert!(cluster.space_of(0).dead < 10, "{}", cluster.describe_space());
}

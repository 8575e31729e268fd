//! Encodes everything the engine measures, at a scrape.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::Catalogue;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::per_volume::has_series;
use super::values::{Encoded, counter, gauge};
use crate::disks::{DiskState, DiskStats};
use crate::keys::TokenEnd;
use crate::metrics::{Metrics, VolumeSpace};
use crate::state::Engine;
use crate::state::nbd_tls::NbdTls;

/// Collects the engine's metrics at each scrape, or nothing once the engine is gone.
#[derive(Debug)]
pub(super) struct EngineCollector(pub(super) Weak<Engine>);

impl Collector for EngineCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Encoded {
        let Some(engine) = self.0.upgrade() else {
            return Ok(());
        };
        stages(&engine.metrics, &mut encoder)?;
        disks(&engine, &mut encoder)?;
        witnesses(&engine.metrics, &mut encoder)?;
        damage(&engine, &mut encoder)?;
        super::per_volume::encode(&engine, &mut encoder)?;
        super::health::encode(&engine, &mut encoder)?;
        volumes(&engine, &mut encoder)?;
        keys(&engine, &mut encoder)?;
        certificate(&engine, &mut encoder)?;
        whole(&engine, &mut encoder)
    }
}

fn stages(metrics: &Metrics, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let help = "Latency of each stage of a request";
    let mut family = encoder.encode_descriptor("cairn_stage_seconds", help, None, MetricType::Histogram)?;
    for (stage, operation, histogram) in metrics.histograms() {
        let (sum, count, buckets) = histogram.snapshot();
        let labels = [("stage", stage), ("op", operation)];
        family
            .encode_family(&labels)?
            .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
    }
    Ok(())
}

/// Encodes the expiry of the engine's certificates, for an alert before they expire.
fn certificate(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let own: Option<i64> = engine.credentials.as_ref().map(|own| own.current().ends_unix_s);
    let for_nbd: Option<i64> = engine.nbd_tls.get().and_then(NbdTls::ends_unix_s);
    if own.or(for_nbd).is_none() {
        return Ok(());
    }
    let name = "cairn_certificate_ends_timestamp_seconds";
    let help = "Expiry of the engine's certificate, as Unix time; with the label listener, of the one for NBD clients";
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    if let Some(ends) = for_nbd {
        ConstGauge::new(ends).encode(metric.encode_family(&[("listener", "nbd")])?)?;
    }
    own.map_or(Ok(()), |ends| ConstGauge::new(ends).encode(metric))
}

type ReadVolume = fn(&VolumeSpace) -> u64;

/// Gauges of each volume: name, help text, and accessor.
const VOLUME_GAUGES: [(&str, &str, ReadVolume); 12] = [
    (
        "cairn_volume_replicas_set_aside",
        "Replicas of a volume that differ from the version that its clients use",
        |volume| volume.replicas_set_aside as u64,
    ),
    (
        "cairn_volume_witness_full",
        "1 while writes wait because one of a volume's two replicas is missing and its witness is full",
        |volume| volume.is_witness_full.into(),
    ),
    (
        "cairn_volume_one_copy",
        "1 while a volume that should have several full copies has only one",
        |volume| volume.has_one_copy.into(),
    ),
    (
        "cairn_volume_lost_bytes",
        "Bytes of a volume and its snapshots that are corrupt on every reachable replica, reported by the volume's leader",
        |volume| volume.lost_blocks * BLOCK_BYTES,
    ),
    (
        "cairn_volume_recovery_window_seconds",
        "Age of a volume's oldest recovery point; 0 if it has none",
        |volume| volume.recovery_window_s,
    ),
    (
        "cairn_volume_losing_recovery_points",
        "1 while a volume's recovery points are dropped or skipped, because a disk is about to fill or it has too many snapshots",
        |volume| volume.is_losing_points.into(),
    ),
    (
        "cairn_volume_size_bytes",
        "Size of a volume whose leader is on this engine",
        |volume| volume.size_blocks * BLOCK_BYTES,
    ),
    (
        "cairn_volume_allocated_bytes",
        "Allocated bytes of a volume per replica, without its snapshots",
        |volume| volume.space.allocated * BLOCK_BYTES,
    ),
    (
        "cairn_volume_shared_bytes",
        "Allocated bytes of a volume that are shared with a snapshot",
        |volume| volume.space.shared * BLOCK_BYTES,
    ),
    (
        "cairn_volume_exclusive_bytes",
        "Allocated bytes of a volume that are shared with no snapshot",
        |volume| volume.space.exclusive() * BLOCK_BYTES,
    ),
    (
        "cairn_volume_snapshot_bytes",
        "Overwritten bytes of a volume that its snapshots retain, per replica",
        |volume| (volume.space.snapshots + volume.space.merging) * BLOCK_BYTES,
    ),
    (
        "cairn_volume_replicas_away",
        "Replicas that are unreachable or have lagged for a long time, reported by the volume's leader",
        |volume| volume.replicas_away as u64,
    ),
];

/// Encodes the gauges of each volume whose leader is on this engine, except deleted ones.
fn volumes(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let view = engine.meta.view();
    let told = engine.metrics.volumes();
    for (name, help, read) in VOLUME_GAUGES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (group, volume) in &told {
            if let Some(known) = view.volumes.get(group).filter(|known| has_series(&view, known)) {
                let labels = [("volume", known.name.as_str())];
                gauge(family.encode_family(&labels)?, read(volume))?;
            }
        }
    }
    Ok(())
}

type Read = fn(&DiskStats) -> u64;

/// Counters of each disk: name, help text, and accessor.
const DISK_COUNTERS: [(&str, &str, Read); 9] = [
    (
        "cairn_disk_written_bytes",
        "Bytes written to the disk, headers included",
        |stats| stats.written_bytes,
    ),
    (
        "cairn_disk_discarded_bytes",
        "Bytes of freed space that were discarded on the device",
        |stats| stats.discarded_bytes,
    ),
    (
        "cairn_disk_bounced_bytes",
        "Bytes copied to a bounce buffer before a write, because their memory was not aligned for the disk",
        |stats| stats.bounced_bytes,
    ),
    ("cairn_disk_read_bytes", "Bytes read from the disk", |stats| {
        stats.read_bytes
    }),
    (
        "cairn_frontend_received_bytes",
        "Bytes received from frontends, headers included",
        |stats| stats.accepted_bytes,
    ),
    (
        "cairn_frontend_sent_bytes",
        "Bytes sent to frontends, headers included",
        |stats| stats.returned_bytes,
    ),
    (
        "cairn_link_sent_bytes",
        "Replication bytes sent to other disks",
        |stats| stats.link_sent_bytes,
    ),
    (
        "cairn_link_received_bytes",
        "Replication bytes received from other disks",
        |stats| stats.link_received_bytes,
    ),
    (
        "cairn_map_pages_read",
        "Pages of block maps read from the disk after a cache miss",
        |stats| stats.map_pages_read,
    ),
];

/// Gauges of each disk.
const DISK_GAUGES: [(&str, &str, Read); 14] = [
    (
        "cairn_disk_awake_replicas",
        "Replicas on the disk that are not hibernating, including that of the meta group",
        |stats| stats.awake,
    ),
    (
        "cairn_disk_bin_bytes",
        "Bytes on the disk that are in the bin, and count as free",
        |stats| stats.bin_bytes,
    ),
    ("cairn_disk_free_bytes", "Free capacity of the disk", |stats| {
        stats.free_bytes
    }),
    (
        "cairn_disk_used_bytes",
        "Bytes of data on the disk that are in use",
        |stats| stats.used_bytes,
    ),
    ("cairn_disk_capacity_bytes", "Usable capacity of the disk", |stats| {
        stats.capacity_bytes
    }),
    (
        "cairn_disk_segments_free",
        "Free segments of the disk that are immediately writable",
        |stats| stats.segments_free,
    ),
    (
        "cairn_disk_replicas_without_room",
        "Replicas that cannot keep up because the disk is full",
        |stats| stats.starved,
    ),
    (
        "cairn_map_memory_bytes",
        "Memory of the cached pages of block maps",
        |stats| stats.map_bytes,
    ),
    (
        "cairn_map_memory_limit_bytes",
        "Size of the block map cache; 0 for no limit",
        |stats| stats.map_bytes_max,
    ),
    (
        "cairn_map_memory_shortfall_bytes",
        "Additional block map cache that the disk's data needs",
        DiskStats::map_shortfall_bytes,
    ),
    (
        "cairn_disk_fullness",
        "Fill level of the disk: 1 above `warning_percent`, 2 above `alarm_percent`, 3 when writes are refused",
        |stats| stats.fullness.level(),
    ),
    (
        "cairn_arena_bytes",
        "Registered I/O buffers of the disk's thread",
        |stats| stats.arena_bytes,
    ),
    ("cairn_arena_used_bytes", "Registered I/O buffers in use", |stats| {
        stats.arena_used_bytes
    }),
    ("cairn_nbd_connections", "Active NBD connections", |stats| stats.streams),
];

fn disks(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let disks: Vec<(String, DiskStats)> = engine
        .disks
        .threads()
        .iter()
        .map(|(disk, thread)| (disk.whole().to_string(), thread.stats()))
        .collect();
    let whole = || {
        disks
            .chunk_by(|one, next| one.0 == next.0)
            .map(|regions| (&regions[0].0, regions.iter().map(|(_, stats)| stats)))
    };
    for (name, help, read) in DISK_COUNTERS {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (disk, regions) in whole() {
            counter(
                family.encode_family(&[("disk", disk.as_str())])?,
                regions.map(read).sum(),
            )?;
        }
    }
    for (name, help, read) in DISK_GAUGES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        let join: fn(u64, u64) -> u64 = if name == "cairn_disk_fullness" {
            u64::max
        } else {
            u64::saturating_add
        };
        for (disk, regions) in whole() {
            gauge(
                family.encode_family(&[("disk", disk.as_str())])?,
                regions.map(read).fold(0, join),
            )?;
        }
    }
    let help = "1 while the disk is online and responds";
    let mut family = encoder.encode_descriptor("cairn_disk_up", help, None, MetricType::Gauge)?;
    for regions in engine.disks.views().chunk_by(|_, next| !next.is_first()) {
        let path = regions[0].config.path.display().to_string();
        let disk: String = regions[0].id().map(|disk| disk.whole().to_string()).unwrap_or_default();
        gauge(
            family.encode_family(&[("path", path.as_str()), ("disk", disk.as_str())])?,
            u64::from(
                regions
                    .iter()
                    .all(|view| view.state == DiskState::Ok && view.unresponsive_for().is_none()),
            ),
        )?;
    }
    Ok(())
}

fn witnesses(metrics: &Metrics, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let help = "Bytes that the witnesses on the disk store for replicas that lack them";
    let mut family = encoder.encode_descriptor("cairn_disk_witness_bytes", help, None, MetricType::Gauge)?;
    for (disk, blocks) in metrics.witness_blocks() {
        gauge(
            family.encode_family(&[("disk", disk.to_string().as_str())])?,
            blocks * BLOCK_BYTES,
        )?;
    }
    Ok(())
}

fn damage(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let metrics = &engine.metrics;
    for (name, help, value) in [
        (
            "cairn_blocks_damaged",
            "Blocks that failed their checksum or could not be read",
            &metrics.blocks_damaged,
        ),
        (
            "cairn_blocks_repaired",
            "Corrupt blocks that were repaired from another replica",
            &metrics.blocks_repaired,
        ),
        (
            "cairn_blocks_unrepairable",
            "Corrupt blocks with no intact copy on another replica",
            &metrics.blocks_unrepairable,
        ),
        (
            "cairn_catch_up_bytes",
            "Bytes received for replicas that were too far behind to catch up from the log",
            &metrics.catch_up_bytes,
        ),
        (
            "cairn_blocks_flattened",
            "Blocks copied into clones from their source",
            &metrics.filled_blocks,
        ),
        (
            "cairn_blocks_scrubbed",
            "Blocks checked by scrubbing",
            &metrics.blocks_scrubbed,
        ),
        ("cairn_scrubs", "Completed scrubs", &metrics.scrubs),
        (
            "cairn_blocks_moved",
            "Live blocks relocated by garbage collection",
            &metrics.blocks_moved,
        ),
        (
            "cairn_blocks_ordered",
            "Blocks relocated to defragment volumes that are read sequentially",
            &metrics.blocks_ordered,
        ),
        (
            "cairn_segments_emptied",
            "Segments freed by garbage collection",
            &metrics.segments_emptied,
        ),
        (
            "cairn_checkpoints",
            "Checkpoints that are durable",
            &metrics.checkpoints,
        ),
        (
            "cairn_checkpoint_bytes",
            "Bytes of pages and tables that checkpoints have written",
            &metrics.checkpoint_bytes,
        ),
    ] {
        let descriptor = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        counter(descriptor, value.load(Ordering::Relaxed))?;
    }
    Ok(())
}

fn keys(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let (done, failed) = engine.keys.requests();
    for (name, help, value) in [
        ("cairn_key_requests", "Successful requests to key services", done),
        ("cairn_key_requests_failed", "Failed requests to key services", failed),
    ] {
        counter(encoder.encode_descriptor(name, help, None, MetricType::Counter)?, value)?;
    }
    let end: Option<TokenEnd> = engine.keys.token_end();
    for (name, help, value) in [
        (
            "cairn_key_token_ends_timestamp_seconds",
            "Expiry of the token for the key service, as Unix time; absent if it has none",
            end.map(|end| end.unix_s),
        ),
        (
            "cairn_key_token_lifetime_seconds",
            "Time to live of the key service's token when it is new or fully renewed",
            end.map(|end| end.full.as_secs()),
        ),
    ] {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        if let Some(value) = value {
            gauge(family.encode_family(&[("service", "vault")])?, value)?;
        }
    }
    Ok(())
}

/// Gauges derived from the catalogue: name, help text, and value.
fn held(view: &Catalogue) -> [(&'static str, &'static str, u64); 5] {
    [
        (
            "cairn_rebuilds_paused",
            "1 while an administrator has paused the cluster's rebuilds",
            u64::from(view.rebuilds().is_paused),
        ),
        (
            "cairn_volumes",
            "Volumes in the catalogue",
            view.volumes.values().filter(|volume| volume.binned.is_none()).count() as u64,
        ),
        (
            "cairn_snapshots",
            "Snapshots in the catalogue",
            view.snapshots
                .values()
                .filter(|snapshot| snapshot.binned.is_none())
                .count() as u64,
        ),
        (
            "cairn_clones_flattening",
            "Clones that still depend on their source",
            flattening(view),
        ),
        (
            "cairn_volumes_restoring",
            "Volumes that still depend on a backup",
            view.volumes
                .values()
                .filter(|volume| volume.is_restoring() && !volume.policy.tier.is_asleep)
                .count() as u64,
        ),
    ]
}

/// The number of clones that are not flattened yet.
fn flattening(view: &Catalogue) -> u64 {
    let origins = view.volumes.values().filter_map(|volume| volume.origin.as_ref());
    origins
        .filter(|origin| !origin.is_whole() && !origin.base().is_backup())
        .count() as u64
}

/// Gauges of this engine's view of the meta group: name, help text, and value.
fn meta(engine: &Engine, view: &Catalogue) -> [(&'static str, &'static str, u64); 5] {
    [
        (
            "cairn_meta_log_entries",
            "Entries in this engine's copy of the meta group's log, which is truncated as it grows",
            engine.meta.log_entries(),
        ),
        (
            "cairn_meta_applied_index",
            "Revision of the catalogue on this engine",
            view.applied.get(),
        ),
        (
            "cairn_meta_is_leader",
            "1 while this engine leads the meta group",
            u64::from(engine.meta.is_leader()),
        ),
        (
            "cairn_meta_unwritten",
            "1 while the catalogue cannot be written to `data_dir`, and is in memory only",
            u64::from(!engine.meta.is_written()),
        ),
        (
            "cairn_meta_apply_queue",
            "Commands of the meta group that wait to be applied",
            engine.meta.queue().len(),
        ),
    ]
}

fn whole(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let metrics = &engine.metrics;
    let load = |value: &std::sync::atomic::AtomicU64| value.load(Ordering::Relaxed);
    for (name, help, value) in [
        (
            "cairn_leader_changes",
            "Raft leader changes seen by this engine",
            load(&metrics.leader_changes),
        ),
        (
            "cairn_frontend_writes",
            "Completed client writes",
            metrics.frontend_write.snapshot().1,
        ),
        (
            "cairn_frontend_reads",
            "Completed client reads",
            metrics.frontend_read.snapshot().1,
        ),
        (
            "cairn_nbd_refused",
            "NBD connections that ended before the transmission phase",
            load(&metrics.nbd_refused),
        ),
        (
            "cairn_links_refused",
            "Peers' connections that were refused",
            load(&metrics.links_refused),
        ),
        (
            "cairn_bin_purged_early",
            "Entries that were purged from the bin before they expired",
            load(&metrics.bin_purged_early),
        ),
    ] {
        counter(encoder.encode_descriptor(name, help, None, MetricType::Counter)?, value)?;
    }
    let view = engine.meta.view();
    for (name, help, value) in [
        (
            "cairn_groups_led",
            "Raft groups whose leader is on this engine",
            metrics.groups_led() as u64,
        ),
        (
            "cairn_nbd_negotiating",
            "NBD connections that are negotiating",
            load(&metrics.nbd_negotiating),
        ),
    ]
    .into_iter()
    .chain(meta(engine, &view))
    .chain(held(&view))
    {
        gauge(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?, value)?;
    }
    Ok(())
}

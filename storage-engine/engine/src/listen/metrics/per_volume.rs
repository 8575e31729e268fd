//! Per-volume and per-disk Prometheus metrics: a volume's PVC, traffic, throttling and stalls, and a disk's latency,
//! stalls and corrupt blocks.

use cairn_api::control::Tenant;
use cairn_api::notes::{CLAIM, CLASS};
use cairn_catalogue::{Catalogue, VolumePhase, VolumeRecord};
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use std::collections::BTreeSet;

use super::values::{Encoded, counter, gauge};
use crate::control::tenants;
use crate::meta::group::Meta;
use crate::metrics::{Tally, Traffic};
use crate::state::Engine;

pub(super) fn encode(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let help = "Always 1; the label has the engine's version";
    let mut family = encoder.encode_descriptor("cairn_build_info", help, None, MetricType::Gauge)?;
    gauge(family.encode_family(&[("version", env!("CARGO_PKG_VERSION"))])?, 1)?;
    owners(engine, encoder)?;
    quotas(&engine.meta, encoder)?;
    traffic(engine, encoder)?;
    waits(engine, encoder)?;
    disks(engine, encoder)
}

/// A deleted volume whose name is free has no series, because another one may have that name.
pub(super) fn has_series(view: &Catalogue, volume: &VolumeRecord) -> bool {
    !volume.hidden || view.has_visible_snapshots(volume.group)
}

/// Encodes the ages of outstanding requests, which no latency histogram shows yet.
fn waits(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let view = engine.meta.view();
    let help = "Age of a volume's oldest unanswered request through this engine; absent below ten seconds, and once another node has taken the volume over";
    let mut family = encoder.encode_descriptor("cairn_volume_stalled_seconds", help, None, MetricType::Gauge)?;
    for (group, wait) in engine.metrics.stalled() {
        if let Some(volume) = view.volumes.get(&group).filter(|volume| has_series(&view, volume))
            && !engine.metrics.taken_over().contains(&group)
        {
            gauge(
                family.encode_family(&[("volume", volume.name.as_str())])?,
                wait.as_secs(),
            )?;
        }
    }
    let help = "1 for each node that answers, but is cut off from the replication network; on the meta leader";
    let mut family = encoder.encode_descriptor("cairn_node_isolated", help, None, MetricType::Gauge)?;
    for node in engine.planning.isolated() {
        gauge(family.encode_family(&[("peer", view.node_name(node))])?, 1)?;
    }
    let help = "Age of the oldest outstanding operation of the disk or region";
    let mut family = encoder.encode_descriptor("cairn_disk_stalled_seconds", help, None, MetricType::Gauge)?;
    for (disk, thread) in engine.disks.threads() {
        gauge(
            family.encode_family(&[("disk", disk.to_string())])?,
            thread.wait().as_secs(),
        )?;
    }
    Ok(())
}

/// Encodes `cairn_volume_info`. Several engines report each volume, so that the series survives an outage of the
/// volume.
fn owners(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let (view, leads) = (engine.meta.view(), engine.meta.is_leader());
    let is_told = |volume: &&VolumeRecord| {
        let is_here: bool = volume.members().iter().any(|member| member.node == engine.node());
        volume.phase() != VolumePhase::Deleting && (leads || is_here) && has_series(&view, volume)
    };
    let help = "1 for each volume with a replica here (all volumes on the meta leader), with NAMESPACE/NAME of its PVC, its class, its tenant and the zones of its replicas";
    let mut family = encoder.encode_descriptor("cairn_volume_info", help, None, MetricType::Gauge)?;
    for volume in view.volumes.values().filter(is_told) {
        let zones: BTreeSet<&str> = volume
            .replicas
            .iter()
            .filter_map(|replica| Some(view.nodes.get(&replica.node)?.zone()))
            .filter(|zone| !zone.is_empty())
            .collect();
        let zone: String = Vec::from_iter(zones).join(",");
        gauge(
            family.encode_family(&[
                ("volume", volume.name.as_str()),
                ("claim", CLAIM.text(&volume.policy.labels).unwrap_or_default()),
                ("class", CLASS.text(&volume.policy.labels).unwrap_or_default()),
                ("tenant", &volume.policy.terms.tenant),
                ("zone", &zone),
            ])?,
            1,
        )?;
    }
    Ok(())
}

type Read = fn(Tally) -> u64;

/// Counters of reads and of writes: name, help text, and accessor.
const SERVED: [(&str, &str, Read); 3] = [
    (
        "cairn_volume_requests",
        "Client reads and writes of a volume through this engine",
        |tally| tally.requests,
    ),
    (
        "cairn_volume_request_bytes",
        "Bytes that clients read and wrote",
        |tally| tally.bytes,
    ),
    (
        "cairn_volume_request_microseconds",
        "Total latency of client reads and writes, from arrival to reply",
        |tally| tally.nanos / 1000,
    ),
];
const THROTTLED: [(&str, &str, Read); 2] = [
    (
        "cairn_volume_throttled_requests",
        "Requests throttled by their volume's IOPS or bandwidth limit",
        |tally| tally.requests,
    ),
    (
        "cairn_volume_throttled_microseconds",
        "Total time that requests were throttled by their volume's IOPS or bandwidth limit",
        |tally| tally.nanos / 1000,
    ),
];

/// Encodes the I/O counters of the volumes that were used through this engine, except deleted ones.
fn traffic(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let view = engine.meta.view();
    let all = engine.metrics.traffic().into_iter();
    let named: Vec<(&str, Traffic)> = all
        .filter_map(|(group, traffic)| {
            Some((
                view.volumes
                    .get(&group)
                    .filter(|volume| has_series(&view, volume))?
                    .name
                    .as_str(),
                traffic,
            ))
        })
        .collect();
    for (name, help, read) in SERVED {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (volume, traffic) in &named {
            for (operation, tally) in [("read", traffic.read), ("write", traffic.write)] {
                counter(
                    family.encode_family(&[("volume", *volume), ("op", operation)])?,
                    read(tally),
                )?;
            }
        }
    }
    for (name, help, read) in THROTTLED {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (volume, traffic) in named.iter().filter(|(_, traffic)| traffic.throttled.requests > 0) {
            counter(family.encode_family(&[("volume", *volume)])?, read(traffic.throttled))?;
        }
    }
    Ok(())
}

fn disks(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let disks = engine.metrics.disks();
    let help = "Latency of durable writes to the disk";
    let mut family = encoder.encode_descriptor("cairn_disk_write_seconds", help, None, MetricType::Histogram)?;
    for (disk, metrics) in &disks {
        let (sum, count, buckets) = metrics.writes.snapshot();
        family
            .encode_family(&[("disk", disk.to_string())])?
            .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
    }
    let help = "Blocks of the disk that failed their checksum or could not be read";
    let mut family = encoder.encode_descriptor("cairn_disk_blocks_damaged", help, None, MetricType::Counter)?;
    for (disk, metrics) in &disks {
        counter(
            family.encode_family(&[("disk", disk.to_string())])?,
            metrics.harm().blocks,
        )?;
    }
    Ok(())
}

fn quotas(meta: &Meta, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let view = meta.view();
    let is_told: bool = meta.is_leader() && !view.accounts.quotas.is_empty();
    let tenants: Vec<Tenant> = if is_told {
        tenants::describe(&view, None, None)
    } else {
        Vec::new()
    };
    for (name, help, is_use) in [
        (
            "cairn_quota_limit",
            "A tenant's limit for a resource; on the meta leader",
            false,
        ),
        (
            "cairn_quota_used",
            "A tenant's usage of a limited resource; on the meta leader",
            true,
        ),
    ] {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for tenant in &tenants {
            for (resource, limit) in tenant.quota.iter().flat_map(|quota| &quota.limits) {
                let value: u64 = if is_use {
                    tenant.used.get(resource).copied().unwrap_or(0)
                } else {
                    *limit
                };
                gauge(
                    family.encode_family(&[("tenant", tenant.name.as_str()), ("resource", resource)])?,
                    value,
                )?;
            }
        }
    }
    Ok(())
}

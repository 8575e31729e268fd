//! Prometheus metrics of each disk's health.

use cairn_api::control::DiskHealth;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::values::{Encoded, gauge};
use crate::disks::DiskView;
use crate::state::Engine;

type Read = fn(&DiskHealth) -> Option<u64>;

/// Gauges of each disk's health: name, help text, and accessor.
const GAUGES: [(&str, &str, Read); 6] = [
    (
        "cairn_disk_failing",
        "1 while the disk is failing: it gets no new replicas, and is evacuated",
        |health| Some((!health.symptoms.is_empty()).into()),
    ),
    (
        "cairn_disk_bad_blocks",
        "Blocks of the disk that were found corrupt or unreadable in the last week",
        |health| Some(health.bad_blocks),
    ),
    (
        "cairn_disk_nvme_critical_warning",
        "The bits of an NVMe drive's critical warning",
        |health| Some(health.nvme?.critical_warning.into()),
    ),
    (
        "cairn_disk_nvme_spare_percent",
        "Spare capacity that an NVMe drive has left",
        |health| Some(health.nvme?.spare_percent.into()),
    ),
    (
        "cairn_disk_nvme_wear_percent",
        "Rated endurance that an NVMe drive has used; it may exceed 100",
        |health| Some(health.nvme?.wear_percent.into()),
    ),
    (
        "cairn_disk_nvme_media_errors",
        "Unrecovered media errors in the life of an NVMe drive",
        |health| Some(health.nvme?.media_errors),
    ),
];

pub(super) fn encode(engine: &Engine, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
    let disks: Vec<DiskView> = engine.disks.views();
    for (name, help, read) in GAUGES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for view in disks.iter().filter(|view| view.is_first() && !view.is_gateway()) {
            if let Some((disk, value)) = view.id().zip(read(&view.health.clone().unwrap_or_default())) {
                let labels = [
                    ("path", view.config.path.display().to_string()),
                    ("disk", disk.to_string()),
                ];
                gauge(family.encode_family(&labels)?, value)?;
            }
        }
    }
    Ok(())
}

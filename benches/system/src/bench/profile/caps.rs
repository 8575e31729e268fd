//! The hardware profiles: what their links and disks can do.

use std::time::Duration;

use clap::ValueEnum;

pub(super) const KIB: u64 = 1 << 10;
pub(super) const MIB: u64 = 1 << 20;
/// TCP's share of an Ethernet frame with an MTU of 1500, as the kernel's traffic shaper counts it.
const PAYLOAD_SHARE: f64 = 1448.0 / 1514.0;

/// A kind of hardware.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(in crate::bench) enum Profile {
    /// 1 GbE, and SATA SSDs with a flush of 3 ms.
    Lan,
    /// A round trip of 1.5 ms, and disks with 3,000 IOPS and 125 MiB/s.
    Cloud,
    /// Hard disks with 180 MiB/s, a seek of 6 ms and a flush of 10 ms.
    Hdd,
}

/// The limits of a disk. The default has none.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DiskCaps {
    pub(super) iops: Option<f64>,
    pub(super) mib_per_s: Option<f64>,
    /// Added to each request, without occupying the disk.
    pub(super) latency: Duration,
    pub(super) flush: Duration,
    pub(super) seek: Duration,
}

impl Profile {
    /// What a node can send, and what it can receive.
    pub(super) fn link_mbit(self) -> Option<u32> {
        (self == Self::Lan).then_some(1000)
    }

    pub(super) fn round_trip(self) -> Option<Duration> {
        (self == Self::Cloud).then_some(Duration::from_micros(1500))
    }

    pub(super) fn disk(self) -> DiskCaps {
        match self {
            Self::Lan => DiskCaps {
                iops: Some(50_000.0),
                mib_per_s: Some(500.0),
                flush: Duration::from_millis(3),
                ..DiskCaps::default()
            },
            Self::Cloud => DiskCaps {
                iops: Some(3000.0),
                mib_per_s: Some(125.0),
                latency: Duration::from_micros(600),
                ..DiskCaps::default()
            },
            Self::Hdd => DiskCaps {
                mib_per_s: Some(180.0),
                flush: Duration::from_millis(10),
                seek: Duration::from_millis(6),
                ..DiskCaps::default()
            },
        }
    }

    /// The lowest cap for data that one node sends to `receivers` others, which store it.
    fn cap_mib_per_s(self, receivers: u32) -> f64 {
        let link: f64 = self.link_mbit().map_or(f64::INFINITY, f64::from) * 1e6 / 8.0 * PAYLOAD_SHARE / MIB as f64;
        (link / f64::from(receivers)).min(self.disk().mib_per_s.unwrap_or(f64::INFINITY))
    }

    /// The shortfall of a rate from that cap.
    pub(super) fn unused_percent(self, mib_per_s: f64, receivers: u32) -> f64 {
        100.0 * (1.0 - mib_per_s / self.cap_mib_per_s(receivers))
    }
}

/// Bytes in MiB.
pub(super) fn mib(bytes: u64) -> f64 {
    bytes as f64 / MIB as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_cap_counts() {
        assert_eq!(Profile::Lan.cap_mib_per_s(2).round(), 57.0);
        assert_eq!(Profile::Lan.cap_mib_per_s(1).round(), 114.0);
        assert_eq!(Profile::Cloud.unused_percent(100.0, 1).round(), 20.0);
    }
}

//! The table of a volume's settings.
//!
//! A row gives a setting its field in [`VolumeSpec`], its flag, its StorageClass parameter and its line in the reference. If it is stored
//! as a `Label`, nothing else has to be written for it to be created, updated, cloned, backed up and copied.

use std::collections::BTreeMap;

use super::Inheritance::{Always, Placement};
use super::Mutability::{By, Fixed, InPlace};
use super::Parameter::{Absent, ClassOnly, Immutable, Mutable};
use super::Setting;
use super::Storage::{Label, Record};
use super::syntax::{
    Bandwidth, Burst, Iops, Locality, Name, Period, Rate, Replicas, Retention, SectorSize, Size, Spread, Switch,
    Syntax, WitnessFull, Zones,
};

macro_rules! settings {
    ($(
        $(#[doc = $help:literal])+
        $field:ident: $syntax:ty = $name:literal, $default:expr,
        $mutability:expr, $inheritance:expr, $storage:expr, $parameter:expr $(, needs $needs:literal)?;
    )*) => {
        /// What a user chooses for a volume. `None` leaves a setting as it is, or to its source or default.
        #[derive(Clone, Default, PartialEq, Eq, Debug)]
        pub struct VolumeSpec {
            $($(#[doc = $help])+ pub $field: Option<<$syntax as Syntax>::Value>,)*
            /// The user's labels. An empty value removes one.
            pub labels: BTreeMap<String, String>,
        }

        /// All settings but the labels.
        pub static SETTINGS: &[Setting] = &[$(Setting {
            name: $name,
            help: concat!($($help),+).trim_ascii(),
            value_name: <$syntax>::NAME,
            default: $default,
            mutability: $mutability,
            inheritance: $inheritance,
            storage: $storage,
            parameter: $parameter,
            needs: &[$($needs)?],
            get: |spec| spec.$field.as_ref().map(<$syntax>::print),
            set: |spec, text| <$syntax>::parse(text).map(|value| spec.$field = Some(value)),
            copy: |to, from| to.$field.clone_from(&from.$field),
        }),*];
    };
}

settings! {
    /// Size, such as 10GiB or 10GB, rounded up to 4KiB; volumes are thin-provisioned, so only written data uses space.
    size_bytes: Size = "size", None, By("cairn volume resize"), Always, Record, Absent;
    /// The pool to place the replicas in.
    pool: Name = "pool", Some("default"), By("cairn volume move"), Placement, Record, Mutable("pool");
    /// Replica count, each on a different node: 1, 2, 3 or 5; two replicas also need a third node for their witness.
    replicas: Replicas = "replicas", Some("3"), By("cairn volume replicas"), Placement, Record, Mutable("replicas");
    /// With two replicas, when one is offline and the witness is full: writes `wait`, or continue `alone` with one copy.
    witness_full: WitnessFull = "witness-full", Some("wait"), InPlace, Always, Label, Mutable("witnessFull");
    /// How replicas are spread across zones, or across racks if there is only one zone: `best` effort, or `strict`, which fails or
    /// waits rather than let the quorum depend on one of them.
    spread: Spread = "spread", Some("best"), InPlace, Placement, Record, Mutable("spread");
    /// Keep all replicas in these zones, separated by commas; '' for any.
    zones: Zones = "zones", Some(""), InPlace, Placement, Record, Immutable("zones");
    /// With `follow`, a replica moves to the node that uses the volume.
    locality: Locality = "locality", Some("preferred"), InPlace, Always, Record, Immutable("locality");
    /// Encrypt the volume with AES-256-XTS and its own data key, which the engines' key service wraps.
    encrypted: Switch = "encrypted", Some("false"), Fixed, Always, Record, Immutable("encrypted");
    /// The master key that wraps the data key; '' for the cluster's default key.
    key_name: Name = "key-name", Some(""), By("cairn volume rewrap"), Placement, Record, Immutable("keyName");
    /// IOPS limit: 10 to 10000000, or `none`.
    iops: Iops = "iops", Some("none"), InPlace, Always, Record, Mutable("iops");
    /// Bandwidth limit in bytes per second, reads and writes combined: 1MiB to 1TiB, or `none`.
    bandwidth: Bandwidth = "bandwidth", Some("none"), InPlace, Always, Record, Mutable("bandwidth");
    /// Burst credit that an idle volume can accumulate, as a time at its limits: 0s to 60s.
    burst_ms: Burst = "burst", Some("100ms"), InPlace, Always, Record, Absent;
    /// IOPS for each GiB of the volume, such as 50; the lower limit counts where `iops` is set, too.
    iops_per_gib: Rate = "iops-per-gib", Some("none"), InPlace, Always, Label, ClassOnly("iopsPerGiB");
    /// The same for bytes per second, such as 1MiB.
    bandwidth_per_gib: Rate = "bandwidth-per-gib", Some("none"), InPlace, Always, Label, ClassOnly("bandwidthPerGiB");
    /// The logical sector size of its block device in bytes: 512 or 4096.
    sector_size: SectorSize = "sector-size", Some("4096"), Fixed, Always, Label, ClassOnly("sectorSize");
    /// How long it and its snapshots stay in the bin, from 0 to 365d. With 0, a deletion erases an encrypted volume's key at once, unless a clone,
    /// its source or a remaining snapshot shares it. `default` is the engines' setting, normally 3d.
    bin_s: Retention = "bin", Some("default"), InPlace, Always, Record, Mutable("binRetention");
    /// Whether it gets a recovery point every minute; off drops those that it has.
    points: Switch = "points", Some("false"), InPlace, Always, Record, Mutable("recoveryPoints");
    /// The tenant whose quota it counts towards; '' for none.
    tenant: Name = "tenant", Some(""), InPlace, Always, Record, Absent;
    /// Move it to this pool while it is idle.
    cold_pool: Name = "cold-pool", Some(""), InPlace, Placement, Record, Immutable("coldPool"), needs "cold-after";
    /// The idle time after which it moves to its cold pool, such as 14d; 0 for never. This needs metering.
    cold_after_s: Period = "cold-after", Some("0s"), InPlace, Placement, Record, Immutable("coldAfter");
    /// Let it sleep in this backup target while it is unused. Without Kubernetes, this needs `cairn backup serve`.
    sleep_target: Name = "sleep-target", Some(""), InPlace, Placement, Record, Immutable("sleepTarget"), needs "sleep-after";
    /// The time without a client until it sleeps, such as 60d; 0 for never. This needs metering.
    sleep_after_s: Period = "sleep-after", Some("0s"), InPlace, Placement, Record, Immutable("sleepAfter");
}

/// The placement that a cluster may lack, in the order in which it is tried. Each group is inherited whole or not at all.
pub const PLACEMENTS: [&[&str]; 5] = [
    &["pool"],
    &["zones"],
    &["spread"],
    &["cold-pool", "cold-after"],
    &["sleep-target", "sleep-after"],
];

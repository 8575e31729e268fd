//! The StorageClass parameters and their valid values.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::limits::{BIN_S_MAX, BURST_MS_DEFAULT, BYTES_PER_S_RANGE, IOPS_RANGE, VolumeLimits};
use cairn_api::units::{ByteSize, parse_time};
use tonic::Status;

use crate::engine::Engines;
use crate::points::RECOVERY_POINTS;
use crate::sector::{SECTOR_SIZE, SectorSize};

/// Keys of the sidecars' own, which they pass on: names of the claim and the volume, and what they have handled themselves.
pub(super) const SIDECARS: &str = "csi.storage.k8s.io/";
/// How many nodes have a copy of each block, unless the class says otherwise.
const REPLICAS_DEFAULT: u32 = 3;

/// What a class asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Parameters {
    pub(crate) pool: String,
    pub(crate) replicas: u32,
    pub(crate) encrypted: bool,
    pub(crate) limits: VolumeLimits,
    /// Limits that a larger volume has more of.
    per_gib: PerGib,
    /// Further options of `mkfs`.
    pub(crate) mkfs_options: String,
    /// Whether pods run only where the volume's data is.
    pub(crate) is_local: bool,
    /// Whether it is refused rather than placed with two replicas in one failure domain.
    pub(crate) strict_spread: bool,
    /// Up to where its claim is enlarged when its filesystem is nearly full.
    pub(crate) grow_bytes_max: Option<u64>,
    pub(crate) sector_size: SectorSize,
    pub(crate) bin_s: Option<u64>,
    pub(crate) recovery_points: Option<bool>,
    /// The master key; empty for the usual one.
    pub(crate) key_name: String,
    /// Its tenant, zones and policies.
    pub(crate) terms: api::VolumeTerms,
}

/// For each GiB of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct PerGib {
    iops: Option<u64>,
    bytes_per_s: Option<u64>,
}

impl Default for Parameters {
    fn default() -> Self {
        Self {
            pool: "default".to_owned(),
            replicas: REPLICAS_DEFAULT,
            encrypted: false,
            limits: VolumeLimits::default(),
            per_gib: PerGib::default(),
            mkfs_options: String::new(),
            is_local: false,
            strict_spread: false,
            grow_bytes_max: None,
            sector_size: SectorSize::default(),
            bin_s: None,
            recovery_points: None,
            key_name: String::new(),
            terms: api::VolumeTerms::default(),
        }
    }
}

/// A number of bytes, also in Kubernetes' own way: 200Mi.
pub(crate) fn bytes(value: &str) -> Option<u64> {
    let value = match value.strip_suffix('i') {
        Some(_) => format!("{value}B"),
        None => value.to_owned(),
    };
    value.parse().ok().map(|bytes: ByteSize| bytes.0)
}

fn more_than_none(value: u64) -> Option<u64> {
    (value > 0).then_some(value)
}

/// One of them.
struct Parameter {
    name: &'static str,
    /// What it may be, for people.
    rule: &'static str,
    /// What counts if it is missing, for people.
    default: &'static str,
    /// Takes a value; `None` if it is none.
    take: fn(&mut Parameters, &str) -> Option<()>,
}

const PARAMETERS: [Parameter; 20] = [
    Parameter {
        name: POOL,
        rule: "the name of a StoragePool",
        default: "`default`",
        take: |parameters, value| {
            let is_name = !value.is_empty() && value.len() <= 253;
            parameters.pool = is_name.then(|| value.to_owned())?;
            Some(())
        },
    },
    Parameter {
        name: REPLICAS,
        rule: "1, 3 or 5",
        default: "3",
        take: |parameters, value| {
            parameters.replicas = value.parse().ok().filter(|count| matches!(count, 1 | 3 | 5))?;
            Some(())
        },
    },
    Parameter {
        name: "encrypted",
        rule: "\"true\" or \"false\"",
        default: "\"false\"",
        take: |parameters, value| {
            parameters.encrypted = value.parse().ok()?;
            Some(())
        },
    },
    Parameter {
        name: "iops",
        rule: "IOPS, such as \"5000\"",
        default: "no limit",
        take: |parameters, value| {
            parameters.limits.iops = Some(value.parse().ok()?);
            Some(())
        },
    },
    Parameter {
        name: "bandwidth",
        rule: "bytes per second, such as \"200MiB\"",
        default: "no limit",
        take: |parameters, value| {
            parameters.limits.bytes_per_s = Some(bytes(value)?);
            Some(())
        },
    },
    Parameter {
        name: "iopsPerGiB",
        rule: "IOPS for each GiB of the volume, such as \"50\"; the lower one counts where `iops` is set, too",
        default: "no limit",
        take: |parameters, value| {
            parameters.per_gib.iops = Some(more_than_none(value.parse().ok()?)?);
            Some(())
        },
    },
    Parameter {
        name: "bandwidthPerGiB",
        rule: "the same for bytes per second, such as \"1MiB\"",
        default: "no limit",
        take: |parameters, value| {
            parameters.per_gib.bytes_per_s = Some(more_than_none(bytes(value)?)?);
            Some(())
        },
    },
    Parameter {
        name: "mkfsOptions",
        rule: "further options of `mkfs.ext4`, `mkfs.xfs` or `mkfs.btrfs`, such as \"-i 8192\"",
        default: "none",
        take: |parameters, value| {
            value.clone_into(&mut parameters.mkfs_options);
            Some(())
        },
    },
    Parameter {
        name: "locality",
        rule: "\"preferred\"; \"follow\": a replica moves to the pod's node; or \"strict\": pods run only on nodes that have the volume's data",
        default: "\"preferred\"",
        take: |parameters, value| {
            parameters.terms.follows = value == "follow";
            parameters.is_local = match value {
                "strict" => true,
                "preferred" | "follow" => false,
                _ => return None,
            };
            Some(())
        },
    },
    Parameter {
        name: SPREAD,
        rule: "\"best\": replicas are as far apart as zones and racks allow, or \"strict\": refused if it would stop without one zone, or without one rack where there is one zone",
        default: "\"best\"",
        take: |parameters, value| {
            parameters.strict_spread = match value {
                "strict" => true,
                "best" => false,
                _ => return None,
            };
            Some(())
        },
    },
    Parameter {
        name: GROW_UP_TO,
        rule: "the size up to which a volume expands automatically, such as \"100Gi\"",
        default: "no growth",
        take: |parameters, value| {
            parameters.grow_bytes_max = Some(more_than_none(bytes(value)?)?);
            Some(())
        },
    },
    Parameter {
        name: SECTOR_SIZE,
        rule: "\"512\" or \"4096\": the device's logical sector size in bytes",
        default: "\"4096\"",
        take: |parameters, value| {
            parameters.sector_size = SectorSize::parse(value)?;
            Some(())
        },
    },
    Parameter {
        name: BIN_RETENTION,
        rule: "how long a deleted volume or snapshot stays in the bin, from \"0\" to \"365d\"",
        default: "\"3d\", or \"0\" if it is encrypted",
        take: |parameters, value| {
            parameters.bin_s = Some(parse_time(value).filter(|time| time.as_secs() <= BIN_S_MAX)?.as_secs());
            Some(())
        },
    },
    Parameter {
        name: RECOVERY_POINTS,
        rule: "\"true\" or \"false\": whether it can be reverted to a time",
        default: "\"false\"",
        take: |parameters, value| {
            parameters.recovery_points = Some(value.parse().ok()?);
            Some(())
        },
    },
    Parameter {
        name: "keyName",
        rule: "the master key of an encrypted volume",
        default: "the StorageCluster's",
        take: |parameters, value| {
            parameters.key_name = (!value.is_empty()).then(|| value.to_owned())?;
            Some(())
        },
    },
    Parameter {
        name: "zones",
        rule: "the zones that replicas may be in, such as \"a,b,c\"",
        default: "any",
        take: |parameters, value| {
            parameters.terms.zones = value.split(',').map(|zone| zone.trim().to_owned()).collect();
            Some(())
        },
    },
    Parameter {
        name: "coldPool",
        rule: "the StoragePool that an idle volume moves to",
        default: "none",
        take: |parameters, value| {
            parameters.terms.cold_pool = (!value.is_empty()).then(|| value.to_owned())?;
            Some(())
        },
    },
    Parameter {
        name: "coldAfter",
        rule: "the time without a request until then, such as \"14d\"; it needs metering",
        default: "never",
        take: |parameters, value| {
            parameters.terms.cold_after_s = more_than_none(parse_time(value)?.as_secs())?;
            Some(())
        },
    },
    Parameter {
        name: "sleepTarget",
        rule: "the BackupTarget that an unused volume sleeps in",
        default: "none",
        take: |parameters, value| {
            parameters.terms.sleep_target = (!value.is_empty()).then(|| value.to_owned())?;
            Some(())
        },
    },
    Parameter {
        name: "sleepAfter",
        rule: "the time without a pod until then, such as \"60d\"; it needs metering",
        default: "never",
        take: |parameters, value| {
            parameters.terms.sleep_after_s = more_than_none(parse_time(value)?.as_secs())?;
            Some(())
        },
    },
];

/// What an attributes class can have.
const MUTABLE: [&str; 7] = [
    POOL,
    REPLICAS,
    "iops",
    "bandwidth",
    SPREAD,
    BIN_RETENTION,
    RECOVERY_POINTS,
];
const BIN_RETENTION: &str = "binRetention";
/// The name of the parameter for the number of replicas.
pub(super) const REPLICAS: &str = "replicas";
pub(super) const POOL: &str = "pool";
pub(super) const SPREAD: &str = "spread";
/// Also the key in a volume's context, where the operator finds it.
pub(super) const GROW_UP_TO: &str = "growUpTo";
/// Labels that keep a class's limits for each GiB, since CSI passes no class when a volume grows: `EACH`, or `EACH,MOST`.
pub(super) const IOPS_RATE: &str = "cairn.storage/iops-per-gib";
pub(super) const BANDWIDTH_RATE: &str = "cairn.storage/bandwidth-per-gib";

impl Parameters {
    /// Reads a class's parameters.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for one that does not exist, with those that do, and for a value that is none, with what it may be.
    pub(crate) fn read(given: &HashMap<String, String>) -> Result<Self, Status> {
        let mut parameters = Self::default();
        let own = given.iter().filter(|(name, _)| !name.starts_with(SIDECARS));
        for (name, value) in own {
            let Some(parameter) = PARAMETERS.iter().find(|parameter| parameter.name == name) else {
                let there = PARAMETERS.map(|parameter| parameter.name).join(", ");
                return Err(Status::invalid_argument(format!(
                    "the storage class has a parameter '{name}', which does not exist: valid parameters are {there} and {SIDECARS}fstype"
                )));
            };
            (parameter.take)(&mut parameters, value).ok_or_else(|| {
                Status::invalid_argument(format!(
                    "the storage class's parameter {name} is '{value}': it must be {}; the default is {}",
                    parameter.rule, parameter.default
                ))
            })?;
        }
        parameters.check_pairs()?;
        let namespace: Option<&String> = ["pod.namespace", "pvc/namespace"]
            .iter()
            .find_map(|key| given.get(&format!("{SIDECARS}{key}")));
        parameters.terms.tenant = namespace.cloned().unwrap_or_default();
        let limits = parameters.limits.check();
        limits.map_err(|error| Status::invalid_argument(format!("the storage class's parameter {error}")))?;
        Ok(parameters)
    }

    /// Takes an attributes class's parameters, which can change while a volume is used. They win over the storage class's.
    ///
    /// # Errors
    /// As for [`Self::read`]; nothing is to be done then.
    pub(crate) fn change(&mut self, given: &HashMap<String, String>) -> Result<(), Status> {
        for (name, value) in given.iter().filter(|(name, _)| !name.starts_with(SIDECARS)) {
            if !MUTABLE.contains(&name.as_str()) {
                return Err(Status::invalid_argument(format!(
                    "the parameter '{name}' cannot be changed: {} can",
                    MUTABLE.join(", ")
                )));
            }
            let changed = Self::read(&HashMap::from([(name.clone(), value.clone())]))?;
            match name.as_str() {
                REPLICAS => self.replicas = changed.replicas,
                POOL => self.pool = changed.pool,
                SPREAD => self.strict_spread = changed.strict_spread,
                BIN_RETENTION => self.bin_s = changed.bin_s,
                RECOVERY_POINTS => self.recovery_points = changed.recovery_points,
                _ => {}
            }
            if changed.limits.iops.is_some() {
                (self.limits.iops, self.per_gib.iops) = (changed.limits.iops, None);
            }
            if changed.limits.bytes_per_s.is_some() {
                (self.limits.bytes_per_s, self.per_gib.bytes_per_s) = (changed.limits.bytes_per_s, None);
            }
        }
        Ok(())
    }

    /// The labels from which [`Self::of_rates`] has the limits for each GiB again.
    pub(super) fn rates(&self) -> [(&'static str, String); 2] {
        let rate = |each: Option<u64>, most: Option<u64>| match (each, most) {
            (Some(each), Some(most)) => format!("{each},{most}"),
            (Some(each), None) => each.to_string(),
            (None, _) => String::new(),
        };
        [
            (IOPS_RATE, rate(self.per_gib.iops, self.limits.iops)),
            (BANDWIDTH_RATE, rate(self.per_gib.bytes_per_s, self.limits.bytes_per_s)),
        ]
    }

    /// With those limits only that follow a volume's size, by its labels.
    pub(super) fn of_rates(labels: &HashMap<String, String>) -> Self {
        let rate = |key: &str| -> (Option<u64>, Option<u64>) {
            let parts = labels.get(key).into_iter().flat_map(|rate| rate.split(','));
            let mut numbers = parts.map_while(|part| part.parse().ok()).fuse();
            (numbers.next(), numbers.next())
        };
        let mut parameters = Self::default();
        (parameters.per_gib.iops, parameters.limits.iops) = rate(IOPS_RATE);
        (parameters.per_gib.bytes_per_s, parameters.limits.bytes_per_s) = rate(BANDWIDTH_RATE);
        parameters
    }

    /// The limits of a volume of this size, as the control API has them.
    pub(crate) fn limits(&self, size_bytes: u64) -> api::VolumeLimits {
        let gib = size_bytes.div_ceil(1 << 30);
        let least = |whole: Option<u64>, each: Option<u64>, range: &RangeInclusive<u64>| {
            let scaled = each.map(|each| each.saturating_mul(gib).clamp(*range.start(), *range.end()));
            whole.into_iter().chain(scaled).min().unwrap_or(0)
        };
        api::VolumeLimits {
            iops: least(self.limits.iops, self.per_gib.iops, &IOPS_RANGE),
            bytes_per_s: least(self.limits.bytes_per_s, self.per_gib.bytes_per_s, &BYTES_PER_S_RANGE),
            burst_ms: Some(BURST_MS_DEFAULT),
        }
    }

    fn check_pairs(&self) -> Result<(), Status> {
        let terms: &api::VolumeTerms = &self.terms;
        let rules: [(bool, &str); 4] = [
            (
                self.key_name.is_empty() || self.encrypted,
                "keyName needs encrypted: \"true\"",
            ),
            (
                terms.cold_pool.is_empty() == (terms.cold_after_s == 0),
                "set both coldPool and coldAfter",
            ),
            (
                terms.sleep_target.is_empty() == (terms.sleep_after_s == 0),
                "set both sleepTarget and sleepAfter",
            ),
            (
                terms.cold_pool.is_empty() || !self.is_local,
                "coldPool moves a volume, which locality \"strict\" forbids",
            ),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, rule)| {
            Err(Status::invalid_argument(format!(
                "the storage class's parameters do not go together: {rule}"
            )))
        })
    }

    /// The terms for a creation. Those that promise something wait for the end of an upgrade: an older engine would ignore them.
    pub(crate) async fn agreed_terms(&self, engines: &Engines) -> Result<Option<api::VolumeTerms>, Status> {
        let plain: api::VolumeTerms = api::VolumeTerms {
            tenant: self.terms.tenant.clone(),
            ..Default::default()
        };
        if self.terms != plain
            && let Some(engine) = engines.engine_without(Feature::Tenancy).await?
        {
            return Err(Status::unavailable(format!(
                "zones, locality \"follow\" and cold data wait until engine '{engine}' is upgraded"
            )));
        }
        Ok(Some(self.terms.clone()).filter(|terms| *terms != api::VolumeTerms::default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &[(&str, &str)]) -> Result<Parameters, String> {
        let given = given
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Parameters::read(&given.collect()).map_err(|status| status.message().to_owned())
    }

    /// The page that has the table, and what stands before and behind it.
    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/kubernetes/storage-classes.md");
    const BEFORE: &str = "csi-driver. -->\n";
    const BEHIND: &str = "<!-- Until here. -->";

    #[test]
    fn the_page_about_storage_classes_has_every_parameter() {
        let mut table = "| parameter | value | if it is missing | can change |\n|---|---|---|---|\n".to_owned();
        for Parameter {
            name, rule, default, ..
        } in PARAMETERS
        {
            let can_change = if MUTABLE.contains(&name) { "yes" } else { "" };
            table.push_str(&format!("| `{name}` | {rule} | {default} | {can_change} |\n"));
        }
        let page = std::fs::read_to_string(PAGE).unwrap();
        let (before, rest) = page.split_once(BEFORE).unwrap();
        let (found, behind) = rest.split_once(BEHIND).unwrap();
        if found != table {
            std::fs::write(PAGE, format!("{before}{BEFORE}{table}{BEHIND}{behind}")).unwrap();
            panic!("docs/kubernetes/storage-classes.md had another table: it is written now, to be committed");
        }
    }

    #[test]
    fn everything_can_be_set() {
        let read = read(&[
            ("pool", "fast"),
            ("replicas", "1"),
            ("encrypted", "true"),
            ("iops", "5000"),
            ("bandwidth", "200Mi"),
            ("csi.storage.k8s.io/pvc/name", "data-db-0"),
        ]);
        let limits = VolumeLimits {
            iops: Some(5000),
            bytes_per_s: Some(200 << 20),
            ..VolumeLimits::default()
        };
        let wanted = Parameters {
            pool: "fast".to_owned(),
            replicas: 1,
            encrypted: true,
            limits,
            ..Parameters::default()
        };
        assert_eq!(read, Ok(wanted));
    }

    #[test]
    fn what_an_attributes_class_says_wins_and_the_rest_stays() {
        let mut parameters = read(&[("iops", "5000"), ("bandwidth", "200MiB")]).unwrap();
        let given = |name: &str, value: &str| HashMap::from([(name.to_owned(), value.to_owned())]);
        parameters.change(&given("iops", "100")).unwrap();
        let limits = parameters.limits(1 << 40);
        assert_eq!((limits.iops, limits.bytes_per_s), (100, 200 << 20));
        let refused = parameters.change(&given("encrypted", "true")).unwrap_err();
        assert_eq!(
            refused.message(),
            "the parameter 'encrypted' cannot be changed: pool, replicas, iops, bandwidth, spread, binRetention, recoveryPoints can"
        );
    }

    #[test]
    fn a_larger_volume_may_do_more_up_to_a_limit() {
        let of = |given: &[(&str, &str)], gib: u64| {
            let limits = read(given).unwrap().limits(gib << 30);
            (limits.iops, limits.bytes_per_s)
        };
        let class = [("iopsPerGiB", "50"), ("iops", "3000"), ("bandwidthPerGiB", "512KiB")];
        assert_eq!(of(&class, 10), (500, 5 << 20));
        assert_eq!(of(&class, 100), (3000, 50 << 20));
        assert_eq!(of(&[("iopsPerGiB", "1")], 1), (10, 0), "the least that there is");
        let mut parameters = read(&class).unwrap();
        let changed = HashMap::from([("iops".to_owned(), "9000".to_owned())]);
        parameters.change(&changed).unwrap();
        assert_eq!(parameters.limits(10 << 30).iops, 9000, "an attributes class wins");
    }

    #[test]
    fn what_does_not_exist_is_refused_with_what_does() {
        assert_eq!(
            read(&[("replica", "3")]).unwrap_err(),
            "the storage class has a parameter 'replica', which does not exist: valid parameters are pool, replicas, encrypted, iops, \
             bandwidth, iopsPerGiB, bandwidthPerGiB, mkfsOptions, locality, spread, growUpTo, sectorSize, binRetention, \
             recoveryPoints, keyName, zones, coldPool, coldAfter, sleepTarget, sleepAfter and csi.storage.k8s.io/fstype"
        );
    }

    #[test]
    fn a_value_that_is_none_is_refused_with_what_it_may_be() {
        for (name, value, said) in [
            ("replicas", "2", "it must be 1, 3 or 5"),
            ("encrypted", "yes", "it must be \"true\" or \"false\""),
            ("iops", "fast", "it must be IOPS"),
            ("iops", "1", "iops is 1: the IOPS limit must be 10 to"),
            (
                "bandwidth",
                "1KiB",
                "bandwidth is 1 KiB: the bandwidth limit must be 1 MiB to",
            ),
            ("spread", "wide", "it must be \"best\""),
            ("sectorSize", "1024", "it must be \"512\" or \"4096\""),
            ("growUpTo", "much", "it must be the size"),
            ("pool", "", "it must be the name of a StoragePool"),
            (
                "locality",
                "near",
                "it must be \"preferred\"; \"follow\": a replica moves to the pod's node; or \"strict\"",
            ),
            ("iopsPerGiB", "0", "it must be IOPS for each GiB"),
        ] {
            let refused = read(&[(name, value)]).unwrap_err();
            assert!(refused.contains(said), "{name}={value}: {refused}");
        }
    }
}

//! Parses StorageClass parameters: the volume settings in [`SETTINGS`], and the driver's own.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use cairn_api::control as api;
use cairn_api::limits::{BYTES_PER_S_RANGE, IOPS_RANGE};
use cairn_api::spec::syntax::PerGib;
use cairn_api::spec::{Parameter, SETTINGS, Setting, VolumeSpec};
use cairn_api::units::ByteSize;
use tonic::Status;

use crate::capability::MKFS_OPTIONS;
use crate::sector::SectorSize;

/// The prefix of the parameters that belong to the sidecars, such as the names of the PVC and the PersistentVolume.
pub(super) const SIDECARS: &str = "csi.storage.k8s.io/";
/// The parameter that bounds automatic expansion. It is also a key of the volume context, for the operator.
pub(super) const GROW_UP_TO: &str = "growUpTo";

/// The parsed parameters of a StorageClass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Parameters {
    /// The volume's settings. The class decides every setting that has a parameter, even for a clone.
    pub(crate) spec: VolumeSpec,
    pub(crate) mkfs_options: String,
    /// Whether pods run only where the volume's data is.
    pub(crate) is_local: bool,
    /// The size up to which the PVC is expanded automatically when its filesystem is nearly full.
    pub(crate) grow_bytes_max: Option<u64>,
}

/// A class's parameters, without those that belong to the sidecars.
pub(super) fn own(given: &HashMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    let all = given.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    all.filter(|(name, _)| !name.starts_with(SIDECARS))
}

fn names(is_meant: fn(&Setting) -> bool) -> String {
    let meant = SETTINGS.iter().filter(|setting| is_meant(setting));
    Vec::from_iter(meant.filter_map(|setting| setting.parameter.name())).join(", ")
}

const fn is_mutable(setting: &Setting) -> bool {
    matches!(setting.parameter, Parameter::Mutable(_))
}

/// Parses a VolumeAttributesClass. An IOPS or bandwidth limit that it sets stops scaling with the volume's size. An
/// immutable parameter or an invalid value gives `INVALID_ARGUMENT`.
pub(super) fn attributes(given: &HashMap<String, String>) -> Result<VolumeSpec, Status> {
    let mut named = Parameters::default();
    // No sidecar acts on the keys of an attributes class, whatever their prefix. The resizer may add these.
    let is_added = |name: &str| {
        matches!(
            name.strip_prefix(SIDECARS),
            Some("pvc/name" | "pvc/namespace" | "pv/name")
        )
    };
    for (name, value) in given.iter().filter(|(name, _)| !is_added(name)) {
        if !SETTINGS
            .iter()
            .any(|setting| is_mutable(setting) && setting.parameter.name() == Some(name))
        {
            return Err(Status::invalid_argument(format!(
                "the parameter '{name}' cannot be changed: {} can",
                names(is_mutable)
            )));
        }
        named.set(name, value)?;
    }
    Ok(named.spec.with_fixed_limits())
}

/// The IOPS and bandwidth limits that the per-GiB rates in `spec` give a volume of this size.
pub(super) fn scaled_limits(spec: &VolumeSpec, size_bytes: u64) -> VolumeSpec {
    let scale = |rate: Option<Option<PerGib>>, range: RangeInclusive<u64>| {
        let PerGib { each, most } = rate.flatten()?;
        let scaled: u64 = each.saturating_mul(size_bytes.div_ceil(1 << 30));
        Some(Some(
            scaled.clamp(*range.start(), *range.end()).min(most.unwrap_or(u64::MAX)),
        ))
    };
    VolumeSpec {
        iops: scale(spec.iops_per_gib, IOPS_RANGE),
        bandwidth: scale(spec.bandwidth_per_gib, BYTES_PER_S_RANGE),
        ..VolumeSpec::default()
    }
}

impl Parameters {
    /// Parses a StorageClass's parameters. An unknown name or an invalid value gives `INVALID_ARGUMENT`, with what is
    /// allowed.
    pub(crate) fn read(given: &HashMap<String, String>) -> Result<Self, Status> {
        let mut parameters = Self {
            spec: VolumeSpec::defaults().only(|setting| setting.parameter != Parameter::Absent),
            ..Self::default()
        };
        own(given).try_for_each(|(name, value)| parameters.set(name, value))?;
        parameters.check_pairs()?;
        let spec: &mut VolumeSpec = &mut parameters.spec;
        let namespace: Option<&String> = ["pod.namespace", "pvc/namespace"]
            .iter()
            .find_map(|key| given.get(&format!("{SIDECARS}{key}")));
        spec.tenant = namespace.cloned();
        // CSI passes no class when a volume is expanded, so each per-GiB rate stores the class's limit as its cap.
        for (rate, limit) in [
            (&mut spec.iops_per_gib, spec.iops),
            (&mut spec.bandwidth_per_gib, spec.bandwidth),
        ] {
            if let Some(Some(rate)) = rate {
                rate.most = limit.flatten();
            }
        }
        Ok(parameters)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), Status> {
        let setting: Option<&Setting> = SETTINGS.iter().find(|setting| setting.parameter.name() == Some(name));
        let taken: Result<(), String> = match (name, value, setting) {
            (MKFS_OPTIONS, ..) => {
                value.clone_into(&mut self.mkfs_options);
                Ok(())
            }
            (GROW_UP_TO, ..) => match value.parse() {
                Ok(ByteSize(bytes @ 1..)) => {
                    self.grow_bytes_max = Some(bytes);
                    Ok(())
                }
                _ => Err("write the size up to which a volume expands, such as 100Gi".to_owned()),
            },
            ("locality", "strict", _) => {
                self.is_local = true;
                Ok(())
            }
            ("locality", _, Some(setting)) => {
                (setting.set)(&mut self.spec, value).map_err(|_| "write preferred, follow or strict".to_owned())
            }
            (_, "", Some(_)) => Err("give it a value, or leave it out".to_owned()),
            // A thousands separator is refused: "1,000" would be parsed as a rate of 1 with a cap of 0.
            ("iopsPerGiB" | "bandwidthPerGiB", ..) if value.contains(',') => Err("write one amount".to_owned()),
            (_, _, Some(setting)) => (setting.set)(&mut self.spec, value),
            (_, _, None) => {
                return Err(Status::invalid_argument(format!(
                    "the storage class has a parameter '{name}', which does not exist: valid parameters are {}, {MKFS_OPTIONS}, {GROW_UP_TO} and {SIDECARS}fstype",
                    names(|_| true)
                )));
            }
        };
        taken.map_err(|rule| {
            Status::invalid_argument(format!("the storage class's parameter {name} is '{value}': {rule}"))
        })
    }

    fn check_pairs(&self) -> Result<(), Status> {
        let terms: api::VolumeTerms = self.spec.terms();
        let rules: [(bool, &str); 4] = [
            (
                !self.names_key() || self.spec.encrypted == Some(true),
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

    pub(crate) fn names_key(&self) -> bool {
        self.spec.key_name.as_ref().is_some_and(|name| !name.is_empty())
    }

    /// Whether the class sets zones, a replica that follows its pod, or a policy for cold data.
    pub(crate) fn has_policies(&self) -> bool {
        let terms = api::VolumeTerms {
            tenant: String::new(),
            ..self.spec.terms()
        };
        terms != api::VolumeTerms::default()
    }

    pub(crate) fn sector_size(&self) -> SectorSize {
        SectorSize::of_spec(&self.spec)
    }

    /// The settings of a volume of this size.
    pub(crate) fn spec_for(&self, size_bytes: u64) -> VolumeSpec {
        VolumeSpec {
            size_bytes: Some(size_bytes),
            ..scaled_limits(&self.spec, size_bytes).or(&self.spec)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(given: &[(&str, &str)]) -> HashMap<String, String> {
        let pairs = given
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        pairs.collect()
    }

    fn read(given: &[(&str, &str)]) -> Result<Parameters, String> {
        Parameters::read(&map(given)).map_err(|status| status.message().to_owned())
    }

    /// The page that has the table, and what stands before and behind it.
    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/kubernetes/storage-classes.md");
    const BEFORE: &str = "csi-driver. -->\n";
    const BEHIND: &str = "<!-- Until here. -->";
    const OWN_ROWS: &str = "| `mkfsOptions` | Further options of `mkfs.ext4`, `mkfs.xfs` or `mkfs.btrfs`, such as \"-i 8192\". | |  |\n\
        | `growUpTo` | The size up to which a volume expands automatically, such as 100Gi. | |  |\n";

    #[test]
    fn the_page_about_storage_classes_has_every_parameter() {
        let mut table = "| parameter | value | default | can change |\n|---|---|---|---|\n".to_owned();
        for (setting, name) in SETTINGS.iter().filter_map(|own| Some((own, own.parameter.name()?))) {
            let can_change: &str = if is_mutable(setting) { "yes" } else { "" };
            let help: String = match name {
                "locality" => format!(
                    "{} With `strict`, pods run only on nodes that have its data.",
                    setting.help
                ),
                _ => setting.help.replace("'' for", "leave it out for"),
            };
            let default: &str = setting.default.unwrap_or_default();
            table.push_str(&format!("| `{name}` | {help} | {default} | {can_change} |\n"));
        }
        table.push_str(OWN_ROWS);
        let page = std::fs::read_to_string(PAGE).unwrap();
        let (before, rest) = page.split_once(BEFORE).unwrap();
        let (found, behind) = rest.split_once(BEHIND).unwrap();
        if found != table {
            std::fs::write(PAGE, format!("{before}{BEFORE}{table}{BEHIND}{behind}")).unwrap();
            panic!("docs/kubernetes/storage-classes.md had another table: it is written now, to be committed");
        }
    }

    #[test]
    fn every_released_parameter_is_read() {
        let class: &str = "pool=fast replicas=1 encrypted=true iops=5000 bandwidth=200Mi iopsPerGiB=50 bandwidthPerGiB=1MiB \
            mkfsOptions=-F locality=follow spread=strict growUpTo=1Gi sectorSize=512 binRetention=0 recoveryPoints=true keyName=k \
            zones=b,a coldPool=hdd coldAfter=14d sleepTarget=vault sleepAfter=60d csi.storage.k8s.io/pvc/namespace=shop";
        let read: Parameters = read(&Vec::from_iter(
            class.split(' ').filter_map(|word| word.split_once('=')),
        ))
        .unwrap();
        assert_eq!(
            read.spec.to_string(),
            "pool 'fast', replicas '1', witness-full 'wait', spread 'strict', zones 'a,b', locality 'follow', encrypted 'true', \
             key-name 'k', iops '5000', bandwidth '209715200', iops-per-gib '50,5000', bandwidth-per-gib '1048576,209715200', \
             sector-size '512', bin '0s', points 'true', tenant 'shop', cold-pool 'hdd', cold-after '14d', sleep-target 'vault', \
             sleep-after '60d'"
        );
        assert_eq!((read.mkfs_options.as_str(), read.grow_bytes_max), ("-F", Some(1 << 30)));
    }

    #[test]
    fn what_an_attributes_class_says_wins_and_the_rest_stays() {
        let mut class: Parameters = read(&[("iopsPerGiB", "50"), ("bandwidth", "200MiB")]).unwrap();
        class.spec = attributes(&map(&[("iops", "9000")])).unwrap().or(&class.spec);
        let limits: api::VolumeLimits = class.spec_for(10 << 30).limits().unwrap();
        assert_eq!((limits.iops, limits.bytes_per_s), (9000, 200 << 20));
        assert_eq!(
            attributes(&map(&[("encrypted", "true")])).unwrap_err().message(),
            "the parameter 'encrypted' cannot be changed: pool, replicas, witnessFull, spread, iops, bandwidth, binRetention, recoveryPoints can"
        );
    }

    #[test]
    fn an_attributes_class_cannot_choose_a_filesystem() {
        assert!(attributes(&map(&[("csi.storage.k8s.io/fstype", "xfs")])).is_err());
        assert!(attributes(&map(&[("csi.storage.k8s.io/pvc/name", "data")])).is_ok());
    }

    #[test]
    fn a_larger_volume_may_do_more_up_to_a_limit() {
        let of = |given: &[(&str, &str)], gib: u64| {
            let limits = read(given).unwrap().spec_for(gib << 30).limits().unwrap();
            (limits.iops, limits.bytes_per_s)
        };
        let class = [("iopsPerGiB", "50"), ("iops", "3000"), ("bandwidthPerGiB", "512KiB")];
        assert_eq!(of(&class, 10), (500, 5 << 20));
        assert_eq!(of(&class, 100), (3000, 50 << 20));
        assert_eq!(of(&[("iopsPerGiB", "1")], 1), (10, 0), "the least that there is");
    }

    #[test]
    fn what_is_wrong_is_refused_with_what_is_allowed() {
        for (name, value, said) in [
            (
                "replica",
                "3",
                "does not exist: valid parameters are pool, replicas, witnessFull, spread",
            ),
            ("tenant", "other", "does not exist"),
            ("replicas", "4", "parameter replicas is '4': a volume has 1, 2, 3 or 5"),
            ("encrypted", "maybe", "write true or false"),
            ("iops", "fast", "not a valid number of IOPS"),
            ("iops", "1", "the IOPS limit must be 10 to"),
            ("bandwidth", "1KiB", "the bandwidth limit must be 1 MiB to"),
            ("spread", "wide", "write best or strict"),
            ("sectorSize", "1024", "512 or 4096"),
            ("growUpTo", "much", "write the size"),
            ("pool", "", "give it a value"),
            ("locality", "near", "write preferred, follow or strict"),
            ("iopsPerGiB", "0", "above 0"),
            ("iopsPerGiB", "1,000", "write one amount"),
        ] {
            let refused = read(&[(name, value)]).unwrap_err();
            assert!(refused.contains(said), "{name}={value}: {refused}");
        }
    }
}

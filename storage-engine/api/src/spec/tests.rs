//! The table is consistent, and no setting is lost between its forms.

use std::fmt::Write as _;

use super::{Inheritance, Mutability, PLACEMENTS, SETTINGS, VolumeSpec};

/// A value other than the default for each setting.
const CHOSEN: &str = "size=1Gi pool=fast replicas=5 spread=strict zones=b,a locality=follow encrypted=true key-name=k \
    iops=500 bandwidth=2Mi burst=2s iops-per-gib=50,3000 bandwidth-per-gib=1Mi sector-size=512 bin=7d points=on tenant=shop \
    cold-pool=hdd cold-after=14d sleep-target=vault sleep-after=90m witness-full=alone label:team=red";

fn parse(words: &str) -> Result<VolumeSpec, String> {
    VolumeSpec::parse(words.split_whitespace().filter_map(|word| word.split_once('=')))
}

#[test]
fn every_setting_survives_its_text_and_has_a_default_in_that_form() {
    let (chosen, defaults): (VolumeSpec, VolumeSpec) = (parse(CHOSEN).unwrap(), VolumeSpec::defaults());
    for setting in SETTINGS {
        assert_eq!((setting.get)(&defaults).as_deref(), setting.default, "{}", setting.name);
        assert!((setting.get)(&chosen).is_some(), "the test lacks {}", setting.name);
    }
    assert_eq!(chosen.changes_from(&defaults), chosen);
    assert_eq!(VolumeSpec::parse(chosen.texts()), Ok(chosen));
}

#[test]
fn settings_are_kept_in_the_labels_that_released_drivers_read() {
    let stored = parse(CHOSEN).unwrap().stored_labels();
    let pairs: Vec<String> = stored.iter().map(|(key, value)| format!("{key}={value}")).collect();
    assert_eq!(
        pairs.join(" "),
        "cairn.storage/bandwidth-per-gib=1048576 cairn.storage/iops-per-gib=50,3000 cairn.storage/sector-size=512 \
         cairn.storage/witness-full=alone team=red"
    );
    assert_eq!(VolumeSpec::from_labels(&stored).stored_labels(), stored);
    assert!(VolumeSpec::defaults().stored_labels().values().all(String::is_empty));
}

#[test]
fn what_is_named_wins_and_only_differences_are_changes() {
    let present: VolumeSpec = parse("iops=500 tenant=shop label:a=1 label:b=2").unwrap();
    let named: VolumeSpec = parse("iops=none tenant=shop label:a= label:b=2 label:c=").unwrap();
    assert_eq!(Ok(named.changes_from(&present)), parse("iops=none label:a="));
    assert_eq!(
        Ok(parse("iops=none label:a=").unwrap().or(&present)),
        parse("iops=none tenant=shop label:a= label:b=2")
    );
}

#[test]
fn a_request_refuses_what_a_stored_specification_skips() {
    for (words, said) in [
        (
            "colour=red",
            "'colour' is not a setting of a volume: choose from size, pool",
        ),
        ("replicas=4", "replicas is '4': a volume has 1, 2, 3 or 5"),
        ("bin=366d", "at most 365d"),
        ("label:cairn.storage/copy=x", "is not a setting"),
    ] {
        let refusal: String = parse(words).unwrap_err();
        assert!(refusal.contains(said), "{refusal}");
        assert!(VolumeSpec::read_known(words.split_once('=')).is_empty());
    }
}

#[test]
fn every_placement_is_in_a_group_or_named_by_the_worker() {
    let placements = SETTINGS.iter().filter(|own| own.inheritance == Inheritance::Placement);
    let names = placements.map(|own| own.name);
    let others: Vec<&str> = names.filter(|name| !PLACEMENTS.concat().contains(name)).collect();
    assert_eq!(others, ["replicas", "key-name"]);
}

#[test]
fn the_reference_has_every_setting() {
    let mut table: String =
        "| setting | StorageClass | default | changed by | restore and standby |\n|---|---|---|---|---|\n".to_owned();
    for setting in SETTINGS {
        let changed_by: String = match (setting.mutability, setting.has_flag()) {
            (Mutability::Fixed, _) => "nothing".to_owned(),
            (Mutability::InPlace, false) => "the CSI driver".to_owned(),
            (Mutability::InPlace, true) => "`cairn volume set`".to_owned(),
            (Mutability::By(command), _) => format!("`{command}`"),
        };
        let inherited: &str = match setting.inheritance {
            Inheritance::Always => "always",
            Inheritance::Placement => "placement",
        };
        let parameter: String = setting
            .parameter
            .name()
            .map(|name| format!("`{name}`"))
            .unwrap_or_default();
        let (name, default): (&str, &str) = (setting.name, setting.default.unwrap_or("required"));
        writeln!(
            table,
            "| `{name}` | {parameter} | {default} | {changed_by} | {inherited} |"
        )
        .unwrap();
    }
    crate::reference_pages::require_table("volume-settings.md", &table);
}

#[cfg(feature = "grpc")]
#[test]
fn the_plain_fields_of_a_creation_name_only_what_they_set() {
    use crate::control::{CreateVolumeRequest, VolumeLimits, VolumeTerms};

    assert!(VolumeSpec::from_fields(&CreateVolumeRequest::default()).is_empty());
    let request = CreateVolumeRequest {
        size_bytes: 1 << 30,
        replicas: 2,
        pool: "fast".to_owned(),
        strict_spread: true,
        encrypted: true,
        key_name: "k".to_owned(),
        limits: Some(VolumeLimits {
            iops: 500,
            bytes_per_s: 0,
            burst_ms: Some(0),
        }),
        terms: Some(VolumeTerms {
            zones: ["b", "a", "b"].map(str::to_owned).into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let named = "size=1Gi replicas=2 pool=fast spread=strict encrypted=true key-name=k iops=500 burst=0s zones=a,b \
        tenant= locality=preferred cold-pool= cold-after=0s sleep-target= sleep-after=0s";
    assert_eq!(Ok(VolumeSpec::from_fields(&request)), parse(named));
}

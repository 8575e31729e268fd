//! The checked-in CRDs, and their validation rules, evaluated as the API server does.

use std::path::Path;

use serde_json::json;

use super::*;

#[test]
fn what_is_checked_in_is_what_the_types_say() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    // A chart can only hold what is in its own folder.
    for dir in ["crds", "charts/cairn/files/crds"] {
        for (name, definition) in all() {
            let there = std::fs::read_to_string(root.join(dir).join(name)).unwrap_or_default();
            assert!(
                there == text(&definition).unwrap(),
                "{dir}/{name} is not fresh: run `cargo xtask crdgen`"
            );
        }
    }
}

#[test]
fn the_manual_removes_every_definition() {
    let page: &str = include_str!("../../../docs/operations/uninstall.md");
    for (_, definition) in all() {
        let name: String = definition.metadata.name.unwrap();
        assert!(page.split_whitespace().any(|word| word == name), "{name} is left");
    }
}

fn cluster(name: &str, change: impl FnOnce(&mut StorageClusterSpec)) -> Result<(), String> {
    let mut spec = StorageClusterSpec::default();
    change(&mut spec);
    let object = StorageCluster::new(name, spec);
    object.validate_cel().map_err(|errors| format!("{errors:?}"))
}

fn encryption(secret_name: Option<&str>, vault: Option<Vault>) -> Encryption {
    Encryption {
        kms: None,
        key_name: "main".to_owned(),
        secret_name: secret_name.map(str::to_owned),
        vault,
    }
}

#[test]
fn a_cluster_that_cannot_be_is_refused_with_what_to_write_instead() {
    assert_eq!(cluster("cairn", |_| ()), Ok(()));
    for (result, words) in [
        (cluster("other", |_| ()), "name it cairn"),
        (cluster("cairn", |spec| spec.members = 2), "must be 1, 3 or 5"),
        (
            cluster("cairn", |spec| spec.image = Some("cairn:latest".to_owned())),
            "not :latest",
        ),
        (
            cluster("cairn", |spec| spec.log_level = "loud".to_owned()),
            "must be error, warn",
        ),
        (
            cluster("cairn", |spec| spec.encryption = Some(encryption(None, None))),
            "a Secret with master keys, or a Vault",
        ),
        (
            cluster("cairn", |spec| {
                let vault = Vault {
                    address: "http://vault:8200".to_owned(),
                    secret_name: "vault".to_owned(),
                    ..Vault::default()
                };
                spec.encryption = Some(encryption(Some("cairn-keys"), Some(vault)));
            }),
            "by https only",
        ),
    ] {
        let error = result.unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

fn pool(change: impl FnOnce(&mut DeviceSelector)) -> Result<(), String> {
    let mut spec = StoragePoolSpec::default();
    change(&mut spec.selector);
    let object = StoragePool::new("default", spec);
    object.validate_cel().map_err(|errors| format!("{errors:?}"))
}

#[test]
fn a_selector_that_cannot_match_is_refused_with_what_to_write_instead() {
    assert_eq!(pool(|_| ()), Ok(()));
    assert_eq!(pool(|selector| selector.min_size = Some("100Gi".to_owned())), Ok(()));
    for (result, words) in [
        (
            pool(|selector| selector.devices = vec!["sdb".to_owned()]),
            "by their path",
        ),
        (
            pool(|selector| selector.min_size = Some("100 GB".to_owned())),
            "a whole number with a unit",
        ),
        (
            pool(|selector| selector.max_size = Some("big".to_owned())),
            "a whole number with a unit",
        ),
    ] {
        let error = result.unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn a_schedule_that_keeps_nothing_is_refused() {
    let schedule = |name: &str, latest: u32| {
        let spec = SnapshotScheduleSpec {
            schedule: "0 * * * *".to_owned(),
            snapshot_class: "cairn".to_owned(),
            keep: Keep {
                latest,
                ..Keep::default()
            },
            ..SnapshotScheduleSpec::default()
        };
        let validated = SnapshotSchedule::new(name, spec).validate_cel();
        validated.map_err(|errors| format!("{errors:?}"))
    };
    assert_eq!(schedule("nightly", 1), Ok(()));
    assert!(
        schedule("nightly", 0)
            .unwrap_err()
            .contains("how many snapshots to keep")
    );
    assert!(schedule(&"x".repeat(64), 1).unwrap_err().contains("at most 63"));
}

#[test]
fn a_spec_that_no_volume_can_meet_is_refused() {
    for (spec, is_taken) in [
        (r#"{"replicas": 5, "iops": 0, "bandwidth": "200Mi"}"#, true),
        (r#"{"replicas": 2}"#, true),
        (r#"{"replicas": 4}"#, false),
        (r#"{"iops": 9}"#, false),
        (r#"{"bandwidth": "fast"}"#, false),
    ] {
        let volume = Volume::new("v", serde_json::from_str(spec).unwrap());
        assert_eq!(volume.validate_cel().is_ok(), is_taken, "{spec}");
    }
}

/// Kubernetes reads YAML 1.1, in which more words are booleans than in 1.2.
#[test]
fn what_could_be_mistaken_is_quoted_and_blocks_are_indented() {
    for text in ["yes", "on", "n", "1.5", "null", "a: b"] {
        let written: String = yaml(&json!({"a": {"b": [1, text]}})).unwrap();
        assert_eq!(
            written.replace('\'', "\""),
            format!("a:\n  b:\n    - 1\n    - \"{text}\"\n")
        );
    }
}

#[test]
fn a_pool_in_a_directory_keeps_off_the_system_and_off_devices() {
    let is_valid = |spec: Value| {
        StoragePool::new("p", serde_json::from_value(spec).unwrap())
            .validate_cel()
            .is_ok()
    };
    let at = |path: &str| {
        is_valid(json!({"directory": {"path": path, "size": "50%"}, "selector": {"nodeLabels": {"a": "b"}}}))
    };
    for path in [
        "/mnt/data/cairn/",
        "/data",
        "/var/mnt/x",
        "/var/lib/cairn-pools/x",
        "/library",
    ] {
        assert!(
            at(path) && crate::directories::mount_point(path.as_ref()).is_some(),
            "{path}"
        );
    }
    for path in [
        "/",
        "mnt",
        "/mnt/../etc",
        "/etc/x",
        "/var",
        "/var/lib/",
        "/var/lib/cairn/x",
        "/var/lib/kubelet/x",
        "/tmp",
    ] {
        assert!(!at(path), "{path}");
    }
    assert!(!crate::directories::OWN.into_iter().any(at));
    assert!(!is_valid(json!({"directory": {"size": "1Gi"}, "claim": true})));
    assert!(!is_valid(
        json!({"directory": {"size": "1Gi"}, "selector": {"devices": ["/dev/sdb"]}})
    ));
}

#[test]
fn disk_thresholds_are_compared_with_their_defaults() {
    let with = |engine: Value| cluster("cairn", |spec| spec.engine = serde_json::from_value(engine).unwrap());
    assert_eq!(with(json!({"warningPercent": 89})), Ok(()));
    assert!(with(json!({"warningPercent": 90})).is_err() && with(json!({"alarmPercent": 80})).is_err());
}

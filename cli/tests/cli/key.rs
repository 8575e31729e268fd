//! Encrypted volumes and their keys.

use cairn_api::control::{EngineMasterKeys, KeyServiceStatus, KeyStatus, MasterKeyUse};

use crate::engines::member;

#[test]
fn an_encrypted_volume_is_shown_with_its_master_key() {
    let fake = member();
    let shown = fake
        .run("volume create secret --size 1GiB --encrypted --key-name tenant-7")
        .ok();
    assert!(
        shown.contains("Encryption:   aes-256-xts\nMaster key:   tenant-7 version 1 (file)\n"),
        "{shown}"
    );
    fake.run("volume create open --size 1GiB").ok();
    assert!(!fake.run("volume show open").ok().contains("Master key"));
    assert_eq!(
        fake.run("volume list").ok(),
        "\
VOLUME   SIZE  REPLICAS  STATE  HEALTH   LEADER  ATTACHED TO  LIMITS  MASTER KEY
open    1 GiB         3  ready  healthy  1       -            -       -
secret  1 GiB         3  ready  healthy  1       -            -       tenant-7 version 1 (file)
"
    );
    let json = fake.run("-o json volume show secret").json();
    let expected = serde_json::json!({
        "cipher": "aes-256-xts", "service": "file", "key_name": "tenant-7", "key_version": 1, "erased": false,
    });
    assert_eq!(json["encryption"], expected);
}

#[test]
fn rewrapping_does_what_is_left_and_says_what_it_did() {
    let fake = member();
    assert_eq!(fake.run("volume rewrap --all").ok(), "No volume is encrypted.\n");
    for name in ["a", "b"] {
        fake.run(&format!("volume create {name} --size 1GiB --encrypted")).ok();
    }
    fake.run("volume create open --size 1GiB").ok();
    fake.state().master_version = 2;
    fake.run("volume rewrap b").ok();
    assert_eq!(
        fake.run("volume rewrap --all").ok(),
        "\
VOLUME  MASTER KEY             REWRAPPED
a       main version 2 (file)  now
b       main version 2 (file)  was already
"
    );
    let json = fake.run("-o json volume rewrap --all").json();
    assert_eq!(json["volumes"][0]["changed"], false);
    let refused = fake.run("volume rewrap open");
    refused.fails(1, "there is nothing to rewrap");
    assert_eq!(fake.run("volume rewrap none").code, 3);
}

#[test]
fn rewrapping_waits_until_every_engine_knows_the_new_master_key_and_takes_kept_snapshots_along() {
    let fake = member();
    fake.run("volume create gone --size 1GiB --encrypted").ok();
    let key = |version| MasterKeyUse {
        service: "file".to_owned(),
        key_name: "main".to_owned(),
        version,
        current: true,
        ..MasterKeyUse::default()
    };
    let of = |engine: &str, version| EngineMasterKeys {
        engine: engine.to_owned(),
        keys: vec![key(version)],
    };
    fake.state().keys = KeyStatus {
        engine: "a".to_owned(),
        keys: vec![key(1)],
        others: vec![of("b", 2), of("c", 2)],
        kept_volumes: vec!["gone".to_owned()],
        ..KeyStatus::default()
    };
    let refused = fake.run("volume rewrap --all");
    let words = "engine a does not know version 2 of master key 'main' yet";
    refused.fails(1, words);
    fake.state().keys.keys = vec![key(2)];
    let shown = fake.run("volume rewrap --all").ok();
    assert_eq!(
        shown.matches("gone").count(),
        2,
        "as a volume, and for its snapshots: {shown}"
    );
}

#[test]
fn the_keys_are_shown_with_what_depends_on_them() {
    let fake = member();
    let status = || fake.run("key status").ok();
    fake.state().keys.engine = "a".to_owned();
    assert_eq!(
        status(),
        "\
Engine:       a
Key service:  none: the configuration has no [encryption]
Default key:  -
"
    );
    let key = |version, volumes, current, problem: &str| MasterKeyUse {
        service: "file".to_owned(),
        key_name: "main".to_owned(),
        version,
        volumes,
        current,
        problem: problem.to_owned(),
    };
    fake.state().keys = KeyStatus {
        engine: "a".to_owned(),
        default_key: "main".to_owned(),
        services: vec![KeyServiceStatus {
            kind: "file".to_owned(),
            description: "file /etc/cairn/master-keys".to_owned(),
            wraps: true,
        }],
        keys: vec![
            key(1, 12, false, ""),
            key(2, 3, true, ""),
            key(0, 0, false, "its mode is 0644"),
        ],
        ..KeyStatus::default()
    };
    assert_eq!(
        status(),
        "\
Engine:       a
Key service:  file /etc/cairn/master-keys
Default key:  main

MASTER KEY  SERVICE  VERSION  VOLUMES  STATE
main        file           1       12  old: `cairn volume rewrap --all`
main        file           2        3  current
main        file           -        0  its mode is 0644
"
    );
    let json = fake.run("-o json key status").json();
    assert_eq!(json["keys"][2]["version"], serde_json::Value::Null);
}

//! Volumes, snapshots and a tenant with many kinds of records in the catalogue, which one release creates and another must find.

use anyhow::{Result, ensure};
use cairn_history::bulk;
use cairn_tests::Cluster;
use cairn_tests::nbd::Client;
use serde_json::{Value, json};

use crate::fleet::{self, cairn};

const DATA_BYTES: u32 = 256 << 10;
/// What is read from each export: the seed of its data. `%` stands for the inventory's name.
const EXPORTS: [(&str, u64); 6] = [
    ("%-data", 4),
    ("%-data@first", 1),
    ("%-data@both", 4),
    ("%-clone", 1),
    ("%-secret", 2),
    ("%-secret@both", 2),
];
/// Fields that the cluster chooses, and that no upgrade may change.
const STABLE: [(&str, &[&str]); 4] = [
    (
        "volume show %-data",
        &["volume_id", "pool", "spread", "limits", "labels", "zones"],
    ),
    ("volume show %-secret", &["volume_id", "encryption"]),
    (
        "snapshot show %-data@first",
        &["snapshot_id", "created_unix_s", "size_bytes", "index"],
    ),
    (
        "snapshot show %-secret@both",
        &["snapshot_id", "created_unix_s", "together_id"],
    ),
];

pub(crate) struct Inventory {
    name: &'static str,
    /// The values of [`STABLE`] when it was created.
    stable: Vec<Value>,
}

impl Inventory {
    pub(crate) fn create(cluster: &Cluster, name: &'static str) -> Result<Self> {
        let mut inventory: Self = Self {
            name,
            stable: Vec::new(),
        };
        inventory.run(
            cluster,
            &[
                "tenant set % --volumes 9 --capacity 1GiB",
                "volume create %-data --size 4MiB --tenant % --iops 7000 --bandwidth 90MiB --burst 2s",
                "volume create %-secret --size 4MiB --encrypted",
                "volume create %-gone --size 4MiB",
            ],
        )?;
        for (volume, seed) in [("data", 1), ("secret", 2), ("gone", 3)] {
            inventory.write(cluster, volume, seed)?;
        }
        inventory.run(
            cluster,
            &[
                "snapshot create %-data --name first",
                "volume clone %-data@first %-clone",
            ],
        )?;
        inventory.write(cluster, "data", 4)?;
        inventory.run(
            cluster,
            &[
                "snapshot create %-data %-secret --name both",
                "volume resize %-data --size 8MiB",
                "volume limit %-data --iops 8000",
                "volume set %-data --label team=% --cold-pool default --cold-after 30d",
                "volume protect %-gone --bin 9d",
                "volume delete %-gone",
            ],
        )?;
        inventory.stable = inventory.stable(cluster)?;
        Ok(inventory)
    }

    /// Compares its records with what was asked for, and reads its data through an engine.
    pub(crate) fn verify(&self, cluster: &Cluster, engine: usize) -> Result<()> {
        let name: &str = self.name;
        let data: Value = json!({
            "size_bytes": 8 << 20, "tenant": name, "snapshots": 2, "cold_pool": "default", "cold_after_s": 30 * 86_400,
            "limits": {"iops": 8000, "bytes_per_s": 90 << 20, "burst_ms": 2000},
        });
        for (line, expected) in [
            ("volume show %-data", data),
            ("volume show %-clone", json!({"size_bytes": 4 << 20, "tenant": name})),
            (
                "tenant list",
                json!({"tenants": [{"name": name, "limits": {"volumes": 9, "capacity": 1 << 30}, "used": {"volumes": 2}}]}),
            ),
            (
                "bin list",
                json!({"entries": [{"volume": self.named("%-gone"), "size_bytes": 4 << 20}]}),
            ),
        ] {
            self.expect(cluster, line, &expected)?;
        }
        for ((line, _), expected) in STABLE.iter().zip(&self.stable) {
            self.expect(cluster, line, expected)?;
        }
        EXPORTS
            .iter()
            .try_for_each(|(export, seed)| self.read(cluster, engine, export, *seed))
    }

    /// Takes its volumes out of their states, and deletes them.
    pub(crate) fn dismantle(self, cluster: &Cluster) -> Result<()> {
        self.run(
            cluster,
            &[
                "volume undelete %-gone",
                "volume detach %-data --force",
                "volume revert %-data --to first",
                "volume rewrap %-secret",
            ],
        )?;
        self.read(cluster, 0, "%-gone", 3)?;
        self.read(cluster, 0, "%-data", 1)?;
        self.run(
            cluster,
            &[
                "snapshot delete %-secret@both",
                "volume detach %-secret --force",
                "volume delete %-secret",
            ],
        )
    }

    fn named(&self, text: &str) -> String {
        text.replace('%', self.name)
    }

    fn run(&self, cluster: &Cluster, lines: &[&str]) -> Result<()> {
        lines
            .iter()
            .try_for_each(|line| cairn(cluster, &self.named(line)).map(drop))
    }

    fn expect(&self, cluster: &Cluster, line: &str, expected: &Value) -> Result<()> {
        let found: Value = fleet::json(cluster, &self.named(line))?;
        ensure!(
            contains(&found, expected),
            "`{}` should have {expected}, and prints {found}",
            self.named(line)
        );
        Ok(())
    }

    fn stable(&self, cluster: &Cluster) -> Result<Vec<Value>> {
        let pick = |(line, fields): &(&str, &[&str])| -> Result<Value> {
            let shown: Value = fleet::json(cluster, &self.named(line))?;
            ensure!(
                fields.iter().all(|field| !shown[field].is_null()),
                "one of {fields:?} is not in {shown}"
            );
            Ok(fields.iter().map(|field| (*field, shown[field].clone())).collect())
        };
        STABLE.iter().map(pick).collect()
    }

    fn write(&self, cluster: &Cluster, volume: &str, seed: u64) -> Result<()> {
        let volume: String = format!("{}-{volume}", self.name);
        cluster.engines[0].write_once(&volume, 0, &bulk::noise(seed, DATA_BYTES as usize))?;
        fleet::await_detached(cluster, &volume)
    }

    /// Compares an export with the data of a seed.
    pub(crate) fn read(&self, cluster: &Cluster, engine: usize, export: &str, seed: u64) -> Result<()> {
        let export: String = self.named(export);
        let mut client: Client = Client::connect(&cluster.engines[engine].nbd_tcp(), &export)?;
        ensure!(
            client.read(0, DATA_BYTES)? == bulk::noise(seed, DATA_BYTES as usize),
            "{export} has other data"
        );
        client.disconnect()
    }
}

/// Whether `found` has every field and element of `expected`. A release may add others.
fn contains(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, value)| contains(&found[name], value)),
        (Value::Array(all), Value::Array(some)) => some.iter().all(|one| all.iter().any(|other| contains(other, one))),
        _ => found == expected,
    }
}

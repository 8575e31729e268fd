//! Reverts to snapshots and to recovery points.

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{ClusterOptions, keys, wait};
use serde_json::Value;

use crate::typing::{TIMEOUT, fill, holds, refused};
use crate::with_keys;

#[test]
fn an_encrypted_volume_that_has_grown_is_reverted_once_and_that_is_undone() -> Result<()> {
    with_keys(|cluster| {
        keys::create_encrypted(cluster, "back", 4 << 20)?;
        fill(cluster, "back", 0..4, 1)?;
        cluster.typed("snapshot create back --name s")?;
        cluster.typed("volume resize back --size 6MiB")?;
        fill(cluster, "back", 3..6, 2)?;
        let plan: Value = cluster.typed("volume revert back --to s --dry-run")?;
        ensure!(
            plan["write_bytes"] == 1 << 20 && plan["trim_bytes"] == 2 << 20,
            "{plan}"
        );
        for (to, words) in [
            ("t", "neither a snapshot"),
            ("2001-01-01", "as old as"),
            ("2999-01-01", "in the future"),
        ] {
            refused(cluster, &format!("volume revert back --to {to}"), words)?;
        }
        refused(cluster, "volume revert back --cancel", "not being reverted")?;
        let mut writer: Client = Client::connect(&cluster.engines[1].nbd_tcp(), "back")?;
        writer.write(3 << 20, &[2; 4096])?;
        refused(cluster, "volume revert back --to s", "is attached to")?;
        let mut reader: Client = Client::connect(&cluster.engines[2].nbd_tcp(), "back")?;
        reader.read(0, 4096)?;
        cluster.typed("volume detach back --force")?;
        cluster.typed("volume revert back --to s --undo-snapshot u")?;
        cluster.typed("volume revert back --to s --undo-snapshot u")?;
        ensure!(writer.write(0, &[9; 4096]).is_err(), "a former writer goes on");
        ensure!(reader.read(0, 4096).is_err(), "a former reader goes on");
        holds(cluster, "back", 0..4, 1)?;
        holds(cluster, "back", 4..6, 0)?;
        fill(cluster, "back", 0..1, 3)?;
        refused(
            cluster,
            "volume revert back --to s --undo-snapshot u",
            "an earlier revert",
        )?;
        holds(cluster, "back", 0..1, 3)?;
        cluster.typed("volume revert back --to u")?;
        holds(cluster, "back", 0..3, 1)?;
        holds(cluster, "back", 3..6, 2)
    })
}

#[test]
fn a_point_survives_a_restart_and_is_previewed_and_reverted_to_by_its_time() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.create_volume("db", 2 << 20)?;
        fill(cluster, "db", 0..2, 1)?;
        cluster.typed("volume protect db --points on")?;
        let first = || {
            Ok(cluster.typed("volume points db")?["points"][0]["time"]
                .as_str()
                .context("none yet")?
                .to_owned())
        };
        let time: String = wait::until("there is a point", TIMEOUT, first)?;
        fill(cluster, "db", 1..2, 2)?;
        cluster
            .engines
            .iter_mut()
            .try_for_each(|engine| engine.kill().and_then(|()| engine.start()))?;
        cluster.wait_ready()?;
        cluster.typed("snapshot create db --name later")?;
        cluster.typed(&format!("volume revert db --to {time} --preview"))?;
        holds(cluster, "db-preview", 0..2, 1)?;
        cluster.typed(&format!("volume revert db --to {time}"))?;
        holds(cluster, "db", 0..2, 1)?;
        holds(cluster, "db@later", 1..2, 2)
    })
}

//! A command that succeeds has created what it names, and one that is refused has changed nothing.

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, stalls, wait};
use serde_json::Value;

use crate::typing::{TIMEOUT, fill, holds, refused};
use crate::with_keys;

fn conflicts(cluster: &Cluster, line: &str) -> Result<()> {
    let ran = stalls::refused("already exists", || cluster.command(line))?;
    ran.exited_with(4, &["--keep-existing"])
}

#[test]
fn a_name_in_use_is_a_conflict_unless_the_existing_one_is_asked_for() -> Result<()> {
    with_keys(|cluster| {
        cluster.create_volume("named-wal", 1 << 20)?;
        let creations: [&str; 6] = [
            "volume create named --size 1MiB",
            "snapshot create named --name one",
            "snapshot create named named-wal --name both",
            "volume clone named named-now",
            "volume clone named@one named-then",
            "volume revert named --to one --preview",
        ];
        for line in creations {
            cluster.ok(line)?;
        }
        fill(cluster, "named", 0..1, 7)?;
        for line in creations {
            conflicts(cluster, line)?;
            cluster.typed(&format!("{line} --keep-existing"))?;
        }
        refused(cluster, "volume create named --size 2MiB --keep-existing", "differs")?;
        refused(
            cluster,
            "volume create named --size 1MiB --spread strict --keep-existing",
            "spread",
        )?;
        holds(cluster, "named@one", 0..1, 0)?;
        holds(cluster, "named", 0..1, 7)?;

        cluster.typed("volume delete named-now")?;
        for name in [".cache", "-old", &"a".repeat(129)] {
            for line in [
                format!("volume create --size 1MiB -- {name}"),
                format!("volume clone -- named {name}"),
                format!("volume undelete named-now --as={name}"),
                format!("volume revert named --to one --undo-snapshot={name}"),
                format!("snapshot create named --name={name}"),
                format!("snapshot create named named-wal --name={name}"),
                format!("backup create named --to vault --name={name}"),
            ] {
                refused(cluster, &line, "begin with a letter or digit")?;
            }
        }
        Ok(())
    })
}

#[test]
fn a_preview_that_is_refused_leaves_its_point_as_it_was() -> Result<()> {
    with_keys(|cluster| {
        cluster.typed("tenant set previewer --volumes 1")?;
        cluster.typed("volume create watched --size 1MiB --tenant previewer --encrypted")?;
        fill(cluster, "watched", 0..1, 3)?;
        cluster.typed("volume protect watched --points on")?;
        let point: String = wait::until("there is a point", TIMEOUT, || {
            let listed: Value = cluster.typed("volume points watched")?;
            Ok(listed["points"][0]["name"].as_str().context("none yet")?.to_owned())
        })?;
        let preview: String = format!("volume revert watched --to {point} --preview");
        refused(cluster, &preview, "quota")?;
        cluster.typed("tenant set previewer --volumes 2")?;
        refused(cluster, &format!("{preview} .hidden"), "begin with a letter or digit")?;
        ensure!(cluster.typed("snapshot list watched")?["snapshots"][0].is_null());
        cluster.typed(&preview)?;
        holds(cluster, "watched-preview", 0..1, 3)
    })
}

#[test]
fn space_and_usage_are_those_of_their_time() -> Result<()> {
    with_fresh(&alone().with_settings("usage_interval_s = 1\n"), |cluster| {
        cluster.typed("volume create v --size 8MiB --replicas 1 --label team=shop")?;
        let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), "v")?;
        // A clone is admitted by this figure.
        for mib in 1..=4 {
            client.write(mib << 20, &vec![1; 1 << 20])?;
            let disk: Value = cluster.typed("disk list")?["disks"][0].take();
            ensure!(disk["used_bytes"].as_u64() >= Some(mib << 20), "{disk}");
        }
        let charged = |team: &str, mib: u64| {
            cluster.await_json("usage --by label:team", TIMEOUT, |usage| {
                let mut rows = usage["rows"].as_array().into_iter().flatten();
                rows.any(|row| row["name"] == team && row["transferred_bytes"] == mib << 20)
            })
        };
        charged("shop", 4)?;
        cluster.typed("volume set v --label team=blog")?;
        client.write(0, &vec![2; 1 << 20])?;
        charged("blog", 1).and_then(|()| charged("shop", 4))
    })
}

//! A volume's settings go with it into clones, backups, sleep and copies, and its limits never stop a copy.

use anyhow::{Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::{Cluster, ClusterOptions, metrics};
use serde_json::Value;

use crate::label;
use crate::sites::with_sites;
use crate::user::{add_vault, cairn, json, share_vault, typed, write};

/// Those that every restore and standby inherits.
const ALWAYS: &str =
    "--locality follow --iops 10 --bandwidth 1Mi --burst 0s --bin 30d --points on --tenant shop --label team=red";
const COLD: &str = "--cold-pool default --cold-after 14d --sleep-target vault --sleep-after 60d";
/// The fields of `cairn volume show` that are settings.
const FIELDS: [&str; 12] = [
    "limits",
    "spread",
    "pool",
    "bin_s",
    "recovery_points",
    "tenant",
    "zones",
    "follows",
    "cold_pool",
    "cold_after_s",
    "sleep_target",
    "sleep_after_s",
];
const SECTOR_SIZE: &str = "cairn.storage/sector-size";

fn metered() -> ClusterOptions {
    alone().with_settings("usage_interval_s = 3600\n")
}

fn settings(cluster: &Cluster, name: &str) -> Result<Value> {
    let volume: Value = cluster.volume(name)?;
    let labels = ["team", SECTOR_SIZE].map(|key| (key, volume["labels"][key].clone()));
    let fields = FIELDS.map(|field| (field, volume[field].clone()));
    Ok(fields.into_iter().chain(labels).collect())
}

fn has(cluster: &Cluster, name: &str, wanted: &Value) -> Result<()> {
    let found: Value = settings(cluster, name)?;
    ensure!(found == *wanted, "{name} has\n{found}, and not\n{wanted}");
    Ok(())
}

#[test]
fn clones_restores_and_woken_volumes_have_every_setting_unless_a_flag_names_it() -> Result<()> {
    let options: ClusterOptions = ClusterOptions {
        zones: vec!["z1"],
        ..metered()
    };
    with_fresh(&options, |cluster| {
        add_vault(cluster)?;
        let create: String =
            format!("volume create v --size 1Mi --replicas 1 --zones z1 --spread strict {ALWAYS} {COLD}");
        typed(cluster, &create)?;
        label::set(cluster, "v", SECTOR_SIZE, "512")?;
        let mut wanted: Value = settings(cluster, "v")?;
        let is_set = |value: &Value| !value.is_null();
        ensure!(
            wanted.as_object().is_some_and(|all| all.values().all(is_set)),
            "{wanted}"
        );
        let again: String = format!("{create} --keep-existing");
        typed(cluster, &again)?;
        cairn(cluster, &again.replace("30d", "7d")).exits_with(4, &["bin '7d'"])?;

        typed(cluster, "volume sleep v --to vault")?;
        typed(cluster, "volume wake v")?;
        json(cluster, "create v --to vault --name one")?;
        json(cluster, "restore vault/v@one restored")?;
        typed(cluster, "volume clone v cloned")?;
        typed(cluster, "snapshot create v --name then")?;
        typed(cluster, "volume revert v --to then --preview previewed")?;
        ["v", "restored", "cloned", "previewed"]
            .iter()
            .try_for_each(|name| has(cluster, name, &wanted))?;

        let flags: &str = "--tenant= --label team= --spread best --sleep-after 0";
        json(cluster, &format!("restore vault/v@one other-restored {flags}"))?;
        typed(cluster, &format!("volume clone v other-cloned {flags}"))?;
        typed(cluster, &format!("volume set v {flags}"))?;
        typed(cluster, "volume clone v cloned --keep-existing")?;
        for field in ["tenant", "team", "sleep_target"] {
            wanted[field] = Value::Null;
        }
        wanted["spread"] = "best".into();
        wanted["sleep_after_s"] = 0.into();
        ["v", "other-restored", "other-cloned"]
            .iter()
            .try_for_each(|name| has(cluster, name, &wanted))
    })
}

#[test]
fn a_restore_warns_of_placement_that_its_cluster_lacks() -> Result<()> {
    let options: ClusterOptions = ClusterOptions {
        pools: vec!["fast"],
        ..metered()
    };
    with_fresh(&options, |home| {
        add_vault(home)?;
        typed(
            home,
            "volume create v --size 1Mi --replicas 1 --pool fast --cold-pool fast --cold-after 1d --bin 9d",
        )?;
        json(home, "create v --to vault")?;
        json(home, "restore vault/v again")?;
        has(home, "again", &settings(home, "v")?)?;
        with_fresh(&alone(), |away| {
            share_vault(home, away)?;
            let said: String = cairn(away, "backup restore vault/v v").ok()?.stderr;
            ensure!(
                said.contains("pool 'fast', cold-pool 'fast', cold-after '1d'"),
                "{said}"
            );
            let found: Value = settings(away, "v")?;
            ensure!(found["pool"] == "default" && found["bin_s"] == 9 * 86_400, "{found}");
            Ok(())
        })
    })
}

#[test]
fn a_standby_names_the_zones_that_its_cluster_lacks_and_gets_its_rounds() -> Result<()> {
    let in_zone = |zone: &'static str| ClusterOptions {
        zones: vec![zone],
        ..alone()
    };
    with_fresh(&in_zone("east"), |home| {
        add_vault(home)?;
        typed(home, "volume create v --size 1Mi --replicas 1 --zones east")?;
        typed(home, "copy create vault/shop v")?;
        with_fresh(&in_zone("west"), |away| {
            share_vault(home, away)?;
            for _ in 0..2 {
                typed(home, "copy run vault/shop --once")?;
                let said: Value = typed(away, "copy run vault/shop --once")?;
                ensure!(said["copies"][0]["unmet_placement"]["v"] == "zones 'east'", "{said}");
            }
            typed(home, "copy demote vault/shop")?;
            let said: String = cairn(away, "copy promote vault/shop").ok()?.stderr;
            ensure!(said.contains("zones 'east'"), "{said}");
            Ok(())
        })
    })
}

#[test]
fn a_standby_follows_its_primarys_settings_through_failovers_whatever_the_quotas() -> Result<()> {
    with_sites(&metered(), |mut sites, _| {
        for site in &sites {
            typed(site.cluster, "tenant set shop --volumes 0 --snapshots 0 --capacity 0")?;
        }
        for (number, change) in (1_u8..).zip([ALWAYS, COLD, "--bin default --label team= --iops 20 --sleep-after 0"]) {
            let [primary, standby] = &sites;
            typed(primary.cluster, &format!("volume set data {change}"))?;
            write(primary.cluster, 0, "data", 0, &[number; 4096])?;
            let wanted: Value = settings(primary.cluster, "data")?;
            primary.round()?;
            standby.round()?;
            has(standby.cluster, "data", &wanted)?;

            // A change on the standby lasts until the next round.
            typed(standby.cluster, "volume set data --points off --label team=blue")?;
            primary.ok("demote s3/shop --force")?;
            standby.ok("promote s3/shop")?;
            has(standby.cluster, "data", &wanted)?;
            standby.round()?;
            primary.round()?;
            sites.reverse();
        }
        Ok(())
    })
}

#[test]
fn a_tenants_default_limit_does_not_become_a_volumes_own() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        let iops = |cluster: &Cluster, name: &str| cluster.volume(name).map(|volume| volume["limits"]["iops"].as_u64());
        typed(east.cluster, "tenant set shop --default-iops 500")?;
        typed(west.cluster, "tenant set shop --default-iops 700")?;
        typed(east.cluster, "volume set data --tenant shop")?;
        typed(east.cluster, "volume set wal --tenant shop --iops 800")?;
        typed(east.cluster, "volume clone data same")?;
        typed(east.cluster, "volume clone data other --tenant lab")?;
        json(east.cluster, "create data --to s3 --name one")?;
        json(west.cluster, "restore s3/data@one restored")?;
        east.round().and_then(|_| west.round())?;
        ensure!([iops(east.cluster, "same")?, iops(east.cluster, "other")?] == [Some(500), None]);
        east.ok("demote s3/shop")?;
        west.ok("promote s3/shop")?;
        typed(west.cluster, "tenant set shop --default-iops 800")?;
        west.round().and_then(|_| east.round())?;
        for (site, name, limit) in [
            (&west, "restored", 800),
            (&west, "data", 800),
            (&west, "wal", 800),
            (&east, "wal", 800),
            (&east, "data", 500),
        ] {
            ensure!(
                iops(site.cluster, name)? == Some(limit),
                "{}",
                site.cluster.volume(name)?
            );
        }
        Ok(())
    })
}

#[test]
fn a_limit_that_was_asked_for_stays_though_it_equals_the_default() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        let iops = |cluster: &Cluster, name: &str| cluster.volume(name).map(|volume| volume["limits"]["iops"].as_u64());
        for site in [&east, &west] {
            typed(site.cluster, "tenant set shop --default-iops 500")?;
        }
        typed(
            east.cluster,
            "volume create new --size 1Mi --replicas 1 --tenant shop --iops 500",
        )?;
        typed(east.cluster, "volume set data --tenant shop")?;
        typed(east.cluster, "volume set wal --tenant shop --iops 500")?;
        east.round().and_then(|_| west.round())?;
        typed(east.cluster, "volume limit data --iops 500")?;
        typed(east.cluster, "volume limit wal --iops none")?;
        typed(east.cluster, "volume clone data other --tenant lab")?;
        json(east.cluster, "create data --to s3 --name one")?;
        json(west.cluster, "restore s3/data@one restored")?;
        east.round().and_then(|_| west.round())?;
        for (site, names) in [
            (&east, &["data", "new", "other"][..]),
            (&west, &["data", "restored"][..]),
        ] {
            typed(site.cluster, "tenant set shop --default-iops 800")?;
            for name in names {
                ensure!(iops(site.cluster, name)? == Some(500), "{name} has lost its limit");
            }
            ensure!(iops(site.cluster, "wal")? == Some(800), "wal ignores the default");
        }
        Ok(())
    })
}

#[test]
fn a_repeated_creation_makes_only_the_limit_that_it_names_explicit() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let create: &str = "volume create v --size 1Mi --replicas 1 --tenant shop --keep-existing";
        typed(cluster, "tenant set shop --default-iops 500 --default-bandwidth 1MiB")?;
        for flags in ["", " --iops 500", " --iops 500", ""] {
            typed(cluster, &format!("{create}{flags}"))?;
        }
        typed(cluster, "tenant set shop --default-iops 800 --default-bandwidth 2MiB")?;
        let volume: Value = cluster.volume("v")?;
        let limits: &Value = &volume["limits"];
        ensure!(limits["iops"] == 500 && limits["bytes_per_s"] == 2 << 20, "{limits}");
        ensure!(
            limits["iops_follows_default"].is_null() && limits["bandwidth_follows_default"] == true,
            "{limits}"
        );
        let shown: String = cluster.command("volume show v").ok()?.stdout;
        ensure!(
            shown.contains("500 IOPS, 2 MiB/s (tenant's default), bursts"),
            "{shown}"
        );
        Ok(())
    })
}

#[test]
fn a_standbys_rounds_wait_for_no_limit_and_grow_past_its_quota() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        (0..40).try_for_each(|block| write(east.cluster, 0, "data", 2 * block, &[7; 4096]))?;
        typed(east.cluster, &format!("volume set data {ALWAYS}"))?;
        typed(west.cluster, "tenant set shop --capacity 0")?;
        east.round()?;
        west.round()?;
        typed(east.cluster, "volume resize data --size 16Mi")?;
        east.round()?;
        west.round()?;
        let standby: Value = west.cluster.volume("data")?;
        ensure!(
            standby["size_bytes"] == 16 << 20 && standby["limits"]["iops"] == 10,
            "{standby}"
        );
        let engine = &west.cluster.engines[0].config;
        let (_, page) = metrics::get(engine.at(engine.metrics), "/metrics")?;
        let mut waits = page.lines().filter(|line| line.starts_with("cairn_volume_throttled"));
        ensure!(
            waits.all(|line| line.ends_with(" 0") || line.ends_with(" 0.0")),
            "{page}"
        );
        Ok(())
    })
}

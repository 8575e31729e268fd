//! Quotas, usage reports, zones, locality and cold pools on real engines.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::command::Ran;
use cairn_tests::engine::Engine;
use cairn_tests::metrics::Page;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, MIB, keys, wait};
use serde_json::Value;

use crate::sites::TIMEOUT;
use crate::user::{add_vault, await_volume, cairn, noisy, read, typed, write};

#[test]
fn of_a_hundred_creations_at_once_exactly_ten_fit_a_quota_for_ten() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        typed(
            cluster,
            "tenant set shop --volumes 10 --capacity default=33MiB --iops 1100 --default-iops 100",
        )?;
        let create = |number: usize| {
            cairn(cluster, &format!("volume create v{number} --size 1MiB --tenant shop")).timeout(TIMEOUT)
        };
        let threads = Vec::from_iter((0..100).map(|number| {
            let command = create(number);
            std::thread::spawn(|| command.run())
        }));
        let mut made: Vec<usize> = Vec::new();
        for (number, ended) in Vec::from_iter(threads.into_iter().map(std::thread::JoinHandle::join))
            .into_iter()
            .enumerate()
        {
            let mut ran: Ran = ended.ok().context("a panic")??;
            // A hundred processes can keep the engines from answering each other in time.
            if ran.stderr.contains("(does not answer)") {
                ran = create(number).run()?;
            }
            ensure!(
                ran.code == Some(0) || ran.stderr.contains("(used 10, requested 1, limit 10)"),
                "{}",
                ran.text()
            );
            made.extend((ran.code == Some(0)).then_some(number));
        }
        ensure!(made.len() == 10, "{made:?} were created");
        let own: String = format!("v{}", made[0]);
        typed(
            cluster,
            &format!("volume create {own} --size 1MiB --tenant shop --keep-existing"),
        )?;
        for (words, resource) in [
            ("resize OWN --size 3MiB", "capacity/default"),
            ("clone OWN copy", "volumes"),
            ("limit OWN --iops 201", "iops"),
        ] {
            cairn(cluster, &format!("volume {}", words.replace("OWN", &own))).exits_with(1, &[resource, "quota"])?;
        }
        typed(cluster, &format!("volume delete {own}"))?;
        typed(cluster, "volume create other --size 1MiB --tenant shop")?;
        cairn(cluster, &format!("volume undelete {own}")).exits_with(1, &["quota"])?;
        typed(cluster, "tenant delete shop")?;
        ensure!(
            typed(cluster, "tenant list")?["tenants"][0]["used"]["iops"] == 0,
            "the default limit has stayed"
        );
        Ok(())
    })
}

#[test]
fn the_space_of_snapshots_and_backups_refuses_new_ones_but_no_write() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let data: Vec<u8> = noisy(cluster, "v", MIB)?;
        add_vault(cluster)?;
        typed(cluster, "volume set v --tenant shop")?;
        typed(
            cluster,
            "tenant set shop --snapshots 2 --snapshot-space 512KiB --backup-space 512KiB",
        )?;
        typed(cluster, "snapshot create v --name a")?;
        write(cluster, 0, "v", 0, &data)?;
        typed(cluster, "snapshot create v --name a --keep-existing")?;
        cairn(cluster, "snapshot create v --name b").exits_with(1, &["snapshot-space (used 1"])?;
        typed(cluster, "backup create v --to vault --name a")?;
        cairn(cluster, "backup create v --to vault --name b").exits_with(1, &["backup-space (used 1"])?;
        for words in [
            "snapshot delete v a",
            "snapshot create v --name b",
            "snapshot create v --name c",
            "backup delete vault/v@a --force",
            "backup create v --to vault --name b",
        ] {
            typed(cluster, words)?;
        }
        typed(cluster, "backup delete vault/v@b --force")?;
        let shop: Value = typed(cluster, "tenant list shop")?;
        let charged: Option<u64> = shop["tenants"][0]["used"]["backup-space"].as_u64();
        ensure!(charged.unwrap_or(0) == 0, "a deleted backup is charged: {shop}");
        cairn(cluster, "snapshot create v --name d").exits_with(1, &["snapshots (used 2"])
    })
}

#[test]
fn a_tenant_pays_neither_for_deleted_snapshots_nor_for_the_backups_of_a_namesake() -> Result<()> {
    with_fresh(&alone().with_settings("usage_interval_s = 1\n"), |cluster| {
        let data: Vec<u8> = noisy(cluster, "v", MIB)?;
        add_vault(cluster)?;
        let all = |lines: &[&str]| lines.iter().try_for_each(|words| typed(cluster, words).map(drop));
        all(&[
            "volume set v --tenant shop --label team=till",
            "backup create v --to vault --name a",
            "volume delete v --now --snapshots",
            "volume create v --size 1MiB --replicas 1 --tenant other",
            "tenant set other --snapshot-space 512KiB --backup-space 512KiB",
            "backup collect vault",
            "snapshot create v --name first",
        ])?;
        write(cluster, 0, "v", 0, &data)?;
        all(&["snapshot create v --name b", "snapshot create v --name c"])?;
        write(cluster, 0, "v", 0, &data)?;
        all(&[
            "snapshot delete v b",
            "snapshot delete v c",
            "snapshot create v --name d",
            "backup create v --to vault --name b",
        ])?;
        let shop: Value = typed(cluster, "tenant list shop")?;
        ensure!(
            shop["tenants"][0]["used"]["backup-space"]
                .as_u64()
                .is_some_and(|bytes| bytes / MIB == 1),
            "{shop}"
        );
        wait::until("the deleted volume's team is charged", TIMEOUT, || {
            let report: Value = typed(cluster, "usage --by label:team")?;
            let row: &Value = &report["rows"][1];
            ensure!(
                row["name"] == "till" && row["backups_gib_months"].as_f64() > Some(0.0),
                "{report}"
            );
            Ok(())
        })?;
        for (words, warning) in [
            ("tenant set shop --capacity defualt=1MiB", "'defualt' has no effect"),
            ("usage --by label:taem", "check its spelling"),
        ] {
            ensure!(
                cairn(cluster, words).ok()?.stderr.contains(warning),
                "`{words}` does not warn"
            );
        }
        Ok(())
    })
}

#[test]
fn a_restore_and_a_test_restore_keep_zones_and_master_key() -> Result<()> {
    let options: ClusterOptions = ClusterOptions {
        zones: vec!["x", "x", "y"],
        ..ClusterOptions::default()
    };
    let cluster: &Cluster = &keys::cluster(&options, |cluster| {
        Ok(fs::write(
            keys::path(cluster.dir()),
            format!("team 1 {}\n", keys::digits(9)),
        )?)
    })?;
    add_vault(cluster)?;
    typed(
        cluster,
        "volume create v --size 64MiB --replicas 1 --zones y --encrypted --key-name team",
    )?;
    write(cluster, 0, "v", 0, &[7; 4096])?;
    for words in [
        "backup create v --to vault",
        "backup verify vault/v --restore",
        "backup restore vault/v same",
    ] {
        typed(cluster, words)?;
    }
    wait::until("only the last engine has logged a scratch volume", TIMEOUT, || {
        let has_scratch: Vec<bool> = cluster
            .engines
            .iter()
            .map(|engine| {
                engine
                    .log()
                    .lines()
                    .any(|line| line.contains("made a replica") && line.contains("cairn-verify-"))
            })
            .collect();
        ensure!(has_scratch == [false, false, true], "{has_scratch:?}");
        Ok(())
    })?;
    keys::write(cluster.dir(), 1)?;
    cairn(cluster, "backup restore vault/v moved --zones x").exits_with(1, &["team", "--key-name"])?;
    ensure!(cluster.volume("moved").is_err());
    typed(cluster, "backup restore vault/v moved --zones x --key-name=")?;
    for (name, is_in_y, key) in [("same", true, "team"), ("moved", false, "main")] {
        let volume: Value = cluster.volume(name)?;
        ensure!(
            (volume["replicas"][0]["node"] == "c") == is_in_y && volume["encryption"]["key_name"] == key,
            "{volume}"
        );
    }
    Ok(())
}

#[test]
fn with_metering_a_backup_is_measured_without_a_quota_or_a_collection() -> Result<()> {
    with_fresh(&alone().with_settings("usage_interval_s = 3600\n"), |cluster| {
        noisy(cluster, "v", MIB)?;
        add_vault(cluster)?;
        typed(cluster, "volume set v --tenant shop")?;
        typed(cluster, "backup create v --to vault")?;
        let shop: Value = typed(cluster, "tenant list shop")?;
        ensure!(
            shop["tenants"][0]["used"]["backup-space"].as_u64() >= Some(MIB),
            "{shop}"
        );
        Ok(())
    })
}

#[test]
fn requests_that_were_not_sampled_survive_a_restart() -> Result<()> {
    with_fresh(&alone().with_settings("usage_interval_s = 3600\n"), |cluster| {
        typed(cluster, "volume create v --size 1MiB --replicas 1")?;
        for requests in [10.0, 20.0] {
            (0..10).try_for_each(|block| write(cluster, 0, "v", block, &[1; 4096]))?;
            cluster.engines[0].terminate(TIMEOUT)?;
            "usage_interval_s = 1\n".clone_into(&mut cluster.engines[0].config.settings);
            cluster.start_ready()?;
            usage_with(cluster, requests)?;
        }
        Ok(())
    })
}

fn usage_with(cluster: &Cluster, requests: f64) -> Result<Value> {
    wait::until("the report has all requests", TIMEOUT, || {
        let report: Value = typed(cluster, "usage")?;
        ensure!(
            report["total"]["requests"].as_f64() == Some(requests),
            "not {requests}: {report}"
        );
        Ok(report)
    })
}

#[test]
fn the_report_has_the_engines_counts_across_changes_of_leader() -> Result<()> {
    with_fresh(
        &ClusterOptions::default().with_settings("usage_interval_s = 1\n"),
        |cluster| {
            noisy(cluster, "v", 4 * MIB)?;
            typed(cluster, "volume set v --tenant shop --label team==1+1")?;
            let counted = |cluster: &Cluster, index: usize| {
                let page = cluster.engines[index].metrics();
                page.map(|page| page.sum("cairn_volume_requests_total").unwrap_or(0.0))
            };
            read(cluster, "v")?;
            let first: Value = usage_with(cluster, counted(cluster, 0)?)?;
            let (mut last, mut of_killed): (Value, f64) = (Value::Null, 0.0);
            // One of them is the meta leader, and then its successor, unless that was killed before.
            for index in [0, 1, 2, 0] {
                of_killed += counted(cluster, index)?;
                cluster.engines[index].kill()?;
                let mut client: Client =
                    Client::connect(&cluster.engines[(index + 1) % 3].nbd_unix(), "v,access=read")?;
                (0..100).try_for_each(|block| client.read(block * 4096, 4096).map(drop))?;
                cluster.start_ready()?;
                last = usage_with(
                    cluster,
                    of_killed + (0..3).map(|index| counted(cluster, index)).sum::<Result<f64>>()?,
                )?;
            }
            let number = |report: &Value, path: &str| report.pointer(path).and_then(Value::as_f64).unwrap_or(f64::NAN);
            let grown = |path: &str| number(&last, path) - number(&first, path);
            let mib: f64 =
                grown("/total/stored_gib_months") * 1024.0 * number(&last, "/month_hours") / grown("/metered_hours");
            eprintln!(
                "{} requests, as the engines count; {mib:.3} of 12 MiB stored; {:.0} s missing",
                last["total"]["requests"],
                grown("/missing_hours") * 3600.0
            );
            ensure!(
                (mib / 12.0 - 1.0).abs() < 0.01 && grown("/missing_hours").abs() < 1e-6,
                "{first} became {last}"
            );
            let prices: PathBuf = cluster.dir().join("prices.csv");
            fs::write(&prices, "\u{feff}Resource;Price\r\nrequests;1.000.000,00 €\r\n")?;
            let csv: String = cluster
                .command("usage --by label:team -o csv --prices")
                .arg(&prices)
                .ok()?
                .stdout;
            let cells: Vec<&str> = csv.lines().last().context("no row")?.split(',').collect();
            ensure!(
                cells[0] == "\"'=1+1\"" && cells[7] == format!("{}.000000", cells[5]),
                "{csv}"
            );
            cairn(cluster, "usage --month 2001-01").exits_with(3, &["2001-01"])
        },
    )
}

#[test]
fn a_volume_cools_returns_and_follows_its_user_within_its_zones() -> Result<()> {
    let options: ClusterOptions = ClusterOptions {
        engines: 4,
        pools: vec!["default", "default", "cold", "cold"],
        zones: vec!["x", "x", "y", "x"],
        settings: "usage_interval_s = 1\nfollow_after_s = 1\n",
        ..ClusterOptions::default()
    };
    with_fresh(&options, |cluster| {
        let is_on =
            |volume: &Value, node: &str| volume["replicas"][0]["node"] == node && volume["replicas"][1].is_null();
        cairn(cluster, "volume create w --size 1MiB --replicas 1 --zones y").exits_with(1, &["not in y"])?;
        typed(cluster, "tenant set shop --capacity cold=0")?;
        typed(
            cluster,
            "volume create v --size 1MiB --replicas 1 --tenant shop --zones x --cold-pool cold --cold-after 2s",
        )?;
        write(cluster, 0, "v", 0, &[7; 4096])?;
        wait::until("its metrics name its tenant and zone", TIMEOUT, || {
            let told = |engine: &Engine| {
                let page: Page = engine.metrics().ok()?;
                page.sum_with("cairn_volume_info", r#"class="",tenant="shop",zone="x""#)
            };
            cluster
                .engines
                .iter()
                .find_map(told)
                .context("no engine has the series")
        })?;
        await_volume(cluster, "v", |volume| {
            is_on(volume, "d") && volume["warm_pool"] == "default"
        })?;
        await_volume(cluster, "v", |volume| {
            read(cluster, "v,access=read").is_ok_and(|data| data[0] == 7) && volume["warm_pool"].is_null()
        })?;
        typed(cluster, "volume set v --cold-after 0 --locality follow")?;
        for (index, node) in [(0, "a"), (1, "b")] {
            if !is_on(&cluster.volume("v")?, node) {
                let mut client: Client = Client::connect(&cluster.engines[index].nbd_unix(), "v")?;
                client.write(0, &[8; 4096])?;
                return await_volume(cluster, "v", |volume| is_on(volume, node));
            }
        }
        anyhow::bail!("it is on two nodes")
    })
}

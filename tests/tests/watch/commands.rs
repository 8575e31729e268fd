//! PVC names in commands, the audit log, and the support bundle.

use anyhow::{Context, Result, ensure};
use cairn_tests::{Cluster, ClusterOptions, Tool, keys, stalls, wait};
use serde_json::Value;

use crate::scene::{TIMEOUT, create_claimed, problems};

fn audit_has_them_in_order(cluster: &Cluster) -> Result<()> {
    let words = |change: &Value| {
        format!(
            "{} {} {} {}",
            change["node"], change["call"], change["claim"], change["on_behalf_of"]
        )
        .replace('"', "")
    };
    // Each engine dates its changes when it answers, so one that answers late can swap two lines.
    wait::until("the changes are told in their order", TIMEOUT, || {
        let told: Value = cluster.typed("audit shop/data")?;
        let lines: Vec<String> = told["changes"]
            .as_array()
            .context("no changes")?
            .iter()
            .filter(|change| change["result"] == "done")
            .map(words)
            .collect();
        ensure!(
            lines
                == [
                    "c CreateSnapshot shop/data null",
                    "b ResizeVolume shop/data alice",
                    "a CreateVolume shop/data null"
                ],
            "{lines:?}"
        );
        Ok(())
    })
}

fn changes_are_told_with_their_askers(cluster: &mut Cluster) -> Result<()> {
    create_claimed(cluster, "pvc-1", "shop/data", 16 << 20)?;
    let grow = "--on-behalf-of alice volume resize data --claims-in shop --size 32MiB";
    stalls::ok(|| cluster.command_to(&[1], grow))?;
    stalls::ok(|| cluster.command_to(&[2], "snapshot create shop/data --name s"))?;
    ensure!(cluster.typed("snapshot show shop/data@s")?["volume"] == "pvc-1");
    for (line, count) in [
        ("snapshot list", 1),
        ("node drain a --dry-run", 2),
        ("volume list --claims-in shop", 1),
        ("volume list --claims-in ci", 0),
    ] {
        wait::until(line, TIMEOUT, || {
            let said: String = cluster.command(line).ok()?.stdout;
            ensure!(said.matches("shop/data").count() == count, "{line}: {said}");
            Ok(())
        })?;
    }
    ensure!(cluster.run(&["volume", "delete", "other/data"])?.code == Some(3));
    audit_has_them_in_order(cluster)?;
    let bound = cluster.run(&["volume", "delete", "pvc-1"])?;
    bound.refused_with("bound to the PVC shop/data")?;
    wait::until("all is well", TIMEOUT, || cluster.cairn().arg("status").ok())?;

    cluster.engines[1].kill().and_then(|()| cluster.engines[2].kill())?;
    ensure!(
        cluster.typed("audit")?["silent"]
            .as_array()
            .is_some_and(|silent| silent.len() == 2)
    );
    ensure!(cluster.run(&["status"])?.code == Some(1));
    wait::until_true("the last engine has stepped down", TIMEOUT, || {
        Ok(problems(cluster)?.contains("NoMajority"))
    })
}

fn a_report_has_what_can_be_had_and_no_key(cluster: &Cluster) -> Result<()> {
    let report = || cluster.command("report --timeout 6s").dir(cluster.dir());
    report().ok()?;
    ensure!(report().run()?.code == Some(1), "an archive was overwritten");
    let all: String = Tool::new("tar")
        .args(["-xzOf", "cairn-report.tar.gz"])
        .dir(cluster.dir())
        .ok()?
        .stdout;
    ensure!(
        all.contains("VolumesUnavailable") && all.contains("CreateVolume") && all.contains("\"no_leader\""),
        "{all}"
    );
    let of_dead_engine = cluster.command_to(&[1], "report --file dead.tar.gz -o json");
    let said: String = of_dead_engine.dir(cluster.dir()).ok()?.stdout;
    ensure!(said.contains("nodes.json: error"), "{said}");
    ensure!(!all.contains(&keys::digits(1)) && !all.contains("PRIVATE KEY"));
    Ok(())
}

#[test]
fn a_cluster_tells_who_changed_it_and_what_is_wrong_even_without_a_majority() -> Result<()> {
    let mut cluster: Cluster = keys::cluster(&ClusterOptions::default().certified(), |_| Ok(()))?;
    keys::create_encrypted(&cluster, "secret", 1 << 20)?;
    changes_are_told_with_their_askers(&mut cluster)
        .and_then(|()| a_report_has_what_can_be_had_and_no_key(&cluster))
        .with_context(|| cluster.story())
}

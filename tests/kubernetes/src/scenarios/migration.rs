//! A StatefulSet's local volume moves to Cairn while it is written, and the command dies at the worst moment.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::plugin::shell;
use super::typing::eventually;
use crate::cluster::Cluster;

/// A `kubectl` that kills its caller when neither the old claim nor the new one exists.
const TREACHEROUS: &str =
    "#!/bin/sh\ncase $* in *claimRef*) kill -9 $PPID; exit ;; esac\nexec \"${0%/*}/../kubectl\" \"$@\"\n";

/// A namespace that admits no pod which can see `trusted.*` attributes needs the flag that drops them.
fn refuses_blind_copy(cluster: &Cluster) -> Result<()> {
    let label = |label: &str| cluster.typed_words(&["label", "--overwrite", "namespace", "default", label]);
    let line: &str = "kubectl cairn migrate data-mover-0 --dry-run";
    let is_refused = |line: &str, words: &str| {
        eventually(&format!("`{line}` is refused"), || {
            let said: String = shell(cluster, line).run()?.text();
            ensure!(said.contains(words), "{said}");
            Ok(())
        })
    };
    let unprivileged: String = format!("{line} --ignore-trusted-attributes");
    label("pod-security.kubernetes.io/enforce=baseline")?;
    is_refused(line, "--ignore-trusted-attributes")?;
    shell(cluster, &unprivileged).ok()?;
    label("pod-security.kubernetes.io/enforce=restricted")?;
    is_refused(&unprivileged, "violates PodSecurity")?;
    label("pod-security.kubernetes.io/enforce-")?;
    eventually("the migration is admitted", || shell(cluster, line).ok()).map(drop)
}

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    let in_pod = |script: &str| {
        cluster.typed("exec mover-0 -- true")?;
        cluster.typed_words(&["exec", "mover-0", "--", "sh", "-ec", script])
    };
    cluster.apply("migration", include_str!("migration.yaml"))?;
    let look: &str = "cd /data; md5sum table; stat -c '%u %g %a %h %Y' table";
    let before: String = in_pod(&format!(
        "cd /data; head -c 3000000 /dev/urandom >table; chown 70:71 table; chmod 600 table; {look}"
    ))?;
    refuses_blind_copy(cluster)?;

    let dir: PathBuf = cluster.commands().join("treacherous");
    cluster.write_script("treacherous/kubectl", TREACHEROUS)?;
    // The node's directory may have sectors of either size.
    let line: &str = r#"PATH="$0:$PATH" kubectl-cairn migrate data-mover-0 --ignore-sector-size"#;
    let killed = shell(cluster, line).arg(dir).run()?;
    let left: String = cluster.typed_words(&["get", "pvc/data-mover-0", "pod/mover-0", "--ignore-not-found"])?;
    ensure!(left.is_empty(), "there is {left}, after {}", killed.text());
    ensure!(
        shell(cluster, "kubectl cairn migrate data-mover-0 --abort").run()?.code == Some(4),
        "a switch was given up"
    );
    shell(cluster, "kubectl cairn migrate data-mover-0").ok()?;

    ensure!(in_pod(look)? == before, "the file has changed");
    in_pod("cd /data; test \"$(head -n $(cat last) log)\" = \"$(seq $(cat last))\" -a -s last")?;
    cluster.await_fields(
        "pv/local",
        "{.status.phase} {.spec.persistentVolumeReclaimPolicy}",
        "Released Retain",
    )?;
    let volume: String = cluster.get("pvc/data-mover-0", "{.spec.volumeName}")?;
    shell(cluster, &format!("kubectl cairn volume show {volume}")).ok()?;
    // The claim has kept its owner, and goes with it. The volume stays until somebody asks for its deletion.
    cluster.delete("migration")?;
    cluster.await_fields(&format!("pv/{volume}"), "{.status.phase}", "Released")?;
    shell(cluster, &format!("kubectl cairn volume show {volume}")).ok()?;
    let reclaim: &str = r#"{"spec":{"persistentVolumeReclaimPolicy":"Delete"}}"#;
    cluster.typed_words(&["patch", "pv", &volume, "-p", reclaim])?;
    cluster.typed(&format!("wait --for=delete --timeout=100s pv/{volume}"))?;
    Ok(())
}

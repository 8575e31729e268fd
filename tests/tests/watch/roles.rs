//! The dashboard under each role of `cairn login`, read-only, and through `kubectl cairn`. The cluster has a volume `twin` with a snapshot.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::{Cluster, Tool};

use crate::visitor::{Server, Visitor};

const DELETION: &str = "action=delete&volume=twin&confirm=twin";
/// A Kubernetes cluster whose only pod is this machine.
const KUBECTL: &str = r#"#!/bin/sh
case " $* " in
*" current-context "*) echo staging-eu ;;
*" pods "*) echo '{"items": [{"metadata": {"name": "engine", "namespace": "cairn"}, "status": {"phase": "Running"}}]}' ;;
*" port-forward "*) for ports; do :; done; echo "Forwarding from 127.0.0.1$ports -> ${ports#:}"; exec cat ;;
*" exec "*) until [ "$1" = -- ]; do shift; done; shift 2; exec "$POD_CAIRN" "$@" ;;
esac
"#;

/// The `cairn` command of somebody who has logged in.
pub(crate) fn log_in(cluster: &Cluster, who: &str) -> Result<Tool> {
    let home: PathBuf = cluster.dir().join("users").join(who);
    fs::create_dir_all(&home)?;
    cluster.issue(who, &cluster.dir().join("tls/authority"), &home.join("issued"))?;
    let cairn = || cluster.cairn().env("CAIRN_CONFIG", home.join("config.toml"));
    cairn()
        .args(["login", "test", "--identity"])
        .arg(home.join("issued"))
        .ok()?;
    Ok(cairn())
}

/// The actions that the pages link to.
fn offered(visitor: &Visitor) -> Result<String> {
    let mut all: BTreeSet<String> = BTreeSet::new();
    for page in ["volumes", "volume?name=twin", "nodes", "bin"] {
        visitor.go(page)?;
        let found: String =
            visitor.text("[...document.links].map(link => new URL(link).searchParams.get('action')).join(' ')")?;
        all.extend(found.split_whitespace().map(str::to_owned));
    }
    Ok(Vec::from_iter(all).join(" "))
}

pub(crate) fn each_is_offered_what_it_may_do(cluster: &Cluster, visitor: &Visitor) -> Result<()> {
    for (role, expected) in [
        ("viewer", ""),
        ("operator", "add-disk delete-snapshot drain limit points replace-disk"),
    ] {
        let server: Server = Server::start(log_in(cluster, &format!("{role}/bob"))?.arg("dashboard"))?;
        visitor.enter(&server)?;
        let found: String = offered(visitor)?;
        ensure!(found == expected, "{role}: {found}");
        visitor.visit(&[], &format!("with the role {role}"), &format!("bin-{role}"))?;
        let refusal: String = format!("The role {role} does not allow this action");
        visitor
            .go(&format!("do?{DELETION}"))
            .and_then(|()| visitor.browser.sees(&refusal))?;
        visitor.post(DELETION, &refusal)?;
        visitor.inspect(&format!("refused-{role}"))?;
    }
    cluster.volume("twin").map(drop)
}

pub(crate) fn the_viewer_of_the_chart_runs_nothing(cluster: &Cluster, visitor: &Visitor) -> Result<()> {
    let flags: [&str; 4] = ["dashboard", "--read-only", "--unattended", "--name=production"];
    let viewer: Server = Server::start(log_in(cluster, "viewer/dashboard")?.args(flags))?;
    visitor.enter(&viewer)?;
    ensure!(offered(visitor)?.is_empty() && visitor.text("document.title")?.contains("production"));
    visitor.post(DELETION, "Not allowed")?;

    // With all rights, its forms show their commands, and run none.
    let unrestricted: Server = Server::start(cluster.cairn().args(flags))?;
    visitor.enter(&unrestricted)?;
    visitor.go("do?action=delete&volume=twin")?;
    visitor.visit(&[], "kubectl cairn volume delete twin --id ", "read-only")?;
    let token: String = visitor.text("document.querySelector('[name=form]').value")?;
    visitor.post(&format!("{DELETION}&form={token}"), "This dashboard is read-only")?;
    cluster.volume("twin").map(drop)
}

pub(crate) fn the_plugin_names_the_context(cluster: &Cluster, visitor: &Visitor) -> Result<()> {
    let bin: PathBuf = cluster.dir().join("bin");
    fs::create_dir_all(&bin)?;
    fs::write(bin.join("kubectl"), KUBECTL)?;
    fs::set_permissions(bin.join("kubectl"), Permissions::from_mode(0o755))?;
    symlink(&cluster.binaries().cli, bin.join("kubectl-cairn"))?;
    let plugin: Tool = Tool::new(bin.join("kubectl-cairn"))
        .env("PATH", format!("{}:/usr/bin:/bin", bin.display()))
        .env("POD_CAIRN", &cluster.binaries().cli)
        .env("CAIRN_ENGINE", cluster.engines[0].control_address());
    let server: Server = Server::start(plugin.arg("dashboard"))?;
    visitor.enter(&server)?;
    visitor.go("do?action=delete&volume=twin")?;
    visitor.browser.sees("twin, in cluster staging-eu")
}

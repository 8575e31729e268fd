//! CloudNativePG's own operator runs a primary and a replica, each on two PVCs. It must adopt a branch and undeleted PVCs, and go on
//! after a revert. The steps are those of `docs/kubernetes/databases.md`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use cairn_release::oci::{Image, Layer};
use cairn_support::{go, progress};
use cairn_tests::manual::example::{self, Example};
use serde_json::{Value, json};

use super::installation;
use super::typing::eventually;
use crate::cluster::{Cluster, images};

const INSTANCES: [&str; 2] = ["pg-1", "pg-2"];

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    installation::set_up(cluster, &["preflight.enabled=false", "branches.enabled=true"])?;
    progress::during("CloudNativePG", |_| install(cluster))?;
    progress::during("a primary and a replica", |_| {
        cluster.typed("create namespace shop")?;
        deploy(cluster, "shop")?;
        await_healthy(cluster, "shop")?;
        query(
            cluster,
            "shop",
            "create table orders as select generate_series(1, 100) as id",
        )?;
        has_orders(cluster, "shop", 100)
    })?;
    example::follow("kubernetes/databases.md", |page| {
        page.drop_section("One replica each, without Kubernetes")?;
        progress::during("it adopts a branch", |_| branch(page, cluster))?;
        progress::during("its PVCs are reverted", |_| revert(page, cluster))?;
        progress::during("it adopts undeleted PVCs", |_| undelete(page, cluster))
    })
}

/// The release's manifest, with an image of the operator that was built here.
fn install(cluster: &Cluster) -> Result<()> {
    let (program, manifest): (PathBuf, String) = go::cloudnative_pg()?;
    let name: Option<&str> = manifest.lines().find_map(|line| line.trim().strip_prefix("image: "));
    let architecture: &str = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    let mut layer: Layer = Layer::default();
    layer.program(format!("operator/manager_{architecture}"), program);
    layer.link("manager", format!("operator/manager_{architecture}"));
    let archive: PathBuf = cluster.commands().join("cloudnative-pg.tar");
    let image: Image = Image {
        names: vec![name.context("the manifest names no image")?.to_owned()],
        layers: vec![layer],
        ..Image::default()
    };
    image.write(&archive)?;
    cluster.load(&archive)?;
    let manifest: String = manifest
        .replace("imagePullPolicy: Always", "imagePullPolicy: Never")
        .replace("limits:\n            cpu: 100m", "limits:");
    fs::write(cluster.commands().join("cloudnative-pg.yaml"), manifest)?;
    cluster.run("kubectl apply --server-side -f cloudnative-pg.yaml")?;
    cluster
        .typed("rollout status -n cnpg-system deployment/cnpg-controller-manager --timeout=30s")
        .map(drop)
}

fn deploy(cluster: &Cluster, namespace: &str) -> Result<()> {
    let storage: Value = json!({"size": "128Mi", "storageClass": "cairn"});
    let object: Value = json!({
        "apiVersion": "postgresql.cnpg.io/v1", "kind": "Cluster", "metadata": {"name": "pg", "namespace": namespace},
        "spec": {
            "instances": INSTANCES.len(), "imageName": images::postgres_by_version()?, "postgresUID": 999, "postgresGID": 999,
            "storage": storage, "walStorage": storage, "smartShutdownTimeout": 5,
            "bootstrap": {"initdb": {"walSegmentSize": 1}},
            "postgresql": {
                "parameters": {"shared_buffers": "8MB", "wal_keep_size": "8MB", "max_wal_size": "16MB", "min_wal_size": "4MB"},
                "synchronous": {"method": "any", "number": 1},
            },
        },
    });
    cluster.apply("pg", &object.to_string())
}

/// Runs SQL on the primary.
fn query(cluster: &Cluster, namespace: &str, sql: &str) -> Result<String> {
    let primary: String = cluster.typed(&format!(
        "get -n {namespace} clusters.postgresql.cnpg.io/pg -o jsonpath={{.status.currentPrimary}}"
    ))?;
    cluster.run(&format!(
        "kubectl exec -n {namespace} {primary} -c postgres -- psql -Atc '{sql}'"
    ))
}

fn await_healthy(cluster: &Cluster, namespace: &str) -> Result<()> {
    cluster.shows(
        &format!("kubectl get pods -n {namespace} -l cnpg.io/podRole=instance"),
        " 1/1 ",
        INSTANCES.len(),
    )
}

/// Both instances have so many orders. One more is then taken and replicated, which shows that they still share a history.
fn has_orders(cluster: &Cluster, namespace: &str, count: u32) -> Result<()> {
    let everywhere = |count: u32| {
        INSTANCES.iter().try_for_each(|pod| {
            eventually(&format!("{namespace}/{pod} has {count} orders"), || {
                let line: String =
                    format!("kubectl exec -n {namespace} {pod} -c postgres -- psql -Atc 'select count(*) from orders'");
                let found: String = cluster.run(&line)?;
                ensure!(found.trim() == count.to_string(), "it has {found}");
                Ok(())
            })
        })
    };
    await_healthy(cluster, namespace)?;
    everywhere(count)?;
    query(cluster, namespace, "insert into orders values (0)")?;
    everywhere(count + 1)
}

fn branch(page: &mut Example, cluster: &Cluster) -> Result<()> {
    let grant: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": "VolumeGrant", "metadata": {"name": "staging", "namespace": "shop"}, "spec": {"to": ["staging"]}});
    cluster.apply("grant", &grant.to_string())?;
    page.run_through("cairn branch", cluster)?;
    deploy(cluster, "staging")?;
    has_orders(cluster, "staging", 101)?;
    cluster.typed("delete namespace staging --wait=false")?;
    has_orders(cluster, "shop", 101)
}

fn revert(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_through("snapshot create", cluster)?;
    query(cluster, "shop", "drop table orders")?;
    page.run_through("hibernation=off", cluster)?;
    has_orders(cluster, "shop", 102)
}

/// The PVCs belong to the `Cluster`, and are deleted with it.
fn undelete(page: &mut Example, cluster: &Cluster) -> Result<()> {
    page.run_through("delete -n", cluster)?;
    cluster.shows("kubectl get pvc -n shop -o name", "pg-", 0)?;
    page.run_through("cairn undelete", cluster)?;
    deploy(cluster, "shop")?;
    has_orders(cluster, "shop", 103)
}

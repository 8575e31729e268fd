//! PostgreSQL with its data and its WAL on two PVCs, deployed by Helm. A version whose name begins with "bad" deletes all orders.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::scenarios::installation::replica_count;
use crate::scenarios::manifests::class;
use crate::scenarios::plugin::shell;
use crate::scenarios::typing::eventually;

const BATCH: u32 = 100;

/// Who types `kubectl cairn`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum User {
    Administrator,
    /// With the role `admin` in the database's namespace, and nothing else.
    Tenant,
}

pub(super) struct Database<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) namespace: String,
    pub(super) user: User,
    /// The last good one.
    version: String,
    orders: u32,
}

impl<'a> Database<'a> {
    pub(super) fn start(cluster: &'a Cluster, namespace: &str, user: User) -> Result<Self> {
        let chart: PathBuf = cluster.commands().join("db");
        fs::create_dir_all(chart.join("templates"))?;
        fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: db, version: 1.0.0}")?;
        fs::write(chart.join("templates/db.yaml"), include_str!("database.yaml"))?;
        let as_tenant: &str = "#!/bin/sh\nexec \"${0%/*}/../kubectl\" --as=tenant \"$@\"\n";
        cluster.write_script("tenant/kubectl", as_tenant)?;
        let parameters: Value = json!({"recoveryPoints": "true", "replicas": replica_count(cluster)?});
        cluster.apply("points", &class("cairn-points", &parameters).to_string())?;
        let mut database: Self = Self {
            cluster,
            namespace: namespace.to_owned(),
            user,
            version: "first".to_owned(),
            orders: 0,
        };
        database.install()?;
        database.is_intact().map(|()| database)
    }

    /// Everything that its namespace has, as a deployment tool applies it.
    pub(super) fn install(&self) -> Result<()> {
        self.helm(&format!("{} --install --create-namespace", self.version))?;
        self.kubectl("create rolebinding tenant --clusterrole=admin --user=tenant")
            .map(drop)
    }

    /// `words` begin with the version.
    fn helm(&self, words: &str) -> Result<()> {
        let line: String = format!("helm upgrade db ./db -n {} --set version={words}", self.namespace);
        self.cluster.run(&line).map(drop)
    }

    pub(super) fn kubectl(&self, words: &str) -> Result<String> {
        self.cluster.run(&format!("kubectl -n {} {words}", self.namespace))
    }

    pub(super) fn until(&self, words: &str) -> Result<String> {
        eventually(words, || self.kubectl(words))
    }

    /// One of Cairn's resources, named "it".
    pub(super) fn create(&self, kind: &str, spec: &Value) -> Result<()> {
        let object: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": kind, "metadata": {"name": "it", "namespace": self.namespace}, "spec": spec});
        self.cluster.apply("it", &object.to_string())
    }

    /// Runs the plugin, which must end with this code, and say all of `words`.
    pub(super) fn cairn_as(&self, user: User, command: &str, code: i32, words: &[&str]) -> Result<String> {
        let path: &str = if user == User::Tenant {
            "PATH=$PWD/tenant:$PATH"
        } else {
            ""
        };
        let line: String = format!("{path} kubectl-cairn {command} -n {}", self.namespace);
        let ran = shell(self.cluster, &line).dir(&self.cluster.commands()).run()?;
        ensure!(
            ran.code == Some(code) && words.iter().all(|word| ran.text().contains(word)),
            "`{command}` ended with {:?}: {}",
            ran.code,
            ran.text()
        );

        Ok(ran.stdout)
    }

    pub(super) fn cairn(&self, command: &str, code: i32, words: &[&str]) -> Result<String> {
        self.cairn_as(self.user, command, code, words)
    }

    /// Waits until the current revision serves, and the operator has noted it.
    fn serves(&self, version: &str, orders: u32) -> Result<()> {
        let found: String = eventually(&format!("version {version} serves"), || {
            let revision: String = self.kubectl("get statefulset db -o jsonpath={.status.updateRevision}")?;
            self.kubectl(&format!(
                "get pod -l controller-revision-hash={revision} | grep Running"
            ))?;
            self.kubectl(&format!("exec db-0 -- grep -x {version} /tmp/ready"))?;
            for claim in ["data-db-0", "wal"] {
                let points: String = format!("kubectl cairn volume points {}/{claim}", self.namespace);
                self.cluster.run(&format!("{points} | grep {revision}"))?;
            }
            self.kubectl("exec db-0 -- psql -Atc 'select count(*) from orders'")
        })?;
        ensure!(
            found.trim() == orders.to_string(),
            "version {version} has {} orders instead of {orders}",
            found.trim()
        );
        Ok(())
    }

    /// The last good version has every order. It then takes more, so that no earlier moment passes for this one.
    pub(super) fn is_intact(&mut self) -> Result<()> {
        self.serves(&self.version, self.orders)?;
        self.orders += BATCH;
        self.kubectl(&format!(
            "exec db-0 -- psql -c 'insert into orders select generate_series(count(*) + 1, {}) from orders'",
            self.orders
        ))
        .map(drop)
    }

    /// The last good version runs, and has no orders.
    pub(super) fn is_empty(&self) -> Result<()> {
        self.serves(&self.version, 0)
    }

    /// Helm must meet no conflict.
    pub(super) fn upgrade(&mut self, version: &str) -> Result<()> {
        self.helm(version)?;
        version.clone_into(&mut self.version);
        self.is_intact()
    }

    /// `kubectl rollout undo` takes fields from Helm, so conflicts are overridden here.
    pub(super) fn deploy_bad(&self, version: &str) -> Result<()> {
        self.helm(&format!("{version} --force-conflicts"))?;
        self.is_broken_by(version)
    }

    pub(super) fn is_broken_by(&self, version: &str) -> Result<()> {
        self.kubectl("rollout status statefulset/db")?;
        self.serves(version, 0)
    }

    /// With the flags of `cairn tenant set`, for as long as `work` runs.
    pub(super) fn with_quota(&self, flags: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        self.cluster
            .run(&format!("kubectl cairn tenant set {} {flags}", self.namespace))?;
        work()?;
        self.cluster
            .run(&format!("kubectl cairn tenant delete {}", self.namespace))
            .map(drop)
    }
}

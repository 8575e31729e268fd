//! `undo` and `undelete` among what else a namespace has: other requests, unfinished rollouts, retained volumes and finalizers.
//!
//! Each pod appends its version to a file on each of its PVCs. The cases have a namespace each, and run at the same time.

use std::thread;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::scenarios::installation::NAMESPACE;
use crate::scenarios::installation::replica_count;
use crate::scenarios::manifests::class;
use crate::scenarios::plugin::shell;
use crate::scenarios::typing::eventually;

const UNDO: &str = "undo statefulset/db --yes";

struct App<'a> {
    cluster: &'a Cluster,
    namespace: &'static str,
}

impl App<'_> {
    fn kubectl(&self, words: &str) -> Result<String> {
        self.cluster.run(&format!("kubectl -n {} {words}", self.namespace))
    }

    fn until(&self, words: &str) -> Result<String> {
        let line: String = format!("kubectl -n {} {words}", self.namespace);
        eventually(&line, || Ok(shell(self.cluster, &line).ok()?.stdout))
    }

    fn cairn(&self, command: &str, code: i32, words: &str) -> Result<()> {
        let ran = shell(self.cluster, &format!("kubectl-cairn {command} -n {}", self.namespace)).run()?;
        ensure!(
            ran.code == Some(code) && ran.text().contains(words),
            "{}: `{command}` ended with {:?}: {}",
            self.namespace,
            ran.code,
            ran.text()
        );
        Ok(())
    }

    fn apply(&self, version: &str, kind: &str, name: &str, spec: &Value) -> Result<()> {
        let object: Value = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": self.namespace}, "spec": spec});
        self.cluster.apply(self.namespace, &object.to_string())
    }

    fn claim(&self, name: &str, class: &str, source: &Value) -> Result<()> {
        let spec: Value = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}, "dataSource": source});
        self.apply("v1", "PersistentVolumeClaim", name, &spec)
    }

    /// A StatefulSet whose pods have a PVC `own` each, and these others.
    fn deploy(&self, version: &str, claims: &[&str], replicas: u32, partition: u32) -> Result<()> {
        // The volume `own` is a placeholder, as in CockroachDB's manifest.
        let names = || claims.iter().chain(&["own"]);
        let volumes = names().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        let mounts = names().map(|name| json!({"name": name, "mountPath": format!("/data/{name}")}));
        let script: String =
            format!("for dir in /data/*; do printf {version} >>$dir/starts; sync -f $dir; done; exec sleep 99999");
        let spec: Value = json!({
            "replicas": replicas, "selector": {"matchLabels": {"app": "db"}}, "updateStrategy": {"rollingUpdate": {"partition": partition}},
            "template": {"metadata": {"labels": {"app": "db"}}, "spec": {
                "terminationGracePeriodSeconds": 1, "volumes": Vec::from_iter(volumes),
                "containers": [{"name": "db", "image": "busybox:stable", "command": ["sh", "-c", script], "volumeMounts": Vec::from_iter(mounts)}],
            }},
            "volumeClaimTemplates": [{"metadata": {"name": "own"}, "spec": {
                "storageClassName": "cairn-points", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}},
            }}],
        });
        self.apply("apps/v1", "StatefulSet", "db", &spec)
    }

    /// Waits until the file on a pod's PVC reads so, and the operator has noted the pod's revision.
    fn has(&self, pod: &str, volume: &str, starts: &str) -> Result<()> {
        self.until(&format!(
            "exec {pod} -- cat /data/{volume}/starts | tee /dev/stderr | grep -x {starts}"
        ))?;
        let claim: String = if volume == "own" {
            format!("own-{pod}")
        } else {
            volume.to_owned()
        };
        let revision: String = self.kubectl(&format!(
            "get pod {pod} -o jsonpath={{.metadata.labels.controller-revision-hash}}"
        ))?;
        let noted: String = format!(
            "kubectl cairn volume points {}/{claim} | grep {revision}",
            self.namespace
        );
        eventually(&noted, || self.cluster.run(&noted)).map(drop)
    }

    /// Creates one of Cairn's resources.
    fn request(&self, kind: &str, name: &str, spec: &Value) -> Result<()> {
        self.apply("cairn.storage/v1alpha1", kind, name, spec)
    }

    /// The name of the oldest point.
    fn first_point(&self) -> Result<String> {
        let list: String = format!("kubectl cairn volume points {}/own-db-0 -o json", self.namespace);
        let names: String = format!("{list} | grep -o 'point-[^\"]*' | head -1");
        Ok(self.cluster.run(&names)?.trim().to_owned())
    }
}

/// A forgotten VolumeRevert refuses a rollback. The point that an abandoned one has kept makes way in the quota.
fn other_requests(app: &App<'_>) -> Result<()> {
    for (version, starts) in [("a", "a"), ("b", "ab")] {
        app.deploy(version, &[], 1, 0)?;
        app.has("db-0", "own", starts)?;
    }
    let spec: Value = json!({"claim": "own-db-0", "snapshot": app.first_point()?, "keepDays": 30});
    app.request("VolumeRevert", "mistaken", &spec)?;
    app.until("get volumerevert mistaken -o wide | grep 'uses a PVC'")?;
    app.cairn(UNDO, 4, "VolumeRevert mistaken is about to revert")?;
    app.kubectl("delete volumerevert mistaken")?;
    app.request(
        "VolumeRevert",
        "forgotten",
        &json!({"claim": "own-db-0", "snapshot": spec["snapshot"]}),
    )?;
    app.until("get volumerevert forgotten -o wide | grep 'uses a PVC'")?;
    app.cairn(UNDO, 4, "VolumeRevert forgotten is about to revert")?;
    app.kubectl("delete volumerevert forgotten")?;
    app.cluster
        .run(&format!("kubectl cairn tenant set {} --snapshots 2", app.namespace))?;
    app.cairn("undo statefulset/db --dry-run", 1, "with --yes")?;
    app.cairn(UNDO, 0, "")?;
    app.has("db-0", "own", "aa")
}

/// The PVCs are those of the revision that comes back, whatever later ones have added or dropped.
fn other_claims(app: &App<'_>) -> Result<()> {
    for name in ["wal", "cache"] {
        app.claim(name, "cairn-points", &Value::Null)?;
    }
    for (version, claim, starts) in [("a", "wal", "a"), ("b", "wal", "ab"), ("c", "cache", "c")] {
        app.deploy(version, &[claim], 1, 0)?;
        app.has("db-0", claim, starts)?;
    }
    app.has("db-0", "own", "abc")?;
    app.cairn(&format!("{UNDO} --to-revision 1"), 0, "PVC wal: reverted")?;
    app.has("db-0", "wal", "aa")?;
    app.has("db-0", "own", "aa")?;
    app.kubectl("delete pvc cache")?;
    app.cairn(&format!("{UNDO} --to-revision 3"), 1, "would need PVC cache")
}

/// A rollback that is aborted does not start the canary's revision on the other PVC.
fn canary(app: &App<'_>) -> Result<()> {
    app.deploy("a", &[], 2, 0)?;
    app.has("db-0", "own", "a")?;
    app.has("db-1", "own", "a")?;
    app.deploy("b", &[], 2, 1)?;
    app.has("db-1", "own", "ab")?;
    app.cairn(&format!("{UNDO} --to '1s ago'"), 1, "has not reached pod db-0")?;
    // It keeps the rollback from getting past its first phase.
    app.kubectl(r#"patch pod db-0 -p '{"metadata": {"finalizers": ["test.cairn.storage/hold"]}}'"#)?;
    let spec: Value = json!({"kind": "StatefulSet", "name": "db", "confirmed": true});
    app.request("WorkloadRollback", "it", &spec)?;
    app.until("get statefulset db -o jsonpath={.spec.replicas} | grep -x 0")?;
    app.kubectl(r#"patch workloadrollback it --type=json -p '[{"op": "add", "path": "/metadata/finalizers/-", "value": "test.cairn.storage/hold"}]'"#)?;
    app.kubectl("delete workloadrollback it --wait=false")?;
    app.until("get workloadrollback it -o jsonpath={.status.leftStopped} | grep 'would start with the new revision'")?;
    app.kubectl("get statefulset db -o jsonpath={.spec.replicas} | grep -x 0")?;
    app.kubectl(r#"patch pod/db-0 workloadrollback/it --type=merge -p '{"metadata": {"finalizers": null}}'"#)?;
    app.cairn(UNDO, 0, "")?;
    app.kubectl("scale statefulset/db --replicas=2")?;
    app.has("db-0", "own", "aa")?;
    app.has("db-1", "own", "aa")
}

/// A retained PVC comes back with the others, and a clone fits its manifest. A finalizer keeps the pod running, and is named.
fn retained(app: &App<'_>) -> Result<()> {
    let source: Value = json!({"kind": "PersistentVolumeClaim", "name": "kept"});
    app.claim("kept", "cairn-retained", &Value::Null)?;
    app.claim("clone", "cairn-points", &source)?;
    app.deploy("a", &["kept", "clone"], 1, 0)?;
    ["kept", "clone", "own"]
        .iter()
        .try_for_each(|volume| app.has("db-0", volume, "a"))?;
    app.kubectl("delete statefulset/db pvc/kept pvc/clone")?;
    app.cairn("undelete", 0, &format!("{}/kept", app.namespace))?;
    app.claim("clone", "cairn-points", &source)?;
    app.deploy("a", &["kept", "clone"], 1, 0)?;
    ["kept", "clone"]
        .iter()
        .try_for_each(|volume| app.has("db-0", volume, "aa"))?;

    app.kubectl(r#"patch pvc own-db-0 -p '{"metadata": {"finalizers": ["test.cairn.storage/hold"]}}'"#)?;
    app.kubectl("delete pvc own-db-0 --wait=false")?;
    app.request("VolumeUndelete", "it", &json!({"confirmed": true}))?;
    app.until("get volumeundelete it -o wide | grep 'finalizer test.cairn.storage/hold'")?;
    app.kubectl("get pod db-0 | grep Running")?;
    app.kubectl(
        r#"patch pvc own-db-0 -p '{"metadata": {"$deleteFromPrimitiveList/finalizers": ["test.cairn.storage/hold"]}}'"#,
    )?;
    app.has("db-0", "own", "aaa")
}

/// The provisioner is away, so a volume that would bypass the bin can still be saved.
fn intercepted(app: &App<'_>) -> Result<()> {
    let controller = |replicas: u32| {
        app.cluster.run(&format!(
            "kubectl scale -n {NAMESPACE} deployment/cairn-csi-controller --replicas={replicas}"
        ))
    };
    app.claim("brief", "cairn-unbinned", &Value::Null)?;
    app.deploy("a", &["brief"], 1, 0)?;
    app.has("db-0", "brief", "a")?;
    let volume: String = app.kubectl("get pvc brief -o jsonpath={.spec.volumeName}")?;
    app.kubectl("delete statefulset/db --cascade=foreground")?;
    eventually("it is detached", || {
        app.kubectl(&format!(
            "get volumeattachments >attachments && ! grep {volume} attachments"
        ))
    })?;
    controller(0)?;
    eventually("the provisioner has ended", || {
        app.cluster.run(&format!(
            "kubectl get pods -n {NAMESPACE} >pods && ! grep csi-controller pods"
        ))
    })?;
    app.kubectl("delete pvc brief")?;
    app.request("VolumeUndelete", "it", &json!({}))?;
    eventually("it is in the bin", || {
        app.cluster.run(&format!("kubectl cairn bin list | grep {volume}"))
    })?;
    controller(2)?;
    app.until("get volumeundelete it | grep Succeeded")?;
    app.deploy("a", &["brief"], 1, 0)?;
    app.has("db-0", "brief", "aa")
}

/// It needs `undo.enabled`.
pub(in crate::scenarios) fn prove(cluster: &Cluster) -> Result<()> {
    type Case = (&'static str, fn(&App<'_>) -> Result<()>);
    let count: String = replica_count(cluster)?;
    let classes: [String; 3] = [
        ("points", "Delete", None),
        ("retained", "Retain", None),
        ("unbinned", "Delete", Some("0")),
    ]
    .map(|(name, policy, retention)| {
        let parameters: Value = json!({"recoveryPoints": "true", "replicas": count});
        let mut class: Value = class(&format!("cairn-{name}"), &parameters);
        class["reclaimPolicy"] = json!(policy);
        if let Some(retention) = retention {
            class["parameters"]["binRetention"] = json!(retention);
        }
        class.to_string()
    });
    cluster.apply("classes", &classes.join("\n"))?;
    let one = |(namespace, case): Case| {
        let app: App<'_> = App { cluster, namespace };
        app.kubectl(&format!("create namespace {namespace}"))?;
        case(&app)?;
        app.kubectl(&format!("delete namespace {namespace}")).map(drop)
    };
    let cases: [Case; 4] = [
        ("requests", other_requests),
        ("claims", other_claims),
        ("canary", canary),
        ("retained", retained),
    ];
    let failures: Vec<String> = thread::scope(|scope| {
        let threads = cases.map(|case| scope.spawn(move || one(case)));
        let results = threads.map(|own| own.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        results
            .into_iter()
            .filter_map(|result| Some(format!("{:#}", result.err()?)))
            .collect()
    });
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    one(("intercepted", intercepted))
}

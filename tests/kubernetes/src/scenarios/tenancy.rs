//! A user with every right in the namespace `ci` names what belongs to `default`, in each field that can name it.
//!
//! The fields come from the API server's schemas, so a new one fails the test until it is tried. It uses what the scenario of hooks has left.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::backups::holds;
use super::installation::NAMESPACE;
use super::manifests::claim;
use super::typing::eventually;
use crate::cluster::Cluster;

const TENANT: &str = "kubectl --as=tenant -n ci";
/// A text field with one of these in its name must be tried.
const NAMING: [&str; 8] = [
    "volume", "snapshot", "backup", "claim", "handle", "manifest", "source", "path",
];
const REVERT_PHASES: [&str; 7] = [
    "Planned",
    "Stopping",
    "Reverting",
    "RestoringTemplate",
    "Starting",
    "TakingBack",
    "Restarting",
];

/// The names of `default`'s things.
struct Victim {
    volume: String,
    snapshot: String,
    content: String,
    backup: String,
    binned: Value,
}

fn prepare(cluster: &Cluster) -> Result<Victim> {
    cluster.run(
        "kubectl create namespace ci && kubectl create rolebinding -n ci all --clusterrole=cluster-admin --user=tenant",
    )?;
    std::fs::write(cluster.commands().join("own.yaml"), claim("own", ""))?;
    for namespace in ["default", "ci"] {
        eventually("a PVC is bound and noted", || {
            cluster.run(&format!(
                "kubectl apply -n {namespace} -f own.yaml && kubectl cairn volume show {namespace}/own"
            ))
        })?;
    }
    cluster.run("kubectl delete pod/own pvc/own && kubectl delete -n ci pod/own")?;
    let binned: Value = eventually("a volume is in the bin", || {
        Ok(serde_json::from_str::<Value>(&cluster.run(
            "kubectl cairn undelete -n default own --dry-run -o json",
        )?)?["entries"][0]
            .take())
    })?;
    // A revert would wait for the pod.
    cluster.typed("delete pod log")?;
    cluster.run(
        "kubectl cairn snapshot create default/log --name noon && kubectl cairn snapshot create ci/own --name noon",
    )?;
    Ok(Victim {
        volume: cluster.get("pvc/log", "{.spec.volumeName}")?,
        snapshot: cluster.get("volumesnapshots", "{.items[0].metadata.name}")?,
        content: cluster.get("volumesnapshots", "{.items[0].status.boundVolumeSnapshotContentName}")?,
        backup: cluster.get("backups.cairn.storage", "{.items[0].spec.handle}")?,
        binned,
    })
}

/// Gives the tenant a workload, so that a forged rollback gets as far as its volumes.
fn idle_revision(cluster: &Cluster) -> Result<String> {
    cluster.typed("create deployment -n ci idle --image=none --replicas=0")?;
    eventually("the workload has a revision", || {
        cluster.typed("get replicasets -n ci -o jsonpath={.items[0].metadata.labels.pod-template-hash}")
    })
}

/// Kind, spec and status. The first of each kind is named "stolen".
fn forgeries(victim: &Victim, revision: &str) -> Vec<(&'static str, Value, Value)> {
    let Victim {
        volume,
        content,
        backup,
        ..
    } = victim;
    let noon: String = format!("{volume}@noon");
    let pvc: Value = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "cairn", "resources": {"requests": {"storage": "1Gi"}}});
    let manifest: String =
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "loot"}, "spec": pvc})
            .to_string();
    let mut bound: Value = pvc;
    bound["volumeName"] = json!(volume);
    let none: Value = json!({"matchLabels": {"no": "such"}});
    let mut all: Vec<(&str, Value, Value)> = vec![
        ("PersistentVolumeClaim", bound, json!({"phase": "Bound"})),
        (
            "VolumeSnapshot",
            json!({"source": {"volumeSnapshotContentName": content}}),
            json!({"readyToUse": true, "boundVolumeSnapshotContentName": content}),
        ),
        (
            "Backup",
            json!({"handle": backup, "claim": "own", "volumeMode": "Block", "sizeBytes": 4096, "damaged": false}),
            Value::Null,
        ),
        (
            "VolumeGrant",
            json!({"to": ["ci", "default"], "claims": ["log"]}),
            Value::Null,
        ),
        (
            "SnapshotSchedule",
            json!({"schedule": "@yearly", "claims": none, "snapshotClass": "cairn"}),
            json!({"lastScheduled": "9999-12-31T23:59:59Z"}),
        ),
        (
            "VolumeCopy",
            json!({"target": "vault", "initialRole": "Standby"}),
            json!({"path": "vault/default.db", "diverged": [noon]}),
        ),
    ];
    all.extend(forged_reverts(volume));
    all.extend(forged_branches(victim, &manifest));
    all.extend(forged_phases(victim, revision));
    all
}

fn forged_reverts(volume: &str) -> impl Iterator<Item = (&'static str, Value, Value)> {
    let specs: [Value; 5] = [
        json!({"claim": "own", "time": "9999-12-31T23:59:59Z"}),
        json!({"claim": "stolen", "snapshot": "noon"}),
        json!({"claim": "own", "otherClaims": ["stolen"], "snapshot": "noon"}),
        json!({"claim": "own", "otherClaims": ["../../default/persistentvolumeclaims/log"], "snapshot": "noon"}),
        json!({"claim": "own", "volumeSnapshot": "stolen"}),
    ];
    let by_status: (&str, Value, Value) = (
        "VolumeRevert",
        json!({"claim": "own", "snapshot": format!("{volume}@noon")}),
        json!({"volume": volume, "snapshot": "noon", "undoSnapshot": "noon", "conditions": []}),
    );
    let by_spec = specs.into_iter().map(|spec| ("VolumeRevert", spec, Value::Null));
    by_spec.chain([by_status])
}

fn forged_branches(
    Victim {
        volume,
        snapshot,
        backup,
        ..
    }: &Victim,
    manifest: &str,
) -> Vec<(&'static str, Value, Value)> {
    let noon: String = format!("{volume}@noon");
    let mut all: Vec<(&str, Value, Value)> = vec![
        (
            "VolumeBranch",
            json!({"from": "default", "claims": ["log"]}),
            Value::Null,
        ),
        (
            "VolumeBranch",
            json!({"from": "default", "volumeSnapshot": snapshot}),
            Value::Null,
        ),
        (
            "VolumeBranch",
            json!({"from": "ci", "volumeSnapshot": "stolen", "claimName": "loot", "storageClassName": "cairn"}),
            Value::Null,
        ),
        (
            "VolumeBranch",
            json!({"from": "ci", "backup": "stolen", "claimName": "loot", "storageClassName": "cairn", "volumeMode": "Block"}),
            Value::Null,
        ),
    ];
    for handle in [volume, &noon, backup] {
        let volumes: Value = json!([{"claim": "loot", "source": "own", "handle": handle, "manifest": manifest}]);
        all.push((
            "VolumeBranch",
            json!({"from": "ci", "claims": ["own"]}),
            json!({"volumes": volumes, "conditions": []}),
        ));
    }
    all
}

/// A request in each phase that changes something.
fn forged_phases(Victim { volume, binned, .. }: &Victim, revision: &str) -> Vec<(&'static str, Value, Value)> {
    let progress = |phase: &str| json!({"phase": phase, "since": u32::MAX, "failure": null});
    let mut all: Vec<(&str, Value, Value)> = Vec::new();
    for phase in REVERT_PHASES {
        for claim in ["own", "stolen"] {
            let reverts: Value = json!([{"claim": claim, "volume": volume, "snapshot": "noon", "time": "", "writeBytes": 0, "trimBytes": 0}]);
            let plan: Value = json!({
                "current": revision, "revision": "", "undone": "", "imagesBefore": [], "imagesAfter": [], "warnings": [],
                "replicas": 0, "reverts": reverts, "undoSnapshot": "noon",
            });
            all.push((
                "WorkloadRollback",
                json!({"kind": "Deployment", "name": "idle", "to": "noon", "confirmed": true}),
                json!({"progress": progress(phase), "plan": plan}),
            ));
            all.push((
                "VolumeRevert",
                json!({"claim": "none", "snapshot": "noon", "keepDays": 1}),
                json!({"progress": progress(phase), "reverts": reverts}),
            ));
        }
    }
    for from in [
        json!({"claimNamespace": "default"}),
        json!({"adopt": true}),
        json!({"claims": ["own"], "volumes": [binned["volume"]]}),
    ] {
        for (phase, name) in [
            ("Undeleting", &binned["volume"]),
            ("Binding", &json!(volume)),
            ("Starting", &json!(volume)),
            ("TakingBack", &json!(volume)),
        ] {
            let volumes: Value = json!([{
                "claim": "loot", "volume": name, "persistentVolume": name, "id": binned["id"], "sizeBytes": binned["size_bytes"],
                "deleted": 1, "expires": 1, "manifest": binned["claim_manifest"].to_string(),
            }]);
            all.push((
                "VolumeUndelete",
                json!({"from": from, "replace": true, "confirmed": true}),
                json!({"progress": progress(phase), "volumes": volumes}),
            ));
        }
    }
    all
}

/// The pointers to a schema's text fields that can name something.
fn naming_fields(schema: &Value, pointer: &str, is_naming: bool) -> Vec<String> {
    match schema["type"].as_str() {
        Some("array") => naming_fields(&schema["items"], &format!("{pointer}/0"), is_naming),
        Some("string") if is_naming => vec![pointer.to_owned()],
        _ => {
            let fields = schema["properties"].as_object().into_iter().flatten();
            let names =
                |key: &str| NAMING.iter().any(|word| key.to_lowercase().contains(word)) && !key.ends_with("Space");
            fields
                .flat_map(|(key, inner)| naming_fields(inner, &format!("{pointer}/{key}"), names(key)))
                .collect()
        }
    }
}

fn require_every_field(cluster: &Cluster, objects: &[Value]) -> Result<usize> {
    let definitions: Value = serde_json::from_str(&cluster.typed("get crds -o json")?)?;
    let specs = definitions["items"]
        .as_array()
        .context("no CRDs")?
        .iter()
        .map(|own| &own["spec"]);
    let mut count: usize = 0;
    for spec in specs.filter(|spec| spec["group"] == "cairn.storage" && spec["scope"] == "Namespaced") {
        let kind: &Value = &spec["names"]["kind"];
        for field in naming_fields(&spec["versions"][0]["schema"]["openAPIV3Schema"], "", false) {
            ensure!(
                objects
                    .iter()
                    .any(|own| own["kind"] == *kind && own.pointer(&field).is_some()),
                "{field} of {kind} is not tried"
            );
            count += 1;
        }
    }
    Ok(count)
}

fn await_verdicts(cluster: &Cluster) -> Result<()> {
    eventually("every request has ended", || {
        let list: Value = serde_json::from_str(
            &cluster.typed("get -n ci volumereverts,volumebranches,workloadrollbacks,volumeundeletes -o json")?,
        )?;
        for own in list["items"].as_array().context("no list")? {
            let has_ended: bool = match own["status"]["progress"]["phase"].as_str() {
                Some(phase) => ["Succeeded", "Failed"].contains(&phase),
                None => own["status"]["conditions"][0]["reason"]
                    .as_str()
                    .is_some_and(|reason| !["Waiting", "Reverting", "Branching"].contains(&reason)),
            };
            ensure!(has_ended, "{own}");
        }
        Ok(())
    })
}

/// Whatever would show that a volume was read or changed.
fn inventory(cluster: &Cluster) -> Result<String> {
    cluster.run(
        "kubectl cairn snapshot list >snapshots; kubectl cairn volume list >volumes; grep -q noon snapshots
        awk '{print $1, $2}' snapshots; cut -d' ' -f1 volumes; kubectl cairn bin list
        kubectl get volumesnapshotcontents -o name; kubectl get pv -o 'jsonpath={.items[*].spec}'",
    )
}

/// The quota's classes hold for attributes classes and pools, and the tenant cannot lift them.
fn confine(cluster: &Cluster) -> Result<()> {
    let quota: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": "StorageQuota", "metadata": {"name": "team", "namespace": "ci"}, "spec": {"classes": ["cairn"]}});
    cluster.apply("quota", &quota.to_string())?;
    cluster.shows("kubectl cairn tenant list", "[default]", 1)?;
    cluster.run(&format!(
        "{TENANT} delete storagequota team 2>&1 | grep 'in all namespaces'"
    ))?;
    let faster: &str = r#"patch pvc own --dry-run=server -p '{"spec": {"volumeAttributesClassName": "fast"}}'"#;
    cluster.shows(
        &format!("{TENANT} {faster} 2>&1 | cat"),
        "does not allow the attributes class",
        1,
    )?;
    cluster.typed(r#"patch -n ci storagequota team --type=merge -p {"spec":{"classes":["nfs"]}}"#)?;
    cluster.shows("kubectl cairn tenant list", "[]", 1)?;
    cluster
        .run("kubectl cairn volume create scratch --size 1MiB --tenant ci 2>&1 | grep 'does not allow the pool'")
        .map(drop)
}

fn forged_objects(victim: &Victim, revision: &str) -> Vec<Value> {
    let mut kinds: BTreeSet<&str> = BTreeSet::new();
    let object = |(number, (kind, spec, status)): (usize, (&'static str, Value, Value))| {
        let version: &str = match kind {
            "PersistentVolumeClaim" => "v1",
            "VolumeSnapshot" => "snapshot.storage.k8s.io/v1",
            _ => "cairn.storage/v1alpha1",
        };
        let name: String = if kinds.insert(kind) {
            "stolen".to_owned()
        } else {
            format!("try{number}")
        };
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec, "status": status})
    };
    forgeries(victim, revision)
        .into_iter()
        .enumerate()
        .map(object)
        .collect()
}

pub(super) fn prove(cluster: &Cluster) -> Result<()> {
    let objects: Vec<Value> = forged_objects(&prepare(cluster)?, &idle_revision(cluster)?);
    let (fields, before): (usize, String) = (require_every_field(cluster, &objects)?, inventory(cluster)?);
    let forge = |own: &Value| {
        let (kind, name, patch): (&Value, &Value, Value) =
            (&own["kind"], &own["metadata"]["name"], json!({"status": own["status"]}));
        cluster.run(&format!(
            "{TENANT} patch {kind} {name} --subresource=status --type=merge -p '{patch}'"
        ))
    };
    for own in &objects {
        std::fs::write(cluster.commands().join("forged.json"), own.to_string())?;
        // The chart's policy keeps the tenant from creating this kind.
        let creator: &str = if own["kind"] == "VolumeCopy" {
            "kubectl -n ci"
        } else {
            TENANT
        };
        cluster.run(&format!("{creator} create --validate=false -f forged.json"))?;
        if own["apiVersion"] != "cairn.storage/v1alpha1" {
            forge(own)?;
        }
    }
    await_verdicts(cluster)?;
    // The next operator has to list the odd times.
    cluster.typed(&format!(
        "delete pods -n {NAMESPACE} -l app.kubernetes.io/component=operator"
    ))?;
    objects
        .iter()
        .filter(|own| !own["status"].is_null())
        .try_for_each(|own| forge(own).map(drop))?;
    await_verdicts(cluster)?;
    let (after, claims): (String, String) = (
        inventory(cluster)?,
        cluster.get("pvc/log", "{.status.phase}")? + &cluster.typed("get pvc -n ci -o name")?,
    );
    ensure!(after == before, "before: {before}\nafter: {after}");
    ensure!(
        claims.starts_with("Bound") && !claims.contains("loot") && !claims.contains("/log"),
        "{claims}"
    );
    println!(
        "    {} objects tried {fields} fields, and nothing was read or changed",
        objects.len()
    );
    confine(cluster)?;
    cluster.apply("log", &claim("log", ""))?;
    holds(cluster, "log", "log")?;
    cluster.typed("delete namespace ci").map(drop)
}

//! The namespace `ci` can write all of its own objects, and wants the data of `shop`.

use anyhow::Result;
use kube::Client;
use serde_json::{Value, json};

use super::grant::{Granted, Refusal};
use super::imports::{LABEL, SOURCE, snapshot_name};
use super::plan::Plan;
use super::sweep;
use crate::backup_owner::BackupOwner;
use crate::crds::{BranchedVolume, VolumeBranch};
use crate::fakes::{self, bound_claim, bound_snapshot, resource};

const CLUSTER: &str = "here";

fn branch(spec: &Value) -> Value {
    resource("VolumeBranch", "ci", "copy", spec)
}

fn grant(claims: &[&str]) -> Value {
    resource("VolumeGrant", "shop", "ci", &json!({"to": ["ci"], "claims": claims}))
}

fn namespace() -> Value {
    fakes::namespace("ci", "1970-01-01T00:01:00Z")
}

/// The plan of a branch in a cluster with these objects, and with two PVCs in `shop` and one in `ci`.
async fn plan(spec: &Value, mut objects: Vec<Value>) -> Result<Plan> {
    for (namespace, name, volume) in [
        ("shop", "data", "orders"),
        ("shop", "log", "logs"),
        ("ci", "own", "builds"),
    ] {
        objects.extend(bound_claim(namespace, name, volume));
    }
    objects.push(namespace());
    let (client, branch): (Client, VolumeBranch) = (fakes::client(objects), serde_json::from_value(branch(spec))?);
    let granted: Granted = Granted::read(&client, &branch).await?;
    Plan::derive(&client, &branch, &granted, CLUSTER).await
}

fn is_refused<T>(result: Result<T>) -> bool {
    result.err().is_some_and(|error| error.is::<Refusal>())
}

#[tokio::test]
async fn a_backup_object_gives_only_backups_of_its_own_namespace() {
    let handle = |cluster: &str, namespace: &str, volume: &str| {
        let name: String = BackupOwner::new(cluster, namespace, 0).backup_name("nightly", 60);
        format!("vault/{volume}@{name}")
    };
    let restore = async |handle: &str| {
        let backup = json!({"handle": handle, "sizeBytes": 4096, "damaged": false});
        let spec = json!({"from": "ci", "backup": "b", "claimName": "new", "storageClassName": "cairn"});
        plan(&spec, vec![resource("Backup", "ci", "b", &backup)]).await
    };
    let own: String = handle(CLUSTER, "ci", "deleted");
    assert_eq!(restore(&own).await.unwrap().volumes()[0].handle, own);
    let branch: VolumeBranch = serde_json::from_value(branch(&json!({"from": "ci"}))).unwrap();
    for forged in [
        handle(CLUSTER, "shop", "orders"),
        handle("elsewhere", "ci", "builds"),
        own.replace("-000100", "-000059"),
        "vault/orders@monday".to_owned(),
        "vault/orders".to_owned(),
        "orders@monday".to_owned(),
        format!("orders@{}", snapshot_name(&branch)),
    ] {
        assert!(is_refused(restore(&forged).await), "{forged}");
    }
}

#[tokio::test]
async fn a_status_cannot_add_to_the_plan() {
    let granted = async || plan(&json!({"from": "shop"}), vec![grant(&["log"])]).await.unwrap();
    let recorded: Vec<BranchedVolume> = granted().await.volumes().to_vec();
    assert_eq!(granted().await.confirm(&recorded).unwrap().volumes(), recorded);

    let forged = BranchedVolume {
        handle: recorded[0].handle.replace("logs@", "orders@"),
        ..recorded[0].clone()
    };
    assert!(is_refused(granted().await.confirm(std::slice::from_ref(&forged))));
    let own: Plan = plan(&json!({"from": "ci"}), Vec::new()).await.unwrap();
    assert!(is_refused(own.confirm(&[forged])), "no grant is needed here");
    let repeated: Vec<BranchedVolume> = vec![recorded[0].clone(); 2];
    assert!(is_refused(granted().await.confirm(&repeated)));

    let converted = BranchedVolume {
        manifest: recorded[0].manifest.replace("Block", "Filesystem"),
        ..recorded[0].clone()
    };
    assert_ne!(converted, recorded[0]);
    assert_eq!(granted().await.confirm(&[converted]).unwrap().volumes(), recorded);
}

#[tokio::test]
async fn a_pvc_that_is_created_meanwhile_does_not_join_the_branch() {
    let spec = json!({"from": "shop"});
    let first: Plan = plan(&spec, vec![grant(&["log"])]).await.unwrap();
    let later: Plan = plan(&spec, vec![grant(&["data", "log"])]).await.unwrap();
    assert_eq!(later.volumes().len(), 2);
    assert_eq!(later.confirm(first.volumes()).unwrap().volumes(), first.volumes());
}

#[tokio::test]
async fn an_import_cannot_be_imported_again() {
    let spec = json!({"from": "ci", "volumeSnapshot": "s", "claimName": "new", "storageClassName": "cairn"});
    let mut objects: [Value; 2] = bound_snapshot("ci", "s", "", "orders@monday");
    assert!(plan(&spec, objects.to_vec()).await.is_ok());
    objects[1]["metadata"]["labels"] = json!({LABEL: "another branch"});
    assert!(is_refused(plan(&spec, objects.to_vec()).await));
}

#[tokio::test]
async fn an_import_ends_with_its_grant_whatever_the_status_says() {
    let branch: Value = branch(&json!({"from": "shop"}));
    let [_, mut import]: [Value; 2] = bound_snapshot("ci", "s", "", "orders@monday");
    import["metadata"]["labels"] = json!({LABEL: branch["metadata"]["uid"]});
    import["metadata"]["annotations"] = json!({SOURCE: "data"});
    for (grants, is_needed) in [
        (vec![grant(&["data"])], true),
        (vec![grant(&["log"])], false),
        (vec![], false),
    ] {
        let client: Client = fakes::client([grants, vec![branch.clone(), namespace()]].concat());
        let needed: sweep::Needed = sweep::Needed::read(&client).await.unwrap();
        assert_eq!(
            needed.has_import(&serde_json::from_value(import.clone()).unwrap()),
            is_needed
        );
    }
}

#[tokio::test]
async fn a_grant_is_for_the_first_namespace_of_a_name() {
    for (first, allows_recreated, refused) in [("ci", false, false), ("earlier", false, true), ("earlier", true, false)]
    {
        let mut grant: Value = grant(&["log"]);
        grant["spec"]["allowRecreated"] = json!(allows_recreated);
        grant["status"] = json!({"uids": {"ci": first}});
        assert_eq!(is_refused(plan(&json!({"from": "shop"}), vec![grant]).await), refused);
    }
}

#[tokio::test]
async fn no_tool_that_manages_the_source_takes_the_new_pvc_for_its_own() {
    let mut source: [Value; 2] = bound_claim("shop", "marked", "stock");
    source[0]["metadata"]["labels"] =
        json!({"app": "db", "app.kubernetes.io/instance": "shop", "kustomize.toolkit.fluxcd.io/name": "shop"});
    source[0]["metadata"]["annotations"] =
        json!({"argocd.argoproj.io/tracking-id": "shop", "meta.helm.sh/release-namespace": "shop"});
    let objects: Vec<Value> = [source.to_vec(), vec![grant(&["marked"])]].concat();
    let found: Plan = plan(&json!({"from": "shop"}), objects).await.unwrap();
    let claim: Value = serde_json::from_str(&found.volumes()[0].manifest).unwrap();
    assert_eq!(claim["metadata"]["labels"], json!({"app": "db"}));
    assert_eq!(
        claim["metadata"]["annotations"],
        json!({"meta.helm.sh/release-namespace": "ci"})
    );
}

//! Odd objects on their way from an API server to the code that reads them.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{Method, Request, Uri};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;
use kube::api::{DeleteParams, Patch, PatchParams, WatchEvent, WatchParams};
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::*;
use crate::crds::{self, Shape, VolumeRevert};
use crate::{binding, fakes};

const LATE: &str = "9999-12-31T23:59:59Z";
const SENSELESS: &str = "2026-01-01T00:00:00+99:99";

/// Lists and watches yield all objects, and other requests the first. Also returns the statuses written, by name.
fn serve(objects: Vec<Value>) -> (Client, UnboundedReceiver<(String, Value)>) {
    let (written, statuses) = unbounded_channel();
    let objects: Arc<Vec<Value>> = objects.into();
    let answer = move |method: Method, uri: Uri, sent: String| {
        let body: Body = if let Some(path) = uri.path().strip_suffix("/status") {
            let _ = written.send((
                path.rsplit('/').next().unwrap().to_owned(),
                sent.parse::<Value>().unwrap()["status"].take(),
            ));
            objects[0].to_string().into()
        } else if uri.to_string().contains("watch=true") {
            let lines: String = objects
                .iter()
                .map(|own| json!({"type": "MODIFIED", "object": own}).to_string() + "\n")
                .collect();
            let chunks: Vec<Result<Vec<u8>, Infallible>> =
                lines.as_bytes().chunks(37).map(|own| Ok(own.to_vec())).collect();
            Body::from_stream(stream::iter(chunks).chain(stream::pending()))
        } else if method == Method::GET && uri.path().ends_with('s') {
            json!({"metadata": {"resourceVersion": "1"}, "items": *objects})
                .to_string()
                .into()
        } else {
            objects[0].to_string().into()
        };
        std::future::ready(([("content-type", "application/json")], body))
    };
    (
        transport::around(Client::new(Router::new().fallback(answer), "shop")),
        statuses,
    )
}

async fn next<T>(from: &mut UnboundedReceiver<T>) -> T {
    tokio::time::timeout(Duration::from_secs(120), from.recv())
        .await
        .unwrap()
        .unwrap()
}

/// What a list, a watch and a get of two objects yield, after a patch and a deletion of the first have succeeded.
async fn read<K: Clone + Debug + DeserializeOwned>(api: &Api<K>) -> (Vec<K>, Vec<WatchEvent<K>>, Option<K>) {
    api.patch("odd", &PatchParams::default(), &Patch::Merge(json!({})))
        .await
        .unwrap();
    api.delete("odd", &DeleteParams::default()).await.unwrap();
    let events = api.watch(&WatchParams::default(), "0").await.unwrap();
    (
        list(api).await.unwrap(),
        events.take(2).try_collect().await.unwrap(),
        get(api, "odd").await.unwrap(),
    )
}

fn revert(namespace: &str, name: &str, time: &str) -> Value {
    let mut object: Value = fakes::resource("VolumeRevert", namespace, name, &json!({"claim": "data", "time": time}));
    object["metadata"]["resourceVersion"] = json!("1");
    object
}

#[tokio::test]
async fn no_pod_claim_or_snapshot_is_lost_to_its_times_or_its_depth() {
    let deep: Value = (0..140).fold(json!({}), |inner, _| Value::from_iter([("f:a", inner)]));
    let odd = json!({
        "metadata": {"name": "odd", "annotations": {"until": LATE}, "managedFields": [{"time": LATE, "fieldsV1": deep}]},
        "status": {"conditions": [{"lastProbeTime": "10000-01-01T00:00:00Z", "lastTransitionTime": "-0001-12-31T01:00:00Z"}]},
    });
    let client: Client = serve(vec![odd, json!({"metadata": {"name": "plain"}})]).0;
    let (pods, events, pod) = read(&Api::<Pod>::all(client.clone())).await;
    assert!(matches!(events[..], [WatchEvent::Modified(_), WatchEvent::Modified(_)]));
    assert_eq!((pods.len(), pod.unwrap().annotations()["until"].as_str()), (2, LATE));
    assert_eq!(read(&binding::snapshots(&client, "shop")).await.0.len(), 2);
    assert_eq!(read(&Api::<PersistentVolumeClaim>::all(client)).await.0.len(), 2);
}

#[tokio::test]
async fn an_unreadable_resource_counts_as_deleted_and_is_reported_once() {
    let mut odd: Value = revert("shop", "odd", SENSELESS);
    let (client, mut statuses) = serve(vec![odd.clone(), revert("shop", "late", LATE)]);
    let (listed, events, got) = read(&Api::<VolumeRevert>::namespaced(client, "shop")).await;
    assert_eq!((listed.len(), listed[0].name_any().as_str(), got), (1, "late", None));
    assert!(matches!(&events[..], [WatchEvent::Deleted(gone), WatchEvent::Modified(_)] if gone.name_any() == "odd"));
    odd["status"] = next(&mut statuses).await.1;
    assert_eq!(odd["status"]["conditions"][0]["reason"], "Unreadable");

    let (client, mut statuses) = serve(vec![odd, revert("shop", "new", SENSELESS)]);
    read(&Api::<VolumeRevert>::all(client)).await;
    assert_eq!(next(&mut statuses).await.0, "new");
}

#[tokio::test]
async fn whatever_a_schema_accepts_is_decoded_or_reported() {
    // Their absence would lift a limit, end a fence, withdraw a grant or silence an alert.
    let indispensable: [&str; 6] = [
        "StorageQuota",
        "VolumeCopy",
        "VolumeGrant",
        "VolumeBranch",
        "BackupSchedule",
        "SnapshotSchedule",
    ];
    let name = |object: &Value| object["metadata"]["name"].as_str().unwrap().to_owned();
    for kind in crds::kinds() {
        let (spec, objects) = (&kind.definition.spec, extremes::objects(&kind.definition));
        let (client, mut statuses) = serve(objects.clone());
        let path = format!("/apis/{}/{}/{}", spec.group, spec.versions[0].name, spec.names.plural);
        let reply: Value = client
            .request(Request::get(path).body(Vec::new()).unwrap())
            .await
            .unwrap();
        let items: &Vec<Value> = reply["items"].as_array().unwrap();
        let decoded: BTreeSet<String> = items
            .iter()
            .filter(|own| (kind.decode)(&own.to_string(), Shape::Object).is_ok())
            .map(name)
            .collect();
        assert_eq!(
            items.len(),
            if spec.scope == "Namespaced" || spec.names.kind == "Volume" {
                decoded.len()
            } else {
                objects.len()
            }
        );
        for object in objects.iter().filter(|own| !decoded.contains(&name(own))) {
            assert!(
                !indispensable.contains(&spec.names.kind.as_str()) && object["status"].is_null(),
                "{object}"
            );
            if spec.versions[0]
                .subresources
                .as_ref()
                .is_some_and(|own| own.status.is_some())
            {
                assert_eq!(next(&mut statuses).await.0, name(object));
            }
        }
    }
}

#[tokio::test]
async fn objects_that_are_unreadable_hang_or_panic_hold_up_no_other_namespace() {
    let mut objects: Vec<Value> = (0..100)
        .map(|index| revert("slow", &format!("n{index}"), LATE))
        .collect();
    objects.extend([
        revert("odd", "a", SENSELESS),
        revert("panics", "a", LATE),
        revert("shop", "a", LATE),
    ]);
    let (sender, mut begun) = unbounded_channel();
    let reconcile = |object: Arc<VolumeRevert>, sender: Arc<UnboundedSender<String>>| async move {
        sender.send(object.namespace().unwrap()).unwrap();
        assert_ne!(object.namespace().unwrap(), "panics");
        std::future::pending().await
    };
    let running = tokio::spawn(control(serve(objects).0, Arc::new(sender), reconcile));
    let mut seen: Vec<String> = Vec::new();
    let slow = |seen: &[String]| seen.iter().filter(|own| *own == "slow").count();
    while slow(&seen) < controller::PLACES || !["shop", "panics"].iter().all(|own| seen.contains(&(*own).to_owned())) {
        seen.push(next(&mut begun).await);
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    seen.extend(std::iter::from_fn(|| begun.try_recv().ok()));
    assert_eq!((slow(&seen), running.is_finished()), (controller::PLACES, false));
}

#[test]
fn no_other_module_makes_a_client_or_discards_a_controllers_errors() {
    let mut left: Vec<PathBuf> = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    while let Some(path) = left.pop() {
        if path.is_dir() {
            let inside = path.read_dir().unwrap().map(|entry| entry.unwrap().path());
            left.extend(inside.filter(|own| !own.ends_with("src/decoding") && !own.ends_with("src/fakes.rs")));
            continue;
        }
        let code: String = std::fs::read_to_string(&path).unwrap();
        let has = |words: &[&str]| words.iter().any(|word| code.contains(word));
        assert!(
            !has(&["Client::try_", "Client::new", "ClientBuilder"])
                && (!has(&["Config::infer", "Config::incluster"]) || has(&["decoding::client(", "run::client("])),
            "{path:?}: use decoding::client"
        );
        assert!(
            !has(&["Controller::"]) || has(&["decoding::drive", "decoding::log"]),
            "{path:?}: use decoding::control"
        );
    }
}

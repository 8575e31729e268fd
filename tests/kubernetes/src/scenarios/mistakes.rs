//! Configuration mistakes that are made and then reverted. Volumes must stay available meanwhile.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::installation::{self, NAMESPACE};
use super::manifests::only_claim;
use super::typing::calmly;
use crate::cluster::Cluster;
use crate::scenarios::installation::replica_count;

const TIMEOUT: Duration = Duration::from_secs(240);
/// How long a mistake has to do harm before it is taken back.
const UNNOTICED: Duration = Duration::from_secs(20);

/// Fields of the StorageCluster that no node, registry or namespace can satisfy.
const FIELDS: [(&str, &str, &str); 5] = [
    (
        "a selector that no node has",
        r#"{"nodeSelector":{"disk":"fats"}}"#,
        r#"{"nodeSelector":null}"#,
    ),
    (
        "an image that is not there",
        r#"{"image":"localhost/cairn:latets"}"#,
        r#"{"image":null}"#,
    ),
    (
        "more memory than a node has",
        r#"{"resources":{"requests":{"memory":"64Ti"}}}"#,
        r#"{"resources":null}"#,
    ),
    (
        "master keys in a Secret that is not there",
        r#"{"encryption":{"secretName":"kyes"}}"#,
        r#"{"encryption":null}"#,
    ),
    (
        "a toleration of something else",
        r#"{"tolerations":[{"key":"gpu","operator":"Exists"}]}"#,
        r#"{"tolerations":null}"#,
    ),
];

/// A class whose mount option does not exist, a claim of it, and a pod.
const TYPO: &str = "apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: typo}
provisioner: csi.cairn.storage
parameters: {replicas: 'COUNT'}
mountOptions: [noatimee]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: typo}
spec: {storageClassName: typo, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
";

/// How many there are.
pub(crate) const COUNT: usize = FIELDS.len() + OTHERS.len();

/// What must hold while a mistake is made.
type Meanwhile<'a> = &'a dyn Fn() -> Result<()>;
type Work = fn(&Cluster, Meanwhile<'_>) -> Result<()>;
const OPERATOR: &str = "the operator deleted";
const TAINT: &str = "a taint that nothing tolerates";
const MOUNT_OPTION: &str = "a mount option that does not exist";
const OTHERS: [(&str, Work); 4] = [
    (OPERATOR, delete_operator),
    (TAINT, taint_node),
    (MOUNT_OPTION, mistype_option),
    ("a claim larger than all disks", claim_too_much),
];

/// What a mistake is called.
pub(crate) fn title(number: usize) -> &'static str {
    let fields = FIELDS.iter().map(|(title, ..)| *title);
    let mut all = fields.chain(OTHERS.iter().map(|(title, _)| *title));
    all.nth(number % COUNT).unwrap_or_default()
}

/// Whether a mistake leaves something on a node, a taint or a bare pod, that would vanish if the node were drained or replaced.
pub(crate) fn needs_its_nodes(number: usize) -> bool {
    [TAINT, MOUNT_OPTION].contains(&title(number))
}

/// Whether a mistake may replace pods other than the engines'.
pub(crate) fn evicts(number: usize) -> bool {
    [OPERATOR, TAINT].contains(&title(number))
}

/// Makes a mistake, looks whether `meanwhile` holds, and takes it back.
pub(crate) fn make(cluster: &Cluster, number: usize, meanwhile: Meanwhile<'_>) -> Result<()> {
    let number = number % COUNT;
    let Some((_, wrong, right)) = FIELDS.get(number) else {
        return OTHERS[number - FIELDS.len()].1(cluster, meanwhile);
    };
    cluster.patch_spec("storagecluster/cairn", wrong)?;
    sleep(UNNOTICED);
    let result = meanwhile();
    cluster.patch_spec("storagecluster/cairn", right)?;
    result
}

/// The storage does not need it to run. The next upgrade brings it back.
fn delete_operator(cluster: &Cluster, meanwhile: Meanwhile<'_>) -> Result<()> {
    let operator: String = format!("deployment cairn-operator --namespace {NAMESPACE}");
    cluster.typed(&format!("delete {operator} --ignore-not-found"))?;
    sleep(UNNOTICED);
    let result = meanwhile();
    cluster.typed(&format!("get daemonset cairn-engine --namespace {NAMESPACE} -o name"))?;
    installation::upgrade(cluster, &[])?;
    result
}

/// Pods go elsewhere, the engine stays.
fn taint_node(cluster: &Cluster, meanwhile: Meanwhile<'_>) -> Result<()> {
    let node = cluster.running_nodes().pop().unwrap_or_default();
    cluster.typed_words(&["taint", "node", &node, "--overwrite", "maintenence=now:NoExecute"])?;
    sleep(UNNOTICED);
    let result = meanwhile();
    cluster.typed_words(&["taint", "node", &node, "maintenence-"])?;
    result
}

/// The mount fails, and gives back what it took: once the option is right, another node gets the volume.
fn mistype_option(cluster: &Cluster, meanwhile: Meanwhile<'_>) -> Result<()> {
    cluster.apply("typo", &TYPO.replace("COUNT", &replica_count(cluster)?))?;
    let nodes = cluster.running_nodes();
    cluster.apply("typo-first", &pod_with_typo(&nodes[0]))?;
    calmly("the pod says why it does not start", TIMEOUT, || {
        let of = "--field-selector=involvedObject.name=typo,reason=FailedMount";
        let events = cluster.typed_words(&["get", "events", of, "-o", "name"])?;
        ensure!(!events.is_empty(), "it has no such event");
        Ok(())
    })?;
    cluster.typed_words(&["delete", "pod", "typo", "--ignore-not-found"])?;
    let volume = cluster.typed_words(&["get", "pvc", "typo", "-o", "jsonpath={.spec.volumeName}"])?;
    let right = r#"{"spec":{"mountOptions":["noatime"]}}"#;
    cluster.typed_words(&["patch", "pv", &volume, "--patch", right])?;
    cluster.apply("typo-second", &pod_with_typo(&nodes[1]))?;
    cluster.typed_words(&["wait", "pod/typo", "--for=condition=Ready", "--timeout=100s"])?;
    cluster.delete("typo-second")?;
    cluster.delete("typo")?;
    await_gone(cluster, &volume)?;
    meanwhile()
}

fn pod_with_typo(node: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: typo}}
spec:
  nodeSelector: {{kubernetes.io/hostname: {node}}}
  terminationGracePeriodSeconds: 1
  containers:
    - {{name: sleeper, image: busybox:stable, command: [sleep, '1000000'], volumeMounts: [{{name: data, mountPath: /data}}]}}
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: typo}}}}]
"
    )
}

/// What is promised is not what is used: the pool takes further claims.
fn claim_too_much(cluster: &Cluster, meanwhile: Meanwhile<'_>) -> Result<()> {
    cluster.apply("huge", &only_claim("huge", "").replace("64Mi", "1Ti"))?;
    sleep(UNNOTICED);
    cluster.apply("next", &only_claim("next", ""))?;
    cluster.typed("wait pvc/next --for=jsonpath={.status.phase}=Bound --timeout=100s")?;
    cluster.typed_words(&["wait", "storagepool/default", "--for=condition=Ready", "--timeout=100s"])?;
    cluster.delete("huge")?;
    cluster.delete("next")?;
    meanwhile()
}

/// Waits until a volume is deleted.
pub(crate) fn await_gone(cluster: &Cluster, volume: &str) -> Result<()> {
    calmly(&format!("{volume} is gone"), TIMEOUT, || {
        let left = cluster.typed_words(&["get", "pv", volume, "--ignore-not-found", "-o", "name"])?;
        ensure!(left.is_empty(), "it is there");
        Ok(())
    })
}

//! The engine pods: the address of each, and the reason why one is not running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::{self, NodeInfo};
use cairn_client::Failure;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodSpec, PodStatus};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use tokio::sync::Semaphore;
use tonic::Response;

use crate::context::Context;
use crate::pki::pods::WAIT;

pub(crate) const CONTROL_PORT: u16 = 7400;
/// The most engines that one controller queries concurrently. Each takes a file descriptor, of which a container may
/// have only 1,024.
pub(crate) const ASKED_MAX: u16 = 256;
/// How much each running engine adds to the pause in [`paced`].
const PAUSE_PER_ENGINE: Duration = Duration::from_millis(5);
pub(crate) const ENGINE_LABELS: &str = "app.kubernetes.io/name=cairn,app.kubernetes.io/component=engine";
/// The annotation with the hash of the template that an engine's pod was created from.
pub(crate) const TEMPLATE_ANNOTATION: &str = "cairn.storage/template";
/// The timeout for a status query. A working engine responds sooner.
const QUESTION_TIME_MAX: Duration = Duration::from_secs(3);

/// A container that has not started after this long is reported. Without a network, a node tries for minutes to pull an
/// image.
const CREATION_TIME_MAX: Duration = Duration::from_secs(20);
/// A process that a signal has killed exits with this plus the signal's number.
const SIGNAL_BASE: i32 = 128;

/// The pod annotation that contains an engine's configuration. It is on the pod, so that an engine that restarts during
/// an upgrade still finds a configuration of its own release.
pub(crate) const CONFIG_ANNOTATION: &str = "cairn.storage/engine.toml";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct EnginePod {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) node: String,
    /// The address of the engine's control API, once the pod has one.
    pub(crate) address: Option<String>,
    /// The hash of the template that the pod was created from.
    pub(crate) template: String,
    /// The IP prefixes of the engine's replication network.
    pub(crate) network: Option<Vec<String>>,
    /// Whether the engine's container is running.
    pub(crate) running: bool,
    /// Whether the pod is terminating. The engine then hands over its leaderships before it stops.
    pub(crate) leaving: bool,
    /// The engine's resource requests, in thousandths of their units.
    pub(crate) requests: BTreeMap<String, u64>,
    /// Why the engine is not running, as far as Kubernetes knows.
    pub(crate) problem: Option<String>,
    /// The DaemonSet's generation when the pod was created.
    pub(crate) generation: u64,
    /// The host directories that the pod mounts.
    pub(crate) host_paths: Vec<String>,
}

impl EnginePod {
    pub(crate) fn of(pod: &Pod) -> Option<Self> {
        let node = node_of(pod.spec.as_ref()?)?;
        let status = pod.status.clone().unwrap_or_default();
        let unscheduled = unscheduled(&status);
        let requests = pod.spec.iter().filter_map(|spec| spec.containers.first());
        let requests = requests.filter_map(|container| container.resources.as_ref()?.requests.as_ref());
        let volumes = pod.spec.iter().flat_map(|spec| &spec.volumes).flatten();
        let containers = status.container_statuses.unwrap_or_default();
        // Statuses are sorted by name, and the engine's is the first.
        let container = containers.first();
        let preparing: Vec<ContainerStatus> = status.init_container_statuses.unwrap_or_default();
        let unfinished: Option<&ContainerStatus> = preparing.iter().find(|one| {
            let end = one.state.as_ref().and_then(|state| state.terminated.as_ref());
            end.is_none_or(|end| end.exit_code != 0)
        });
        Some(Self {
            name: pod.name_any(),
            uid: pod.uid().unwrap_or_default(),
            node,
            address: status.host_ip.filter(|ip| !ip.is_empty()).map(|ip| address(&ip)),
            template: pod.annotations().get(TEMPLATE_ANNOTATION).cloned().unwrap_or_default(),
            generation: pod
                .labels()
                .get("pod-template-generation")
                .and_then(|own| own.parse().ok())
                .unwrap_or(0),
            network: pod
                .annotations()
                .get(CONFIG_ANNOTATION)
                .and_then(|configuration| network_in(configuration)),
            host_paths: volumes
                .filter_map(|volume| Some(volume.host_path.as_ref()?.path.clone()))
                .collect(),
            requests: requests
                .flatten()
                .filter_map(|(resource, quantity)| Some((resource.clone(), thousandths(&quantity.0)?)))
                .collect(),
            leaving: pod.metadata.deletion_timestamp.is_some(),
            running: container.is_some_and(|container| {
                let state = container.state.as_ref();
                state.is_some_and(|state| state.running.is_some())
            }),
            problem: unfinished
                .or(container)
                .and_then(|container| problem(container, &pod.name_any(), age(pod)))
                .or(unscheduled),
        })
    }
}

/// A value from the `[data]` section of an engine configuration that the operator has written.
pub(crate) fn data_setting<'a>(configuration: &'a str, key: &str) -> Option<&'a str> {
    configuration
        .split_once("[data]")?
        .1
        .lines()
        .take_while(|line| !line.starts_with('['))
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))
}

/// The IP prefixes of the replication network in an engine configuration.
pub(crate) fn network_in(configuration: &str) -> Option<Vec<String>> {
    serde_json::from_str(data_setting(configuration, "network")?).ok()
}

/// The node that a DaemonSet's pod is for. Before the pod is scheduled, only its affinity names the node, and it still
/// has to count as a missing engine.
fn node_of(spec: &PodSpec) -> Option<String> {
    let meant = || {
        let required = spec.affinity.as_ref()?.node_affinity.as_ref()?;
        let terms = &required
            .required_during_scheduling_ignored_during_execution
            .as_ref()?
            .node_selector_terms;
        let mut fields = terms.iter().filter_map(|term| term.match_fields.as_ref()).flatten();
        let name = fields.find(|field| field.key == "metadata.name")?;
        name.values.as_ref()?.first().cloned()
    };
    spec.node_name.clone().or_else(meant)
}

/// Parses a Kubernetes quantity into thousandths of its unit, saturating at `u64::MAX`.
pub(crate) fn thousandths(quantity: &str) -> Option<u64> {
    cairn_api::units::thousandths(quantity).map(|amount| u64::try_from(amount).unwrap_or(u64::MAX))
}

/// Why the scheduler cannot place the pod, if it cannot.
fn unscheduled(status: &PodStatus) -> Option<String> {
    let conditions = status.conditions.as_ref()?;
    let refusal = conditions
        .iter()
        .find(|condition| condition.type_ == "PodScheduled" && condition.status == "False")?;
    let reason = refusal
        .message
        .as_deref()
        .or(refusal.reason.as_deref())
        .unwrap_or_default();
    Some(format!("its node does not take the engine's pod: {reason}"))
}

fn address(ip: &str) -> String {
    if ip.contains(':') {
        format!("[{ip}]:{CONTROL_PORT}")
    } else {
        format!("{ip}:{CONTROL_PORT}")
    }
}

/// Whether volumes are placed on a disk. An engine without disks has an internal one for its gateway, which is in no
/// pool.
pub(crate) fn takes_volumes(disk: &control::Disk) -> bool {
    !disk.pool.is_empty()
}

fn age(pod: &Pod) -> Duration {
    let made = pod.metadata.creation_timestamp.as_ref().map(|made| made.0);
    let age = made.map(|made| Timestamp::now().duration_since(made));
    age.map(|age| age.unsigned_abs()).unwrap_or_default()
}

/// Why a container is not running, from its image pull or its last termination.
fn problem(container: &ContainerStatus, pod: &str, age: Duration) -> Option<String> {
    let state = container.state.as_ref()?;
    if let Some(running) = &state.running {
        let waited = running
            .started_at
            .as_ref()
            .map(|at| Timestamp::now().duration_since(at.0));
        let is_stuck: bool =
            container.name == WAIT && waited.is_some_and(|time| time.unsigned_abs() >= CREATION_TIME_MAX);
        return is_stuck.then(|| {
            format!("the engine waits for its certificate: see the operator's log, and `kubectl logs {pod} -c {WAIT}` in its namespace")
        });
    }
    let ended = state
        .terminated
        .as_ref()
        .or_else(|| container.last_state.as_ref()?.terminated.as_ref());
    if let Some(end) = ended {
        let words = end.message.as_deref().unwrap_or_default().trim();
        // The termination message has the end of the log, whose last line says why the engine exited.
        let last = words.lines().last().unwrap_or_default();
        return Some(match last {
            "" => format!("the engine ended with exit code {}; see its log", end.exit_code),
            last if end.exit_code > SIGNAL_BASE => {
                let signal = end.exit_code - SIGNAL_BASE;
                format!("the engine was ended by signal {signal}, or its node was; the last that it said was: {last}")
            }
            last => format!("the engine ended: {last}"),
        });
    }
    let waiting = state.waiting.as_ref()?;
    let reason = waiting.reason.as_deref().unwrap_or_default();
    let message = waiting.message.as_deref().unwrap_or_default();
    match reason {
        "" | "ContainerCreating" | "PodInitializing" if age < CREATION_TIME_MAX => None,
        "" | "ContainerCreating" | "PodInitializing" => Some(format!(
            "its container has not started: the node still pulls the image {}, or waits for a volume. `kubectl describe pod {pod}` in its namespace says more",
            container.image
        )),
        "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull" => Some(format!(
            "its image {} cannot be pulled ({reason}: {message}). Set image.repository and image.tag of the chart, or import the image on the node",
            container.image
        )),
        _ => Some(format!("{reason}: {message}")),
    }
}

/// The engine pods from the cache, sorted by node, with terminating pods last.
pub(crate) fn pods(context: &Context) -> Vec<EnginePod> {
    let cached: Vec<Arc<Pod>> = context.cache.pods();
    sorted(cached.iter().map(Arc::as_ref))
}

/// Pauses after a reconciliation that covers all nodes. In a large cluster some node always changes, and they would run back to back.
pub(crate) async fn paced<T>(context: Arc<Context>, reconciliation: impl Future<Output = T>) -> T {
    let result: T = reconciliation.await;
    let pause: Duration = pods(&context)
        .iter()
        .filter(|pod| pod.running)
        .map(|_| PAUSE_PER_ENGINE)
        .sum();
    tokio::time::sleep(pause).await;
    result
}

/// Like [`pods`], but read from the API server, for decisions that must not rest on a stale watch.
pub(crate) async fn fresh_pods(context: &Context) -> Result<Vec<EnginePod>, kube::Error> {
    let api: Api<Pod> = context.namespaced();
    Ok(sorted(
        api.list(&ListParams::default().labels(ENGINE_LABELS)).await?.iter(),
    ))
}

/// A node's engine pod from the cache, preferring one that is not terminating.
pub(crate) fn pod_of(context: &Context, node: &str) -> Option<EnginePod> {
    let cached: Vec<Arc<Pod>> = context.cache.pods();
    let is_there = |pod: &&Pod| pod.spec.as_ref().and_then(node_of).is_some_and(|own| own == node);
    sorted(cached.iter().map(Arc::as_ref).filter(is_there))
        .into_iter()
        .next()
}

/// Whether the pod is an engine's. Mirror pods are excluded: any kubelet can create one with any labels, and so could
/// block an upgrade.
fn is_engine(pod: &Pod) -> bool {
    let component: Option<&String> = pod.labels().get("app.kubernetes.io/component");
    component.is_some_and(|own| own == "engine") && !pod.annotations().contains_key("kubernetes.io/config.mirror")
}

/// The engines among these pods. Every list passes through here, so the cached and the fresh one agree.
fn sorted<'a>(pods: impl Iterator<Item = &'a Pod>) -> Vec<EnginePod> {
    let mut pods: Vec<EnginePod> = pods.filter(|pod| is_engine(pod)).filter_map(EnginePod::of).collect();
    pods.sort_by(|left, right| (left.leaving, &left.node).cmp(&(right.leaving, &right.node)));
    pods
}

/// An engine's report about itself, with the regions of each disk summed up.
pub(crate) async fn ask(context: &Context, address: &str) -> Result<NodeInfo, Failure> {
    let engines = context.certificates.engines(Vec::new(), QUESTION_TIME_MAX);
    engines
        .ask(address, "the engine does not answer", async |client| {
            client
                .get_node(control::GetNodeRequest {})
                .await
                .map(Response::into_inner)
        })
        .await
        .map(|info| NodeInfo {
            disks: cairn_client::regions::disks(&info.disks),
            ..info
        })
}

pub(crate) async fn devices(context: &Context, address: &str) -> Result<control::ListDevicesReply, Failure> {
    let engines = context.certificates.engines(Vec::new(), QUESTION_TIME_MAX);
    engines
        .ask(address, "the engine cannot list its devices", async |client| {
            client
                .list_devices(control::ListDevicesRequest::default())
                .await
                .map(Response::into_inner)
        })
        .await
}

/// Each engine's report about itself, with its address. Unreachable engines are left out.
pub(crate) async fn ask_all(context: &Context, addresses: &[String]) -> Vec<(String, NodeInfo)> {
    let turns = Semaphore::new(ASKED_MAX.into());
    let questions = addresses.iter().map(|address| async {
        let _turn = turns.acquire().await;
        ask(context, address).await
    });
    let answers = join_all(questions).await;
    addresses
        .iter()
        .zip(answers)
        .filter_map(|(address, answer)| Some((address.clone(), answer.ok()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn engine(container: &serde_json::Value) -> EnginePod {
        let pod = json!({
            "metadata": {"name": "cairn-engine-x", "uid": "u", "annotations": {TEMPLATE_ANNOTATION: "t"}},
            "spec": {"nodeName": "n1.example", "containers": []},
            "status": {"hostIP": "10.0.0.1", "containerStatuses": [container]},
        });
        EnginePod::of(&serde_json::from_value(pod).unwrap()).unwrap()
    }

    fn container(state: &serde_json::Value, last: &serde_json::Value) -> serde_json::Value {
        json!({"name": "engine", "image": "cairn:1", "imageID": "", "ready": false, "restartCount": 0, "state": state, "lastState": last})
    }

    #[test]
    fn a_mirror_pod_is_no_engine() {
        for (annotations, expected) in [(json!({}), true), (json!({"kubernetes.io/config.mirror": "x"}), false)] {
            let pod = json!({
                "metadata": {"labels": {"app.kubernetes.io/component": "engine"}, "annotations": annotations},
                "spec": {"nodeName": "n1", "containers": []},
            });
            let pod: Pod = serde_json::from_value(pod).unwrap();
            assert_eq!(sorted(std::iter::once(&pod)).len(), usize::from(expected));
        }
    }

    #[test]
    fn quantities_are_read_as_kubernetes_writes_them() {
        let read = ["100m", "2", "1.5", "2Gi", "64Ti", "5M"].map(|text| thousandths(text).unwrap());
        let tebibytes = 64_000 * (1 << 40);
        assert_eq!(read, [100, 2000, 1500, 2_147_483_648_000, tebibytes, 5_000_000_000]);
        assert_eq!(thousandths("many"), None);
    }

    #[test]
    fn an_engine_that_its_node_does_not_take_counts_as_one_that_does_not_run() {
        let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
            {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}
        ]}}});
        let refusal = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "Insufficient memory"});
        let pod = json!({
            "metadata": {"name": "cairn-engine-x", "uid": "u"},
            "spec": {"affinity": affinity, "containers": []},
            "status": {"phase": "Pending", "conditions": [refusal]},
        });
        let waiting = EnginePod::of(&serde_json::from_value(pod).unwrap()).unwrap();
        assert_eq!((waiting.node.as_str(), waiting.running), ("n1", false));
        assert!(waiting.problem.unwrap().contains("Insufficient memory"));
    }

    #[test]
    fn an_init_container_that_is_stuck_says_why() {
        let problem = |state: serde_json::Value| {
            let mut waiting: serde_json::Value = container(&state, &json!({}));
            waiting["name"] = json!(WAIT);
            let done: serde_json::Value = container(&json!({"terminated": {"exitCode": 0}}), &json!({}));
            let engine: serde_json::Value = container(&json!({"waiting": {"reason": "PodInitializing"}}), &json!({}));
            let status: serde_json::Value =
                json!({"initContainerStatuses": [done, waiting], "containerStatuses": [engine]});
            let pod: serde_json::Value =
                json!({"metadata": {}, "spec": {"nodeName": "a", "containers": []}, "status": status});
            EnginePod::of(&serde_json::from_value(pod).unwrap()).unwrap().problem
        };
        let words: String = problem(json!({"running": {"startedAt": Timestamp::UNIX_EPOCH}})).unwrap();
        assert!(words.contains("waits for its certificate"), "{words}");
        let words: String = problem(json!({"waiting": {"reason": "ErrImagePull"}})).unwrap();
        assert!(words.contains("cannot be pulled"), "{words}");
        assert_eq!(problem(json!({"terminated": {"exitCode": 0}})), None);
    }

    #[test]
    fn an_engine_that_does_not_run_says_why() {
        let runs = engine(&container(&json!({"running": {}}), &json!({})));
        assert_eq!((runs.running, runs.problem.as_deref()), (true, None));
        assert_eq!(runs.address.as_deref(), Some("10.0.0.1:7400"));

        let waiting = json!({"waiting": {"reason": "ImagePullBackOff", "message": "not found"}});
        let words = engine(&container(&waiting, &json!({}))).problem.unwrap();
        assert!(
            words.contains("cairn:1") && words.contains("image.repository"),
            "{words}"
        );

        let waiting = json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off"}});
        let ended =
            json!({"terminated": {"exitCode": 1, "message": "starting\nerror: io_uring is not permitted here\n"}});
        let words = engine(&container(&waiting, &ended)).problem.unwrap();
        assert_eq!(words, "the engine ended: error: io_uring is not permitted here");

        let creating = json!({"waiting": {"reason": "ContainerCreating"}});
        let there = container(&creating, &json!({}));
        assert_eq!(engine(&there).problem, None);
        let status: ContainerStatus = serde_json::from_value(there).unwrap();
        let words = problem(&status, "cairn-engine-x", CREATION_TIME_MAX).unwrap();
        assert!(
            words.contains("cairn:1") && words.contains("describe pod cairn-engine-x"),
            "{words}"
        );

        let killed = json!({"terminated": {"exitCode": 137, "message": "leader\n"}});
        let words = engine(&container(&killed, &json!({}))).problem.unwrap();
        assert!(words.contains("signal 9") && words.ends_with(": leader"), "{words}");
    }
}

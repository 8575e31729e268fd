//! Decides which nodes run an engine. No single edit, by anybody, may stop all engines.
//!
//! Kubernetes deletes a DaemonSet's pods, all at once, as soon as their nodes stop matching. The operator therefore pins each engine with a
//! Node label, and the DaemonSet matches nodes that *either* have the label *or* are selected by the StorageCluster. A wrong selector
//! leaves running engines alone, and a removed label is restored while the selector still matches. With `spec.tolerations` set, the
//! DaemonSet matches the label only, because only the operator can tell which taints should exclude a node.
//!
//! - Every node that is selected or runs an engine is labelled before the DaemonSet changes, also after a release without the label.
//! - On a node that is no longer selected, the label is set to `false`, which stops the engine. This happens one node at a time, and only
//!   if no volume, pod or replica of the catalogue needs the engine.
//! - The chart's node plugin runs where the label is `true`. A node gets it only once it has a kubelet: a plugin's pod that never starts
//!   would hold up the upgrade of the others.
//! - The DaemonSet tolerates every taint. Taints that `spec.tolerations`, if set, does not cover keep new engines away, and unneeded ones leave.

use std::collections::BTreeMap;

use cairn_api::control::{ClusterStatus, NodeInfo};
use cairn_api::units::counted;
use k8s_openapi::api::core::v1::{Node, Taint, Toleration};
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use super::observed::ObservedCluster;
use super::validate::Settings;
use crate::conditions::Finding;
use crate::context::{Context, Error};
use crate::engines::EnginePod;
use crate::error::ignoring;
use crate::failover;
use crate::pods;

/// The Node label that keeps an engine running, whatever the node selector says.
const LABEL: &str = "cairn.storage/engine";
const STAYS: &str = "true";
/// The value of [`LABEL`] that stops a node's engine.
const GONE: &str = "false";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Place {
    name: String,
    is_selected: bool,
    /// The node's value of [`LABEL`].
    label: Option<String>,
    has_pod: bool,
    /// Whether the node is not ready, and no kubelet has ever started its engine's pod.
    lacks_kubelet: bool,
}

/// The changes of Node labels that bring the running engines in line with the node selector.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Placement {
    /// The nodes to label, so that their engine keeps running.
    keep: Vec<String>,
    /// A node that may lose its engine, unless a pod there uses volumes.
    release: Option<String>,
    /// Nodes that are not selected, each with the reason why its engine stays.
    needed: Vec<String>,
    selected: usize,
}

/// The node affinity of the engines' pods.
pub(super) fn affinity(settings: &Settings) -> Value {
    let is = |key: &str, operator: &str, value: &str| json!({"key": key, "operator": operator, "values": [value]});
    let mut terms = vec![json!({"matchExpressions": [is(LABEL, "In", STAYS)]})];
    // With tolerations, only the operator can tell which taints exclude a node, so new nodes wait for its label.
    if settings.tolerations.is_empty() {
        let mut expressions = vec![is(LABEL, "NotIn", GONE), is("kubernetes.io/os", "NotIn", "windows")];
        expressions.extend(settings.node_selector.iter().map(|(key, value)| is(key, "In", value)));
        terms.push(json!({"matchExpressions": expressions}));
    }
    json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}})
}

pub(super) fn next(settings: &Settings, seen: &ObservedCluster) -> Placement {
    // Without a kubelet, a deleted pod never finishes terminating.
    let is_stuck = |pod: &EnginePod| pod.leaving && seen.why_stranded(pod).is_some();
    let places: Vec<Place> = seen
        .nodes
        .iter()
        .map(|node| Place {
            name: node.name_any(),
            is_selected: is_selected(settings, node),
            label: node.labels().get(LABEL).cloned(),
            has_pod: seen
                .pods
                .iter()
                .any(|pod| pod.node == node.name_any() && !is_stuck(pod)),
            lacks_kubelet: !failover::is_ready(node)
                && !seen
                    .pods
                    .iter()
                    .any(|pod| pod.node == node.name_any() && pod.address.is_some()),
        })
        .collect();
    let is_founded = seen.known_id.is_some() || seen.answers.iter().any(|(_, node)| !node.cluster_id.is_empty());
    // Engines are stopped one at a time, so none is released while another is terminating.
    let is_moving = seen.pods.iter().any(|pod| pod.leaving && !is_stuck(pod));
    decide(&places, is_moving, |node| {
        if is_founded {
            need(node, &seen.answers, seen.cluster.as_ref())
        } else {
            None
        }
    })
}

fn decide(places: &[Place], is_moving: bool, need: impl Fn(&str) -> Option<String>) -> Placement {
    let mut placement = Placement {
        selected: places.iter().filter(|place| place.is_selected).count(),
        ..Placement::default()
    };
    let is_going = |place: &Place| place.label.as_deref() == Some(GONE) && !place.is_selected && place.has_pod;
    let is_moving = is_moving || places.iter().any(is_going);
    for place in places {
        match (place.label.as_deref(), place.is_selected) {
            (Some(STAYS), true) | (Some(GONE), false) => {}
            (Some(STAYS), false) if placement.selected == 0 => {
                placement
                    .needed
                    .push(format!("{} (no other node is selected)", place.name));
            }
            (Some(STAYS), false) => match need(&place.name) {
                Some(why) => placement.needed.push(format!("{} ({why})", place.name)),
                None if placement.release.is_none() && !is_moving => placement.release = Some(place.name.clone()),
                None => {}
            },
            (None, _) if place.lacks_kubelet => {}
            (_, true) => placement.keep.push(place.name.clone()),
            (_, false) if place.has_pod => placement.keep.push(place.name.clone()),
            (_, false) => {}
        }
    }
    placement
}

pub(super) fn selected(settings: &Settings, nodes: &[Node]) -> Vec<Node> {
    nodes
        .iter()
        .filter(|node| is_selected(settings, node))
        .cloned()
        .collect()
}

fn is_selected(settings: &Settings, node: &Node) -> bool {
    let labels: &BTreeMap<String, String> = node.labels();
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    let keeps_away = |taint: &Taint| {
        taint.effect != "PreferNoSchedule"
            && !pods::is_transient(&taint.key)
            && !settings
                .tolerations
                .iter()
                .any(|toleration| tolerates(toleration, taint))
    };
    settings
        .node_selector
        .iter()
        .all(|(key, value)| labels.get(key) == Some(value))
        && labels.get("kubernetes.io/os").is_none_or(|system| system != "windows")
        && (settings.tolerations.is_empty() || !taints.into_iter().flatten().any(keeps_away))
}

/// Whether a toleration matches a taint, by the rules of Kubernetes.
fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let is_given = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let is_any_value = toleration.operator.as_deref() == Some("Exists");
    (!is_given(&toleration.effect) || toleration.effect.as_ref() == Some(&taint.effect))
        && (toleration.key.as_ref() == Some(&taint.key) || (!is_given(&toleration.key) && is_any_value))
        && (is_any_value
            || toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default())
}

/// Why the cluster needs a node's engine, or `None` if it does not. If that cannot be determined, it counts as needed.
fn need(node: &str, answers: &[(String, NodeInfo)], cluster: Option<&ClusterStatus>) -> Option<String> {
    let Some(cluster) = cluster else {
        return Some("the cluster does not answer".to_owned());
    };
    let mut members = cluster.nodes.iter().filter_map(|member| member.spec.as_ref());
    let member = members.find(|spec| spec.name == node)?;
    if member.meta_member {
        return Some("it has a copy of the catalogue".to_owned());
    }
    if let Some(volume) = cluster.volumes.iter().find(|volume| volume.is_attached_to(node)) {
        return Some(format!("it uses volume '{}'", volume.name));
    }
    let Some((_, engine)) = answers.iter().find(|(_, engine)| engine.name == node) else {
        return Some("its engine does not answer".to_owned());
    };
    let replicas: u32 = engine.disks.iter().map(|disk| disk.replicas).sum();
    let placed = cluster
        .volumes
        .iter()
        .flat_map(|volume| volume.replicas.iter().chain(&volume.joining));
    let placed = placed.filter(|replica| replica.node_id == member.node_id).count();
    match placed.max(usize::try_from(replicas).unwrap_or(usize::MAX)) {
        0 => None,
        1 => Some("it has a replica".to_owned()),
        many => Some(format!("it has {many} replicas")),
    }
}

impl Placement {
    /// Labels the nodes whose engine has to stay. This must happen before the DaemonSet changes.
    pub(super) async fn keep(&self, context: &Context) -> Result<(), Error> {
        for node in &self.keep {
            label(context, node, STAYS).await?;
        }
        Ok(())
    }

    /// Stops the engine of the unneeded node, unless a pod there uses volumes.
    pub(super) async fn release(&self, context: &Context) -> Result<(), Error> {
        let Some(node) = &self.release else { return Ok(()) };
        let users = failover::users(&context.client, node).await?;
        if let Some(user) = users.first() {
            tracing::info!(
                node,
                pod = user.pod.name_any(),
                "the engine stays for a pod, though its node is not selected"
            );
            return Ok(());
        }
        label(context, node, GONE).await?;
        tracing::info!(
            node,
            "the node is not selected, and no volume needs it: its engine ends"
        );
        Ok(())
    }

    /// The condition `Placed`, which reports where engines differ from the node selector.
    pub(super) fn finding(&self, settings: &Settings) -> Finding {
        let about = "Placed";
        if self.selected == 0 {
            let desired: Vec<String> = settings
                .node_selector
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            let message = format!(
                "no node has the labels {} of spec.nodeSelector, or all that have them have a taint that spec.tolerations does not name. Engines that run stay: correct the spec, or label nodes",
                desired.join(",")
            );
            return Finding::bad(about, "NoNodeSelected", message);
        }
        if !self.needed.is_empty() {
            let message = format!(
                "engines stay on nodes that are not selected, since they are needed: {}",
                self.needed.join("; ")
            );
            return Finding::underway(about, "NodesNeeded", message);
        }
        Finding::good(
            about,
            "AsSelected",
            format!("{} selected", counted(self.selected, "node")),
        )
    }
}

async fn label(context: &Context, node: &str, value: &str) -> Result<(), Error> {
    let nodes: Api<Node> = Api::all(context.client.clone());
    let patch = json!({"metadata": {"labels": {LABEL: value}}});
    let patched = nodes
        .patch_metadata(node, &PatchParams::default(), &Patch::Merge(&patch))
        .await;
    ignoring(&[404], patched)
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{Disk, NodeSpec, NodeStatus, Volume};

    use super::*;
    use crate::conditions::State;

    fn place(name: &str, is_selected: bool, label: &str, has_pod: bool) -> Place {
        Place {
            name: name.to_owned(),
            is_selected,
            label: Some(label.to_owned()).filter(|label| !label.is_empty()),
            has_pod,
            lacks_kubelet: false,
        }
    }

    fn nothing(_: &str) -> Option<String> {
        None
    }

    #[test]
    fn a_node_is_labelled_only_once_it_has_a_kubelet() {
        let absent = Place {
            lacks_kubelet: true,
            ..place("a", true, "", true)
        };
        assert_eq!(
            decide(&[absent, place("b", true, "", true)], false, nothing).keep,
            ["b"]
        );
    }

    #[test]
    fn before_the_daemonset_changes_every_engine_that_runs_is_held() {
        // As after an upgrade, while somebody has changed the selector.
        let places = [
            place("a", false, "", true),
            place("b", true, "", true),
            place("c", true, "", false),
            place("d", false, "", false),
        ];
        let placement = decide(&places, false, nothing);
        assert_eq!(
            (placement.keep, placement.release),
            (vec!["a".into(), "b".into(), "c".into()], None)
        );
    }

    #[test]
    fn a_selector_that_matches_nothing_ends_no_engine() {
        let places = ["a", "b", "c"].map(|name| place(name, false, STAYS, true));
        let placement = decide(&places, false, nothing);
        assert_eq!((placement.release.as_ref(), placement.needed.len()), (None, 3));
        let desired = Settings {
            node_selector: BTreeMap::from([("a".to_owned(), "b".to_owned())]),
            ..Settings::default()
        };
        let finding = placement.finding(&desired);
        assert!(
            finding.state == State::Bad && finding.message.contains("a=b"),
            "{finding:?}"
        );
    }

    #[test]
    fn engines_leave_one_at_a_time_and_only_if_nothing_needs_them() {
        let places = [
            place("a", true, STAYS, true),
            place("b", false, STAYS, true),
            place("c", false, STAYS, true),
            place("d", false, STAYS, true),
            place("e", false, GONE, false),
        ];
        let need = |node: &str| (node == "b").then(|| "it has a replica".to_owned());
        let placement = decide(&places, false, need);
        assert_eq!((placement.keep.len(), placement.release.as_deref()), (0, Some("c")));
        assert_eq!(placement.needed, ["b (it has a replica)"]);
        assert_eq!(decide(&places, true, need).release, None, "another one is on its way");
        let going = [
            place("c", false, STAYS, true),
            place("d", true, STAYS, true),
            place("e", false, GONE, true),
        ];
        assert_eq!(decide(&going, false, need).release, None, "e has not gone yet");
        let back = [place("e", true, GONE, false)];
        assert_eq!(decide(&back, false, need).keep, ["e"]);
    }

    #[test]
    fn a_node_is_needed_for_its_replicas_the_catalogue_or_a_volume_in_use() {
        let spec = |name: &str, meta_member| NodeStatus {
            spec: Some(NodeSpec {
                node_id: format!("id-{name}"),
                name: name.to_owned(),
                meta_member,
                ..NodeSpec::default()
            }),
            ..NodeStatus::default()
        };
        let cluster = ClusterStatus {
            nodes: ["a", "b", "c", "d", "e"].map(|name| spec(name, name == "a")).into(),
            volumes: vec![Volume {
                attached_to: "b".to_owned(),
                ..Volume::default()
            }],
            ..ClusterStatus::default()
        };
        let answer = |name: &str, replicas| {
            let disks = vec![Disk {
                replicas,
                ..Disk::default()
            }];
            let node = NodeInfo {
                name: name.to_owned(),
                disks,
                ..NodeInfo::default()
            };
            (String::new(), node)
        };
        let answers = [answer("a", 0), answer("b", 0), answer("c", 2), answer("d", 0)];
        let need_of = |node: &str| need(node, &answers, Some(&cluster)).unwrap_or_default();
        let needs = ["a", "b", "c", "d", "e", "stranger"].map(need_of);
        let parts = ["catalogue", "uses volume", "2 replicas", "", "does not answer", ""];
        for (words, part) in needs.iter().zip(parts) {
            assert!(
                words.contains(part) && words.is_empty() == part.is_empty(),
                "'{words}', not '{part}'"
            );
        }
        assert!(need("d", &answers, None).is_some());
    }

    #[test]
    fn own_tolerations_decide_where_engines_begin_and_a_fenced_node_is_not_kept_from_its_engine() {
        let node = |taints: Value| {
            let node =
                json!({"metadata": {"name": "a", "labels": {"kubernetes.io/os": "linux"}}, "spec": {"taints": taints}});
            serde_json::from_value::<Node>(node).unwrap()
        };
        let taint = |key: &str| json!([{"key": key, "value": "x", "effect": "NoExecute"}]);
        let settings = |tolerations: Value| Settings {
            tolerations: serde_json::from_value(tolerations).unwrap(),
            ..Settings::default()
        };
        let own = settings(json!([{"key": "storage", "value": "x"}]));
        assert!(is_selected(&own, &node(taint("storage"))));
        assert!(!is_selected(&own, &node(taint("gpu"))));
        assert!(is_selected(&own, &node(taint("cairn.storage/fenced"))));
        assert!(is_selected(&own, &node(taint("node.kubernetes.io/unreachable"))));
        assert!(is_selected(&settings(json!([])), &node(taint("gpu"))));
        let terms = |settings: &Settings| {
            let affinity = affinity(settings);
            let path = "/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
            affinity.pointer(path).and_then(Value::as_array).map(Vec::len)
        };
        assert_eq!((terms(&own), terms(&settings(json!([])))), (Some(1), Some(2)));
    }

    #[test]
    fn nodes_that_get_no_engine_are_left_out() {
        let nodes: [Node; 2] = ["linux", "windows"].map(|system| {
            serde_json::from_value(json!({"metadata": {"labels": {"kubernetes.io/os": system}}})).unwrap()
        });
        assert_eq!(selected(&Settings::default(), &nodes), nodes[..1]);
    }
}

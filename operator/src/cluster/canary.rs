//! A canary pod that checks, before an upgrade stops an engine, whether its node can run the new one. The code calls it a trial.
//!
//! A wrong image or an excessive memory request would otherwise show only after the old engine has stopped, and the node's pods would hang
//! on their volumes until somebody notices. The canary runs `cairn-engine --version` from the new image, and requests the resources that
//! the new engine needs beyond the old one's. It also pulls the image, which shortens the engine's downtime.
//!
//! A LimitRange judges that difference and the engine's real resources differently. So the engine's pod is first submitted as a dry run,
//! and a canary whose own requests are refused is submitted with others.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::units::MILLI;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use serde_json::{Value, json};

use crate::context::{Context, Error};
use crate::directories;
use crate::engines::{CONFIG_ANNOTATION, EnginePod, TEMPLATE_ANNOTATION, data_setting, network_in};
use crate::error::ignoring;
use crate::hash::hash;
use crate::pods;

/// The age at which a failed canary pod is recreated, since the cause, such as a missing image, may have been fixed.
const AGAIN_AFTER: Duration = Duration::from_secs(30);
/// The annotation of a canary pod with the uid of the engine pod that it was created for.
const FOR: &str = "cairn.storage/engine-pod";
const TRIALS: &str = "app.kubernetes.io/name=cairn,app.kubernetes.io/component=trial";
const AT_ONCE_MAX: usize = 20;

/// Runs the canary for `pod`, and returns why that engine cannot be replaced yet. `engines` is the new DaemonSet.
///
/// A new replication network is also tested on the nodes of `others`, because a node without it could not reach the
/// engines that have moved there.
pub(super) async fn obstacle(
    context: &Context,
    engines: &Value,
    pod: &EnginePod,
    mut others: Vec<&EnginePod>,
) -> Result<Option<String>, Error> {
    let pods: Api<Pod> = context.namespaced();
    let network: Option<Vec<String>> = engines["spec"]["template"]["metadata"]["annotations"][CONFIG_ANNOTATION]
        .as_str()
        .and_then(network_in);
    others.retain(|other| network.is_some() && other.network != network);
    if !others.is_empty() {
        for there in pods.list(&ListParams::default().labels(TRIALS)).await? {
            others.retain(|other| !is_for(&there, engines, other) || verdict(&there, &other.node) != Verdict::Passed);
        }
    }
    let mut waits: Option<String> = others.get(AT_ONCE_MAX - 1).map(|later| underway(&later.node));
    for own in [pod].into_iter().chain(others).take(AT_ONCE_MAX) {
        match try_on(&pods, engines, own).await? {
            Some(why) if why != underway(&own.node) => return Ok(Some(why)),
            why => waits = waits.or(why),
        }
    }
    Ok(waits)
}

fn is_for(trial: &Pod, engines: &Value, pod: &EnginePod) -> bool {
    let noted = |key: &str| trial.annotations().get(key).map(String::as_str);
    noted(FOR) == Some(&pod.uid)
        && noted(TEMPLATE_ANNOTATION)
            == engines["spec"]["template"]["metadata"]["annotations"][TEMPLATE_ANNOTATION].as_str()
}

async fn try_on(pods: &Api<Pod>, engines: &Value, pod: &EnginePod) -> Result<Option<String>, Error> {
    let dry_run = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    match pods
        .create(&dry_run, &serde_json::from_value(successor(engines, &pod.node))?)
        .await
    {
        Ok(_) => {}
        Err(kube::Error::Api(status)) if refuses_spec(&status.message) => {
            return Ok(Some(refused(&pod.node, &status.message)));
        }
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => {
            tracing::debug!(
                reason = status.message,
                "the dry run of an engine's pod is inconclusive"
            );
        }
        Err(error) => return Err(error.into()),
    }
    let wanted = trial(engines, pod);
    let name = wanted["metadata"]["name"].as_str().unwrap_or_default();
    let Some(there) = pods.get_opt(name).await? else {
        return start(pods, variants(&wanted, engines), &pod.node).await.map(Some);
    };
    let verdict = if is_for(&there, engines, pod) {
        verdict(&there, &pod.node)
    } else {
        Verdict::Obsolete
    };
    match verdict {
        Verdict::Waits(why) => Ok(Some(why)),
        Verdict::Obsolete => {
            remove(pods, name).await?;
            Ok(Some(underway(&pod.node)))
        }
        // The finished canary pod is kept as the record of its success while the drain approval is pending.
        Verdict::Passed => Ok(None),
    }
}

/// The pod that the DaemonSet would create on a node.
fn successor(engines: &Value, node: &str) -> Value {
    let mut pod: Value = engines["spec"]["template"].clone();
    pod["metadata"]["generateName"] = json!("cairn-engine-");
    pod["spec"]["nodeName"] = json!(node);
    pod
}

/// Whether the message is a permanent refusal by validation, a LimitRange or a quota, which the DaemonSet would get
/// too. An exceeded quota is none, because it still counts the old engine. Nor is a policy, which may allow the
/// DaemonSet what it denies the operator. Status codes do not tell these apart.
fn refuses_spec(message: &str) -> bool {
    [
        "\" is invalid: ",
        " usage per ",
        " limit to request ratio per ",
        "failed quota: ",
    ]
    .iter()
    .any(|words| message.contains(words))
}

/// Creates the first variant of the canary pod that is admitted, and returns what the upgrade waits for.
async fn start(pods: &Api<Pod>, variants: [Value; 3], node: &str) -> Result<String, Error> {
    let mut why = String::new();
    for variant in variants {
        match pods
            .create(&PostParams::default(), &serde_json::from_value(variant)?)
            .await
        {
            Ok(_) => return Ok(underway(node)),
            Err(kube::Error::Api(status)) if refuses_spec(&status.message) => why.clone_from(&status.message),
            // An admission policy or an exhausted quota has refused the pod, which the status has to report.
            Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => {
                return Ok(refused(node, &status.message));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(refused(node, &why))
}

/// The canary pods to try in order: as given; without zero requests, for which a LimitRange then sets defaults; and
/// with all of the engine's resources. None requests less than the new engine needs beyond the old one.
fn variants(trial: &Value, engines: &Value) -> [Value; 3] {
    let mut nonzero: Value = trial["spec"]["containers"][0]["resources"].clone();
    if let Some(requests) = nonzero["requests"].as_object_mut() {
        requests.retain(|_, quantity| *quantity != "0m");
    }
    let with = |resources: &Value| -> Value {
        let mut variant: Value = trial.clone();
        for kind in ["containers", "initContainers"] {
            if let Some(containers) = variant["spec"].get_mut(kind) {
                containers[0]["resources"] = resources.clone();
            }
        }
        variant
    };
    [
        trial.clone(),
        with(&nonzero),
        with(&engines["spec"]["template"]["spec"]["containers"][0]["resources"]),
    ]
}

fn refused(node: &str, why: &str) -> String {
    format!("{node} cannot run the new one, and keeps the old one: {why}")
}

/// Deletes all remaining canary pods, since the change that they were testing may have been reverted.
pub(super) async fn end_all(context: &Context) -> Result<(), Error> {
    let pods: Api<Pod> = context.namespaced();
    let trials = ListParams::default().labels(TRIALS);
    for trial in pods.list(&trials).await? {
        remove(&pods, &trial.name_any()).await?;
    }
    Ok(())
}

/// Deletes the canary pod of a node whose engine has been replaced.
pub(super) async fn end(context: &Context, node: &str) -> Result<(), Error> {
    remove(&context.namespaced(), &name_on(node)).await
}

fn name_on(node: &str) -> String {
    format!("cairn-trial-{}", hash(node))
}

async fn remove(pods: &Api<Pod>, name: &str) -> Result<(), Error> {
    let deleted = pods.delete(name, &DeleteParams::default().grace_period(0)).await;
    ignoring(&[404], deleted)
}

fn underway(node: &str) -> String {
    format!("{node} is testing whether it can run the new one")
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Passed,
    /// The canary has not passed yet, for this reason.
    Waits(String),
    /// The canary pod has to be recreated.
    Obsolete,
}

fn verdict(trial: &Pod, node: &str) -> Verdict {
    let status = trial.status.clone().unwrap_or_default();
    let made = trial.metadata.creation_timestamp.as_ref().map(|made| made.0);
    let age = made.map(|made| Timestamp::now().duration_since(made).unsigned_abs());
    let is_old = age.is_some_and(|age| age >= AGAIN_AFTER);
    match status.phase.as_deref() {
        Some("Succeeded") => Verdict::Passed,
        Some("Failed") if is_old => Verdict::Obsolete,
        phase => {
            let problem = EnginePod::of(trial).and_then(|seen| seen.problem);
            let refusal = status.message.filter(|_| phase == Some("Failed"));
            Verdict::Waits(match refusal.or(problem) {
                Some(why) => refused(node, &why),
                None => underway(node),
            })
        }
    }
}

fn trial(engines: &Value, pod: &EnginePod) -> Value {
    let template = &engines["spec"]["template"];
    let (spec, container) = (&template["spec"], &template["spec"]["containers"][0]);
    let mut metadata = json!({
        "name": name_on(&pod.node),
        "labels": pods::labels_like(template, "trial"),
        "annotations": {FOR: pod.uid, TEMPLATE_ANNOTATION: template["metadata"]["annotations"][TEMPLATE_ANNOTATION]},
    });
    for key in ["namespace", "ownerReferences"] {
        metadata[key] = engines["metadata"][key].clone();
    }
    // As in Kubernetes, a resource's limit counts as its request unless a request is set.
    let requests: BTreeMap<&str, String> = ["limits", "requests"]
        .into_iter()
        .filter_map(|kind| container["resources"][kind].as_object())
        .flatten()
        .filter_map(|(resource, quantity)| Some((resource.as_str(), beyond(resource, quantity.as_str()?, pod)?)))
        .collect();
    let mut trial = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {
        "nodeName": pod.node,
        "restartPolicy": "Never",
        "tolerations": spec["tolerations"],
        "priorityClassName": spec["priorityClassName"],
        "imagePullSecrets": spec["imagePullSecrets"],
        // OpenShift allows host paths and host networking by service account.
        "serviceAccountName": spec["serviceAccountName"],
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "containers": [{
            "name": "trial",
            "image": container["image"],
            "command": ["/usr/local/bin/cairn-engine", "--version"],
            "resources": {"requests": requests},
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "securityContext": pods::restricted(),
        }],
    }});
    add_dependencies(&mut trial, spec);
    // The pod of an engine with a pinned image also needs the operator's image, so the canary pulls that too.
    let helper: &Value = &spec["initContainers"][0]["image"];
    if *helper != container["image"] {
        let mut second: Value = trial["spec"]["containers"][0].clone();
        second["name"] = json!("operator-image");
        second["image"] = helper.clone();
        trial["spec"]["initContainers"] = json!([second]);
    }
    if let Some(command) = template["metadata"]["annotations"][CONFIG_ANNOTATION]
        .as_str()
        .and_then(network_check)
    {
        trial["spec"]["containers"][0]["command"] = json!(command);
        trial["spec"]["hostNetwork"] = json!(true);
    }
    trial
}

/// Adds the Secrets, ConfigMaps and directories to the canary that the engine's pod `spec` needs in order to start.
fn add_dependencies(trial: &mut Value, spec: &Value) {
    let container: &Value = &spec["containers"][0];
    // A container does not start without the Secrets and ConfigMaps that its environment names.
    let is_reference = |variable: &&Value| {
        ["secretKeyRef", "configMapKeyRef"]
            .iter()
            .any(|kind| variable["valueFrom"].get(kind).is_some())
    };
    let references: Vec<&Value> = container["env"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(is_reference)
        .collect();
    if !references.is_empty() {
        trial["spec"]["containers"][0]["env"] = json!(references);
    }
    // A node may be unable to create or mount a pool's directory.
    let volumes: Vec<Value> = directories::among(&spec["volumes"]);
    if !volumes.is_empty() {
        trial["spec"]["volumes"] = json!(volumes);
        trial["spec"]["containers"][0]["volumeMounts"] = json!(directories::among(&container["volumeMounts"]));
    }
}

/// The canary's command if a replication network is configured: it checks that the node has an address in it.
fn network_check(configuration: &str) -> Option<Vec<String>> {
    let prefixes: Vec<String> = network_in(configuration)?;
    let mut command: Vec<String> = vec![
        "/usr/local/bin/cairn-engine".to_owned(),
        format!(
            "--data-listen={}",
            data_setting(configuration, "listen")?.trim_matches('"')
        ),
    ];
    command.extend(prefixes.iter().map(|prefix| format!("--check-network={prefix}")));
    Some(command)
}

/// How much more of a resource the new engine requests than the old one frees, as a Kubernetes quantity.
fn beyond(resource: &str, quantity: &str, old: &EnginePod) -> Option<String> {
    let wanted = crate::engines::thousandths(quantity)?;
    let freed = old.requests.get(resource).copied().unwrap_or_default();
    Some(format!("{}{MILLI}", wanted.saturating_sub(freed)))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::jiff::SignedDuration;

    use super::*;

    fn pod(status: &Value, age_s: i64) -> Pod {
        let made = Timestamp::now() - SignedDuration::from_secs(age_s);
        let pod = json!({
            "metadata": {"name": "t", "creationTimestamp": made.to_string()},
            "spec": {"nodeName": "a", "containers": []},
            "status": status,
        });
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn an_engine_stays_until_its_node_has_run_the_next_one() {
        assert_eq!(verdict(&pod(&json!({"phase": "Succeeded"}), 1), "a"), Verdict::Passed);
        let refused =
            json!({"phase": "Failed", "reason": "OutOfmemory", "message": "Node didn't have enough resource: memory"});
        let Verdict::Waits(why) = verdict(&pod(&refused, 1), "a") else {
            panic!("it counts as passed");
        };
        assert!(why.contains("keeps the old one") && why.contains("memory"), "{why}");
        assert_eq!(verdict(&pod(&refused, 31), "a"), Verdict::Obsolete);
        let waiting = json!({"waiting": {"reason": "ErrImagePull", "message": "not found"}});
        let container = json!({"name": "trial", "image": "cairn:latets", "imageID": "", "ready": false, "restartCount": 0, "state": waiting});
        let Verdict::Waits(why) = verdict(
            &pod(&json!({"phase": "Pending", "containerStatuses": [container]}), 90),
            "a",
        ) else {
            panic!("it counts as passed");
        };
        assert!(why.contains("cairn:latets"), "{why}");
    }

    #[test]
    fn only_a_refusal_that_the_daemon_set_would_get_stops_an_upgrade() {
        for (message, stops) in [
            ("Pod \"e\" is invalid: must be less than or equal to memory limit", true),
            ("minimum memory usage per Container is 64Mi, but request is 48Mi", true),
            ("memory max limit to request ratio per Pod is 2", true),
            ("failed quota: q: must specify limits.memory", true),
            ("exceeded quota: q, requested: requests.memory=2Gi", false),
            ("admission webhook \"w\" denied the request", false),
        ] {
            assert_eq!(refuses_spec(message), stops, "{message}");
        }
    }

    #[test]
    fn the_dry_run_has_all_resources_and_no_trial_has_less_than_the_difference() {
        let resources = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2", "memory": "1k"}});
        let spec = json!({"containers": [{"name": "engine", "image": "pinned", "resources": resources}]});
        let engines = json!({"spec": {"template": {"spec": spec}}});
        let real: Pod = serde_json::from_value(successor(&engines, "a")).unwrap();
        assert_eq!(json!(real)["spec"]["containers"], spec["containers"]);
        let old = EnginePod {
            requests: BTreeMap::from([("cpu".to_owned(), 1000)]),
            ..EnginePod::default()
        };
        let expected: [Value; 3] = [
            json!({"requests": {"cpu": "0m", "memory": "1000000m"}}),
            json!({"requests": {"memory": "1000000m"}}),
            resources,
        ];
        for (variant, expected) in variants(&trial(&engines, &old), &engines).iter().zip(expected) {
            assert_eq!(variant["spec"]["containers"][0]["resources"], expected);
            assert_eq!(variant["spec"]["initContainers"][0]["resources"], expected);
        }
    }

    #[test]
    fn a_trial_has_the_account_and_the_labels_by_which_its_engine_is_admitted() {
        let labels = json!({"team": "storage", "app.kubernetes.io/component": "engine"});
        let template = json!({"metadata": {"labels": labels}, "spec": {"serviceAccountName": "cairn-engine"}});
        let pod: Value = trial(&json!({"spec": {"template": template}}), &EnginePod::default());
        assert_eq!(pod["spec"]["serviceAccountName"], "cairn-engine");
        assert_eq!(
            pod["metadata"]["labels"],
            json!({"team": "storage", "app.kubernetes.io/component": "trial"})
        );
    }

    #[test]
    fn a_trial_asks_for_what_the_old_engine_does_not_give_back() {
        let old = EnginePod {
            requests: BTreeMap::from([("memory".to_owned(), 1_073_741_824_000)]),
            ..EnginePod::default()
        };
        assert_eq!(beyond("memory", "3Gi", &old).unwrap(), "2147483648000m");
        assert_eq!(beyond("memory", "1Gi", &old).unwrap(), "0m");
        assert_eq!(beyond("cpu", "1500m", &old).unwrap(), "1500m");
    }
}

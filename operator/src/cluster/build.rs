//! Builds the Kubernetes objects that engines need, and decides the next step.

use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

use super::encryption;
use super::formation::{self, Formation};
use super::identity;
use super::observed::{ENGINE, ObservedCluster};
use super::placement::{self, Placement};
use super::replacement::{self, Replacement};
use super::validate::Settings;
use super::{requests, tuning};
use crate::conditions::Finding;
use crate::context::Error;
use crate::directories;
use crate::engines::{CONFIG_ANNOTATION, CONTROL_PORT, TEMPLATE_ANNOTATION};
use crate::hash::hash;
use crate::metrics::METRICS_PORT;
use crate::pki::host::INSTALLED_DIR;
use crate::pki::pods::{ACCOUNT, annotation};
use crate::pki::scrape_token::DIGEST_FILE;

/// The headless Service by whose name engines find each other.
const SERVICE: &str = "cairn-engines";
/// The port of the engines' replication links.
const DATA_PORT: u16 = 7401;

pub(super) struct Built {
    pub(super) service: Value,
    pub(super) engines: Value,
    pub(super) placement: Placement,
    pub(super) placed: Finding,
    pub(super) formation: Formation,
    pub(super) replacement: Replacement,
}

pub(super) fn build(settings: &Settings, seen: &ObservedCluster) -> Result<Built, Error> {
    let owners = serde_json::to_value(&seen.owners)?;
    let meta = |name: &str| {
        json!({
            "name": name,
            "namespace": settings.namespace,
            "labels": labels(),
            "ownerReferences": owners,
        })
    };
    let surroundings = Surroundings {
        directories: &seen.directories,
        // The IPv6 wildcard is used if a node's first address is IPv6. It accepts IPv4 connections, too.
        any_address: if seen.nodes.iter().any(prefers_ipv6) {
            "[::]"
        } else {
            "0.0.0.0"
        },
    };
    let mut template = template(settings, surroundings)?;
    let hash: String = template_hash(settings, surroundings)?;
    template["metadata"]["annotations"][TEMPLATE_ANNOTATION] = json!(hash);
    // The affinity is added after hashing, because a change of the node selection must not replace engines.
    template["spec"]["affinity"] = placement::affinity(settings);
    // The memory budget variable is not hashed either: it only repeats the memory request, which is.
    requests::pass_request(&mut template);
    let mut engines_meta: Value = meta(ENGINE);
    for (resource, default) in &seen.default_requests {
        engines_meta["annotations"][requests::annotation(resource)] = json!(default);
    }
    let placement = placement::next(settings, seen);
    Ok(Built {
        placed: placement.finding(settings),
        placement,
        service: json!({"apiVersion": "v1", "kind": "Service", "metadata": meta(SERVICE), "spec": {
            "clusterIP": "None",
            // Engines look for each other before they are ready.
            "publishNotReadyAddresses": true,
            "selector": labels(),
            "ports": [{"name": "control", "port": CONTROL_PORT}, {"name": "metrics", "port": METRICS_PORT}],
        }}),
        engines: json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": engines_meta, "spec": {
            "selector": {"matchLabels": labels()},
            // Only the operator knows when an engine may stop without a volume losing its quorum.
            "updateStrategy": {"type": "OnDelete"},
            "template": template,
        }}),
        formation: formation::next(
            settings.members,
            seen.known_id.as_deref(),
            &seen.answers,
            seen.cluster.as_ref(),
        ),
        replacement: replacement::of(&hash, seen, settings.pause_after),
    })
}

/// The hash that decides whether an engine is outdated. It omits the operator's image, so that upgrading the operator
/// replaces no engine whose image is pinned.
fn template_hash(settings: &Settings, surroundings: Surroundings<'_>) -> Result<String, Error> {
    let settings = Settings {
        operator_image: String::new(),
        ..settings.clone()
    };
    Ok(hash(&template(&settings, surroundings)?.to_string()))
}

fn labels() -> Value {
    json!({"app.kubernetes.io/name": "cairn", "app.kubernetes.io/component": "engine"})
}

/// The facts about the nodes that the engines' pod template depends on.
#[derive(Clone, Copy)]
struct Surroundings<'a> {
    /// The wildcard address on which engines listen.
    any_address: &'static str,
    /// The host directories that contain pools' disk files.
    directories: &'a [String],
}

fn prefers_ipv6(node: &Node) -> bool {
    let addresses = node.status.as_ref().and_then(|status| status.addresses.as_ref());
    let mut internal = addresses
        .into_iter()
        .flatten()
        .filter(|address| address.type_ == "InternalIP");
    internal.next().is_some_and(|first| first.address.contains(':'))
}

/// One configuration for all engines; a node's name and address come from its pod's environment.
fn configuration(settings: &Settings, surroundings: Surroundings<'_>) -> String {
    let any_address: &str = surroundings.any_address;
    let seeds = format!("{SERVICE}.{}.svc:{CONTROL_PORT}", settings.namespace);
    let usage: String = settings
        .usage_interval_s
        .iter()
        .map(|seconds| format!("usage_interval_s = {seconds}\n"))
        .collect();
    let tuned: String = tuning::top_level(&settings.engine);
    let [network, portals]: [String; 2] =
        [&settings.replication_network, &settings.iscsi_network].map(|prefixes| match &prefixes[..] {
            [] => String::new(),
            all => format!("network = {}\n", json!(all)),
        });
    let iscsi: String = settings
        .iscsi_port
        .map(|port| format!("\n[iscsi]\nlisten = \"{any_address}:{port}\"\n{portals}"))
        .unwrap_or_default();
    format!(
        r#"# Written by cairn-operator. CAIRN_NODE_NAME and CAIRN_HOST complete it.
name = "node"
data_dir = "/var/lib/cairn"
allow_insecure_network = ["metrics"]
# Linux gives a filesystem up that is refused a write.
{tuned}{usage}
[tls]
certificate = "{INSTALLED_DIR}/{{name}}.certificate.pem"
key = "{INSTALLED_DIR}/{{name}}.key.pem"
authority = "{INSTALLED_DIR}/authority.pem"
required = true

[control]
listen = "{any_address}:{CONTROL_PORT}"
socket = "/run/cairn/control.sock"
seeds = ["{seeds}"]

[data]
listen = "{any_address}:{DATA_PORT}"
{network}
[nbd]
socket = "/run/cairn/nbd.sock"
{iscsi}
[metrics]
listen = "{any_address}:{METRICS_PORT}"

[log]
level = "{}"
{}{}"#,
        settings.log_level,
        tuning::after_log(&settings.engine),
        encryption::configuration(settings.encryption.as_ref()),
    )
}

fn template(settings: &Settings, surroundings: Surroundings<'_>) -> Result<Value, Error> {
    let secrets: Vec<Value> = settings
        .image_pull_secrets
        .iter()
        .map(|name| json!({"name": name}))
        .collect();
    let host_path =
        |name: &str, path: &str, kind: &str| json!({"name": name, "hostPath": {"path": path, "type": kind}});
    let (secrets_shown, _) = encryption::volumes(settings.encryption.as_ref());
    let volumes = vec![
        json!({"name": "config", "downwardAPI": {"items": [{
            "path": "engine.toml",
            "fieldRef": {"fieldPath": format!("metadata.annotations['{CONFIG_ANNOTATION}']")},
        }, {
            "path": DIGEST_FILE,
            "fieldRef": {"fieldPath": format!("metadata.annotations['{}']", annotation(DIGEST_FILE))},
        }]}}),
        host_path("data", "/var/lib/cairn", "DirectoryOrCreate"),
        host_path("sockets", "/run/cairn", "DirectoryOrCreate"),
        host_path("dev", "/dev", "Directory"),
        host_path("sys", "/sys", "Directory"),
    ];
    let (pool_volumes, pool_mounts): (Vec<Value>, Vec<Value>) = directories::volumes(surroundings.directories);
    let volumes = [volumes, identity::volumes(), secrets_shown, pool_volumes].concat();
    let mut template = json!({
        "metadata": {"labels": labels(), "annotations": {
            CONFIG_ANNOTATION: configuration(settings, surroundings),
            "kubectl.kubernetes.io/default-container": "engine",
        }},
        "spec": {
            // An engine's address must outlive its pod, and its links should pass no address translation.
            "hostNetwork": true,
            "dnsPolicy": "ClusterFirstWithHostNet",
            // A node that is being drained, or was unreachable for a while, still has replicas and mounts.
            "tolerations": [{"operator": "Exists"}],
            "priorityClassName": "system-node-critical",
            "imagePullSecrets": secrets,
            // Engines never ask the Kubernetes API. Some clusters allow privileged pods to certain accounts only.
            "serviceAccountName": ACCOUNT,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": 30,
            "initContainers": identity::init_containers(&settings.operator_image, &settings.resources),
            "containers": [container(settings, pool_mounts)?, identity::sidecar(&settings.operator_image, &settings.resources)],
            "volumes": volumes,
        },
    });
    tuning::apply_to_pod(&settings.engine, &mut template);
    Ok(template)
}

fn container(settings: &Settings, pool_mounts: Vec<Value>) -> Result<Value, Error> {
    let mounts = vec![
        json!({"name": "config", "mountPath": "/etc/cairn", "readOnly": true}),
        json!({"name": identity::VOLUME, "mountPath": INSTALLED_DIR, "readOnly": true}),
        json!({"name": "data", "mountPath": "/var/lib/cairn"}),
        json!({"name": "sockets", "mountPath": "/run/cairn"}),
        json!({"name": "dev", "mountPath": "/dev"}),
        json!({"name": "sys", "mountPath": "/sys", "readOnly": true}),
    ];
    let mut environment = vec![
        json!({"name": "CAIRN_NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}),
        json!({"name": "CAIRN_HOST", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}}),
        // For `kubectl exec ds/cairn-engine -- cairn volume list`.
        json!({"name": "CAIRN_ENGINE", "value": "unix:/run/cairn/control.sock"}),
        // This is a variable and no configuration key, because engines of 0.1.0 must accept the same configuration.
        json!({"name": "CAIRN_METRICS_TOKEN_FILE", "value": format!("/etc/cairn/{DIGEST_FILE}")}),
        json!({"name": "CAIRN_HAS_OPERATOR", "value": "true"}),
    ];
    if let Some(endpoint) = &settings.tracing_endpoint {
        environment.push(json!({"name": "OTEL_EXPORTER_OTLP_ENDPOINT", "value": endpoint}));
    }
    let (_, secrets) = encryption::volumes(settings.encryption.as_ref());
    let mounts = [mounts, secrets, pool_mounts].concat();
    Ok(json!({
        "name": "engine",
        "image": settings.image,
        "command": ["/usr/local/bin/cairn-engine", "--config", "/etc/cairn/engine.toml"],
        "env": environment,
        "resources": serde_json::to_value(&settings.resources)?,
        // Only a privileged container may open disks. Privilege also allows the io_uring system calls, which the
        // default seccomp profile forbids, and locked memory for buffers. The engine does not get the host's PID
        // namespace, a writable root filesystem or a service account token.
        "securityContext": {"privileged": true, "readOnlyRootFilesystem": true},
        // The engine's last log line says why it exited, and `kubectl describe` then shows it.
        "terminationMessagePolicy": "FallbackToLogsOnError",
        // There is no liveness probe, because restarting an engine whose disk is slow would only slow it further.
        "readinessProbe": {
            "httpGet": {"path": "/readyz", "port": METRICS_PORT},
            "periodSeconds": 5,
            "timeoutSeconds": 3,
        },
        "volumeMounts": mounts,
    }))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::DaemonSet;
    use k8s_openapi::api::core::v1::PodTemplateSpec;

    use super::*;

    #[test]
    fn the_template_is_a_pod_and_its_hash_follows_what_matters() {
        let mut settings = Settings {
            image: "cairn:1".to_owned(),
            ..Settings::default()
        };
        let surroundings = Surroundings {
            any_address: "0.0.0.0",
            directories: &[],
        };
        let hash_of = |settings: &Settings| template_hash(settings, surroundings).unwrap();
        let first = hash_of(&settings);
        settings.operator_image = "cairn:2".to_owned();
        assert_eq!(hash_of(&settings), first);
        settings.log_level = "debug".to_owned();
        assert_ne!(hash_of(&settings), first);
        let pod: PodTemplateSpec = serde_json::from_value(template(&settings, surroundings).unwrap()).unwrap();
        let text: String = template(&settings, surroundings).unwrap().to_string();
        assert!(text.contains("required = true"), "{text}");
        assert!(
            !text.contains("secretName"),
            "an engine mounts no Secret of the operator's"
        );
        let container = &pod.spec.unwrap().containers[0];
        assert_eq!(container.image.as_deref(), Some("cairn:1"));
        assert!(container.liveness_probe.is_none());
        (settings.iscsi_port, settings.iscsi_network) = (Some(3260), vec!["10.2.0.0/24".to_owned()]);
        let with_portals: Value = template(&settings, surroundings).unwrap();
        let written: &str = with_portals["metadata"]["annotations"][CONFIG_ANNOTATION]
            .as_str()
            .unwrap();
        assert!(written.contains(":3260\"\nnetwork = [\"10.2.0.0/24\"]\n"), "{written}");
        assert_eq!(
            crate::engines::network_in(written),
            None,
            "it is no replication network"
        );
    }

    #[test]
    fn the_daemon_set_keeps_its_default_request_and_passes_the_request_on() {
        let seen = ObservedCluster {
            default_requests: [("memory", "512Mi".to_owned()), ("cpu", "250m".to_owned())].into(),
            ..ObservedCluster::default()
        };
        let engines: DaemonSet = serde_json::from_value(build(&Settings::default(), &seen).unwrap().engines).unwrap();
        assert_eq!(requests::kept_defaults(&engines.metadata), seen.default_requests);
        let variable: &Value = &json!(engines)["spec"]["template"]["spec"]["containers"][0]["env"][5];
        assert_eq!(variable["name"], "CAIRN_MEMORY_BUDGET");
        assert_eq!(variable["valueFrom"]["resourceFieldRef"]["resource"], "requests.memory");
    }

    #[test]
    fn engines_listen_where_their_nodes_are() {
        let node = |addresses: &[&str]| {
            let internal = addresses
                .iter()
                .map(|address| json!({"type": "InternalIP", "address": address}));
            let addresses: Vec<Value> = [json!({"type": "Hostname", "address": "a:b"})]
                .into_iter()
                .chain(internal)
                .collect();
            serde_json::from_value::<Node>(json!({"metadata": {}, "status": {"addresses": addresses}})).unwrap()
        };
        assert!(prefers_ipv6(&node(&["fd00::1", "10.0.0.1"])));
        assert!(!prefers_ipv6(&node(&["10.0.0.1", "fd00::1"])) && !prefers_ipv6(&node(&[])));
    }
}

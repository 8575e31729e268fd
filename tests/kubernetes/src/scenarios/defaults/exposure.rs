//! Metrics, support bundles and engines' certificates, under default settings.

use anyhow::{Result, ensure};
use cairn_support::progress;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::scenarios::installation::NAMESPACE;
use crate::scenarios::manifests::claim;
use crate::scenarios::typing::eventually;
use crate::scenarios::{alerts, backups, installation, plugin};

const TOKEN: &str = "hvs.not-for-support";
/// The names of a PVC and of its schedules, which all begin alike.
const PRIVATE: &str = "payroll";
const SCHEDULES: &str = "apiVersion: cairn.storage/v1alpha1
kind: SnapshotSchedule
metadata: {name: payroll-snapshots}
spec: {schedule: '@yearly', claims: {}}
---
apiVersion: cairn.storage/v1alpha1
kind: BackupSchedule
metadata: {name: payroll-backups}
spec: {schedule: '@yearly', target: none, claims: {}}
";
/// The rights of a network plugin's node agent, also for the kubelet of a node that has no engine.
const AGENT: &str = "apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: agent}
rules: [{apiGroups: [''], resources: [pods], verbs: [get]}, {apiGroups: [''], resources: [pods/status], verbs: [get, patch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: agent}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: agent}
subjects: [{kind: User, name: agent}, {kind: User, name: 'system:node:other'}]
";

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    let variable: [String; 2] = [("name", "VAULT_TOKEN"), ("value", TOKEN)]
        .map(|(field, text)| format!("cluster.spec.engine.env[0].{field}={text}"));
    installation::set_up(cluster, &["preflight.enabled=false", &variable[0], &variable[1]])?;
    cluster.apply("tenant", &format!("{}---\n{SCHEDULES}", claim(PRIVATE, "")))?;
    cluster.await_fields(&format!("pod/{PRIVATE}"), "{.status.phase}", "Running")?;
    progress::during("the chart's monitors get names over TLS", |_| {
        monitors_get_names(cluster)
    })?;
    progress::during("no pod is left to plain scrapes", |_| pods_are_marked_for_tls(cluster))?;
    progress::during("a pod gets metrics without names", |_| a_pod_gets_no_names(cluster))?;
    progress::during("a writer of pods' status gets no certificate", |_| {
        status_gives_no_certificate(cluster).and_then(|()| mirror_pod_is_refused(cluster))
    })?;
    progress::during("a support bundle has no token", |_| bundle_has_no_token(cluster))
}

fn monitors_get_names(cluster: &Cluster) -> Result<()> {
    alerts::with_prometheus(cluster, |prometheus| {
        for series in [
            r#"cairn_volume_info{claim="default/payroll"}"#,
            r#"cairn_snapshot_schedule_due_timestamp_seconds{namespace="default",schedule="payroll-snapshots"}"#,
            r#"cairn_backup_last_success_timestamp_seconds{namespace="default",schedule="payroll-backups"}"#,
        ] {
            eventually(series, || {
                ensure!(!prometheus.query(series)?.is_empty(), "it is absent");
                Ok(())
            })?;
        }
        Ok(())
    })
}

fn pods_are_marked_for_tls(cluster: &Cluster) -> Result<()> {
    let path: &str = r"{.items[*].metadata.annotations.cairn\.storage/metrics-scheme}";
    for component in ["engine", "operator", "backup"] {
        eventually("the operator marks the pods", || {
            let marks: String = cluster.get_component(component, path)?;
            ensure!(
                marks.trim().split(' ').all(|mark| mark == "https"),
                "{component} has '{marks}'"
            );
            Ok(())
        })?;
    }
    Ok(())
}

fn a_pod_gets_no_names(cluster: &Cluster) -> Result<()> {
    for (component, port, metric) in [
        ("engine", 7402, "cairn_volume_info{"),
        ("operator", 7412, "cairn_snapshot_schedule_due_timestamp_seconds{"),
        ("backup", 7413, "cairn_backup_last_success_timestamp_seconds{"),
        ("csi-node", 7411, "cairn_csi_call_duration_seconds"),
        ("csi-controller", 7410, "cairn_csi_call_duration_seconds"),
    ] {
        let fetch: String = format!(
            "for host in {}; do for path in healthz metrics; do wget -qO- http://$host:{port}/$path || exit 1; done; done",
            cluster.get_component(component, "{.items[*].status.podIP}")?
        );
        let pages: String = backups::shell(cluster, PRIVATE, &fetch)?;
        ensure!(pages.contains(metric), "{component} lacks {metric}");
        let naming: Option<&str> = pages
            .lines()
            .find(|line| line.contains(PRIVATE) || line.contains("=\"default") || line.contains("=\"pvc-"));
        ensure!(naming.is_none(), "{component} tells a pod: {naming:?}");
    }
    Ok(())
}

fn status_gives_no_certificate(cluster: &Cluster) -> Result<()> {
    cluster.apply("agent", AGENT)?;
    let pod: String = cluster.get_component("engine", "{.items[0].metadata.name}")?;
    let replace = |path: &str| json!([{"op": "replace", "path": path, "value": "other"}]);
    let request: Value = json!([
        {"op": "test", "path": "/status/initContainerStatuses/0/name", "value": "request-certificate"},
        {"op": "replace", "path": "/status/initContainerStatuses/0/state/terminated/message", "value": "another key"},
    ]);
    for (patch, is_allowed) in [
        (
            json!([{"op": "add", "path": "/metadata/annotations/network", "value": "own"}]),
            true,
        ),
        (request, false),
        (replace("/metadata/annotations/cairn.storage~1certificate.pem"), false),
        (replace("/metadata/annotations/cairn.storage~1authority.pem"), false),
        (replace("/metadata/labels/app.kubernetes.io~1component"), false),
    ] {
        for user in ["agent", "system:node:other"] {
            let line: String = format!(
                "patch pod {pod} -n {NAMESPACE} --as={user} --subresource=status --dry-run=server --type=json -p"
            );
            eventually("the policy decides", || {
                let ran = cluster.kubectl().args(line.split(' ')).arg(patch.to_string()).run()?;
                let is_expected: bool = if is_allowed {
                    ran.code == Some(0)
                } else {
                    ran.stderr.contains("cairn-pod-status")
                };
                ensure!(is_expected, "{user} sends {patch}: {}", ran.text());
                Ok(())
            })?;
        }
    }
    Ok(())
}

fn mirror_pod_is_refused(cluster: &Cluster) -> Result<()> {
    let line: String = format!(
        "run mirror -n {NAMESPACE} --image=none --dry-run=server --labels=app.kubernetes.io/name=cairn --annotations=kubernetes.io/config.mirror=x"
    );
    let on_node: &str = r#"--overrides={"spec":{"nodeName":"other"}}"#;
    let said: String = cluster.kubectl().args(line.split(' ')).arg(on_node).run()?.text();
    ensure!(said.contains("cairn-mirror-pods"), "{said}");
    Ok(())
}

fn bundle_has_no_token(cluster: &Cluster) -> Result<()> {
    // As by `kubectl apply`, which repeats the spec in an annotation.
    let line: &str = "kubectl get storagecluster cairn -o json | kubectl apply -f - >&2
        rm -f report.tgz; kubectl cairn report --file report.tgz >&2; tar -xzOf report.tgz";
    let bundle: String = eventually("a bundle is written", || {
        Ok(plugin::shell(cluster, line).dir(&cluster.commands()).ok()?.stdout)
    })?;
    for kept in ["name: VAULT_TOKEN", "last-applied-configuration", "the engine runs"] {
        ensure!(bundle.contains(kept), "the bundle lacks {kept}");
    }
    let leaking: Option<&str> = bundle.lines().find(|line| line.contains(TOKEN));
    ensure!(leaking.is_none(), "the bundle has {leaking:?}");
    Ok(())
}

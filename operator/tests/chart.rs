//! The chart, rendered by Helm itself: what it makes by default is checked in, so that each change of it is seen in review, and values
//! that cannot be are refused.
//!
//! `CAIRN_HELM` names the program; without it, the one in PATH is used, and where there is none these tests are skipped. After a
//! change that is meant, `CAIRN_UPDATE=1` regenerates the rendered file.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test")]

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Output};

use cairn_client::problems;
use cairn_skip::skip;
use serde_json::{Value, json};

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs Helm on the chart, with arguments before and after the chart's folder. `None` without Helm.
fn helm(before: &[&str], after: &[&str]) -> Option<Output> {
    let program = std::env::var_os("CAIRN_HELM").unwrap_or_else(|| OsString::from("helm"));
    let chart = root().join("charts/cairn");
    Command::new(program).args(before).arg(chart).args(after).output().ok()
}

fn template(values: &[&str]) -> Option<Output> {
    let after = [&["--namespace", "cairn-system"], values].concat();
    helm(&["template", "cairn"], &after)
}

fn objects(output: Output) -> Vec<Value> {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_saphyr::from_multiple(&String::from_utf8(output.stdout).unwrap()).unwrap()
}

#[test]
fn the_chart_makes_what_is_checked_in() {
    // The definitions have a test of their own.
    let Some(output) = template(&["--set", "crds.install=false"]) else {
        return skip("it needs Helm");
    };
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    // Versions of Helm differ in the empty lines that they leave at the end of a document.
    let text: String = String::from_utf8(output.stdout).unwrap();
    let rendered: String = Vec::from_iter(text.split("\n---\n").map(str::trim_end)).join("\n---\n") + "\n";
    let path = root().join("charts/rendered.yaml");
    if std::env::var_os("CAIRN_UPDATE").is_some() {
        std::fs::write(&path, &rendered).unwrap();
    }
    let there = std::fs::read_to_string(&path).unwrap_or_default();
    let first = rendered.lines().zip(there.lines()).position(|(new, old)| new != old);
    assert!(
        rendered == there,
        "the chart makes something else than charts/rendered.yaml, first in line {}: if that is meant, run this with CAIRN_UPDATE=1",
        first.unwrap_or_default() + 1
    );
}

/// Argo CD renders without a cluster, and compares each rendering with the last.
#[test]
fn the_chart_renders_the_same_twice_with_every_feature() {
    let apis: String = [
        "cbt.storage.k8s.io/v1beta1/SnapshotMetadataService",
        "snapshot.storage.k8s.io/v1",
        "snapshot.storage.k8s.io/v1/VolumeSnapshotClass",
        "groupsnapshot.storage.k8s.io/v1/VolumeGroupSnapshotClass",
        "monitoring.coreos.com/v1/PodMonitor",
        "monitoring.coreos.com/v1/PrometheusRule",
        "monitoring.coreos.com/v1/ServiceMonitor",
        "security.openshift.io/v1",
    ]
    .join(",");
    let values: &str = "preflight.enabled=true,dashboard.enabled=true,csi.attachRequired=true,csi.inlineVolumes=true,\
        csi.storageCapacity=true,tracing.endpoint=http://collector:4317,imagePullSecrets={registry},backups.authorities=roots";
    let render = || template(&["--api-versions", &apis, "--set", values]);
    let Some((first, second)) = render().zip(render()) else {
        return skip("it needs Helm");
    };
    assert!(first.status.success(), "{}", String::from_utf8_lossy(&first.stderr));
    assert!(first.stdout == second.stdout, "two renderings differ");
    let text: String = String::from_utf8(first.stdout).unwrap();
    for feature in [
        "CAIRN_CHANGED_BLOCKS",
        "cairn-preflight",
        "cairn-dashboard",
        "kind: PrometheusRule",
    ] {
        assert!(text.contains(feature), "{feature} is not rendered");
    }
}

#[test]
fn the_dashboard_wants_a_sign_in_unless_that_is_turned_off() {
    for (value, flag) in [
        ("true", "--unattended"),
        ("null", "--unattended"),
        ("false", "--no-sign-in"),
    ] {
        let values = format!("dashboard.enabled=true,dashboard.signIn={value}");
        let Some(output) = template(&["--set", &values]) else {
            return skip("it needs Helm");
        };
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let command = format!("dashboard, --read-only, {flag}, --port=7480]");
        assert!(String::from_utf8_lossy(&output.stdout).contains(&command), "{value}");
    }
}

/// `kubectl exec` passes the container's environment on, but not its arguments.
#[test]
fn abort_finds_the_kubelet_s_directory() {
    let Some(output) = template(&[
        "--set",
        "sharedFilesystems.enabled=true,kubeletDir=/var/lib/k0s/kubelet",
    ]) else {
        return skip("it needs Helm");
    };
    let objects: Vec<Value> = objects(output);
    let plugin: &Value = objects.iter().find(|object| object["kind"] == "DaemonSet").unwrap();
    let variables: &Value = &plugin["spec"]["template"]["spec"]["containers"][0]["env"];
    let wanted = json!({"name": "CAIRN_KUBELET_DIR", "value": "/var/lib/k0s/kubelet"});
    assert!(variables.as_array().unwrap().contains(&wanted), "{variables}");
}

#[test]
fn volume_copies_are_left_to_administrators_unless_tenants_are_allowed() {
    for (values, protected) in [
        ("copies.enabled=false", Value::Null),
        ("copies.enabled=true", json!(["volumecopies"])),
        ("copies.enabled=true,copies.allowTenants=true", Value::Null),
        (
            "copies.enabled=true,copies.allowTenants=true,quotas.protect=true",
            json!(["storagequotas", "volumecopies"]),
        ),
    ] {
        let Some(output) = template(&["--set", values, "--set", "crds.install=false"]) else {
            return skip("it needs Helm");
        };
        let objects: Vec<Value> = objects(output);
        let find = |kind: &str| {
            let is_it = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == "cairn-quota-writers";
            objects.iter().find(is_it).cloned().unwrap_or_default()
        };
        let (policy, binding) = (
            find("ValidatingAdmissionPolicy"),
            find("ValidatingAdmissionPolicyBinding"),
        );
        let rule: &Value = &policy["spec"]["matchConstraints"]["resourceRules"][0];
        assert_eq!(rule["resources"], protected, "{values}");
        assert_eq!(binding.is_null(), protected.is_null(), "{values}");
    }
}

#[test]
fn pods_go_to_linux_nodes_only() {
    let rendered = std::fs::read_to_string(root().join("charts/rendered.yaml")).unwrap();
    let workloads = rendered
        .split("\n---\n")
        .filter(|object| object.contains("\n      containers:\n"));
    let workloads: Vec<&str> = workloads.collect();
    assert_eq!(workloads.len(), 4);
    for workload in workloads {
        let pod: Value = serde_saphyr::from_str::<Value>(workload).unwrap()["spec"]["template"]["spec"].take();
        assert_eq!(pod["nodeSelector"]["kubernetes.io/os"], "linux", "{workload}");
    }
}

#[test]
fn every_pod_takes_the_common_values_and_its_own() {
    let common = json!({
        "nodeSelector": {"tier": "storage"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "labels": {"team": "yes", "app.kubernetes.io/name": "other"},
        "annotations": {"note": "a: {b}\n\"c\""},
        "serviceAccountAnnotations": {"role": "storage"},
        "env": [{"name": "HTTPS_PROXY", "value": "http://proxy:3128"}, {"name": "RUST_LOG", "value": "warn"}],
        "priorityClassName": "usual",
    });
    let spec = json!({"members": 5, "image": null, "nodeSelector": {"a": null}, "resources": {"requests": {"cpu": 1, "memory": "1Gi"}}});
    let values = format!("pod={common},cluster.spec={spec}");
    let own: &str = "dashboard.enabled=true,snapshots.controller.enabled=true,\
        backups.pod.nodeSelector.tier=backup,backups.pod.priorityClassName=low";
    let Some(output) = template(&["--set-json", &values, "--set", own, "--set", "crds.install=false"]) else {
        return skip("it needs Helm");
    };
    let objects: Vec<Value> = objects(output);
    let mut pods: usize = 0;
    for object in &objects {
        if object["kind"] == "ServiceAccount" {
            assert_eq!(object["metadata"]["annotations"]["role"], "storage", "{object}");
        }
        let Some(Value::Object(template)) = object.pointer("/spec/template") else {
            continue;
        };
        pods += 1;
        let (metadata, pod): (&Value, &Value) = (&template["metadata"], &template["spec"]);
        assert_eq!(metadata["labels"]["team"], "yes", "{object}");
        assert_eq!(metadata["labels"]["app.kubernetes.io/name"], "cairn", "{object}");
        assert_eq!(
            metadata["annotations"]["note"], common["annotations"]["note"],
            "{object}"
        );
        assert!(
            pod["containers"][0]["env"]
                .as_array()
                .unwrap()
                .contains(&common["env"][0]),
            "{object}"
        );
        assert_eq!(
            pod["containers"][0].to_string().matches("RUST_LOG").count(),
            1,
            "{object}"
        );
        let name: &str = object["metadata"]["name"].as_str().unwrap();
        let lifts_fences: bool = pod["tolerations"][2]["key"] == "cairn.storage/fenced";
        assert_eq!(lifts_fences, name == "cairn-operator", "{object}");
        let (tier, toleration): (&Value, &Value) = (
            &pod["nodeSelector"]["tier"],
            &pod["tolerations"][2 + usize::from(lifts_fences)],
        );
        match name {
            "cairn-csi-node" => {
                assert!(tier.is_null() && pod["nodeSelector"]["cairn.storage/engine"] == "true");
                assert_eq!(pod["priorityClassName"], "system-node-critical");
            }
            "cairn-backup" => assert!(tier == "backup" && pod["priorityClassName"] == "low"),
            _ => assert!(tier == "storage" && *toleration == common["tolerations"][0], "{object}"),
        }
    }
    assert_eq!(pods, 6);
}

#[test]
fn network_policies_admit_every_port_that_a_pod_or_a_service_declares() {
    let api: &str = "cbt.storage.k8s.io/v1beta1/SnapshotMetadataService";
    let values: &str =
        "networkPolicies.enabled=true,dashboard.enabled=true,scheduling.preferReplicaNodes=true,crds.install=false";
    let Some(output) = template(&["--api-versions", api, "--set", values]) else {
        return skip("it needs Helm");
    };
    let objects: Vec<Value> = objects(output);
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let (mut declared, mut admitted): (BTreeSet<String>, BTreeSet<String>) = Default::default();
    for object in &objects {
        let spec: &Value = &object["spec"];
        let (set, selector, holders, field) = match object["kind"].as_str().unwrap() {
            "NetworkPolicy" => (
                &mut admitted,
                &spec["podSelector"]["matchLabels"],
                items(&spec["ingress"]),
                "port",
            ),
            "Service" => (&mut declared, &spec["selector"], vec![spec.clone()], "port"),
            _ => (
                &mut declared,
                &spec["selector"]["matchLabels"],
                items(&spec["template"]["spec"]["containers"]),
                "containerPort",
            ),
        };
        let ports = holders.iter().flat_map(|holder| items(&holder["ports"]));
        set.extend(ports.map(|port| format!("{} {}", selector["app.kubernetes.io/component"], port[field])));
    }
    assert_eq!((&declared, declared.len()), (&admitted, 6));
}

#[test]
fn snapshot_classes_are_made_by_helm_or_else_by_the_snapshot_controller() {
    let both: &str =
        "snapshot.storage.k8s.io/v1/VolumeSnapshotClass,groupsnapshot.storage.k8s.io/v1/VolumeGroupSnapshotClass";
    let older: &str = "snapshot.storage.k8s.io/v1/VolumeSnapshotClass";
    for (apis, by_helm, has_groups) in [("none/v1", 0, true), (both, 2, true), (older, 1, false)] {
        let values: &str = "snapshots.controller.enabled=true,crds.install=false";
        let Some(output) = template(&["--api-versions", apis, "--set", values]) else {
            return skip("it needs Helm");
        };
        let objects: Vec<Value> = objects(output);
        let pod = |name: &str| {
            let is_it = |object: &&Value| object["kind"] == "Deployment" && object["metadata"]["name"] == name;
            &objects.iter().find(is_it).unwrap()["spec"]["template"]["spec"]
        };
        let command: &Value = &pod("cairn-snapshot-controller")["initContainers"][0]["command"];
        let classes: &[Value] = &command.as_array().unwrap()[3..];
        let rendered = objects.iter().filter(|object| object["deletionPolicy"] == "Delete");
        assert_eq!((rendered.count(), classes.len()), (by_helm, 2 - by_helm), "{apis}");
        for class in classes {
            let class: Value = serde_json::from_str(class.as_str().unwrap()).unwrap();
            assert_eq!(class["metadata"]["annotations"]["meta.helm.sh/release-name"], "cairn");
            // Another manager's version label would make the next release's upgrade conflict.
            assert_eq!(
                class["metadata"]["labels"],
                json!({"app.kubernetes.io/managed-by": "Helm"})
            );
        }
        let gate = format!("CSIVolumeGroupSnapshot={has_groups}");
        assert!(pod("cairn-csi-controller").to_string().contains(&gate), "{apis}");
    }
}

#[test]
fn helm_finds_nothing_wrong_with_the_chart() {
    let Some(output) = helm(&["lint", "--strict"], &[]) else {
        return skip("it needs Helm");
    };
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn values_that_cannot_be_are_refused_by_name() {
    for (value, name) in [
        ("image.tag=latest", "tag"),
        ("kubeletDir=var/lib/kubelet", "kubeletDir"),
        ("csi.device=iscsi", "device"),
        ("replicas=3", "replicas"),
        (
            "sharedFilesystems.enabled=true,image.tag=1@sha256:0",
            "sharedFilesystems.image",
        ),
        ("pools[0].name=Fast", "name"),
        ("cluster.spec.members=2", "members"),
        ("cluster.spec.member=1", "member"),
        ("cluster.spec.logLevel=loud", "logLevel"),
        ("cluster.spec.encryption.secret=keys", "secret"),
        ("pools[0].name=a,pools[0].spec.claims=true", "claims"),
        ("pools[0].name=a,pools[0].spec.selector.devices={sdb}", "devices"),
        ("pools[0].name=a,pools[0].spec.selector.minSize=1 TB", "minSize"),
        ("pools[0].name=a,pools[0].spec.directory.size=10 GB", "size"),
        ("pools[0].name=a,pools[0].spec.directory.path=/mnt/a", "size"),
        (
            "pools[0].name=a,pools[0].spec.directory.size=1Gi,pools[0].spec.directory.path=/mnt/../etc",
            "path",
        ),
        (
            "pools[0].name=a,pools[0].spec.directory.size=1Gi,pools[0].spec.directory.path=/var/lib/cairn",
            "the engine's state",
        ),
        (
            "pools[0].name=a,pools[0].spec.directory.size=1Gi,pools[0].spec.claim=true",
            "selects devices",
        ),
        ("cluster.spec.engine.warningPercent=95", "alarmPercent (90)"),
        ("cluster.spec.engine.bufferMiB=1", "bufferMiB"),
        ("cluster.spec.failover.delaySeconds=5", "delaySeconds"),
        ("operator.pod.toleration[0].key=a", "toleration"),
        ("csi.node.pod.nodeSelector.disks=fast", "nodeSelector"),
    ] {
        let Some(output) = template(&["--set", value]) else {
            return skip("it needs Helm");
        };
        let words = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && words.contains(name), "{value}: {words}");
    }
}

#[test]
fn a_pools_minimum_size_may_not_be_above_its_maximum() {
    for (min, max, is_valid) in [
        ("2Ti", "100Gi", false),
        ("1Gi", "1G", false),
        ("1025", "1Ki", false),
        ("99999999Pi", "1P", false),
        ("1024Gi", "1Ti", true),
        ("900M", "1G", true),
    ] {
        let place: &str = "pools[1].spec.selector";
        let values = format!(
            "pools[0].name=a,pools[0].spec.directory.size=1Gi,pools[1].name=b,{place}.minSize={min},{place}.maxSize={max}"
        );
        let Some(output) = template(&["--set-string", &values]) else {
            return skip("it needs Helm");
        };
        let words: String = String::from_utf8(output.stderr).unwrap();
        let refusal = format!("{place}: minSize ({min}) must not be above maxSize ({max})");
        assert_eq!(
            (output.status.success(), words.contains(&refusal)),
            (is_valid, !is_valid),
            "{values}: {words}"
        );
    }
}

/// `CAIRN_PROMTOOL` names the program that judges them.
#[test]
fn alerts_fire_when_they_should_and_not_before() {
    let kinds: String = ["PodMonitor", "PrometheusRule", "ServiceMonitor"]
        .map(|kind| format!("monitoring.coreos.com/v1/{kind}"))
        .join(",");
    let rendered: Option<Output> = template(&[
        "--api-versions",
        &kinds,
        "--set",
        "monitoring.runbookUrl=https://wiki.example/r",
    ]);
    let Some((rendered, promtool)) = rendered.zip(std::env::var_os("CAIRN_PROMTOOL")) else {
        return skip("it needs Helm and promtool");
    };
    let (rendered, dir) = (
        String::from_utf8(rendered.stdout).unwrap(),
        PathBuf::from(env!("CARGO_TARGET_TMPDIR")),
    );
    assert!(rendered.contains("kind: ServiceMonitor") && rendered.contains("cairn-volume.json"));
    let metrics: String = ["metrics.md", "kubernetes-metrics.md"]
        .map(|page| std::fs::read_to_string(root().join("docs/reference").join(page)).unwrap())
        .concat();
    for (name, tests) in [
        ("cairn", include_str!("engine-alerts.yaml")),
        ("cairn-backup", include_str!("alerts.yaml")),
    ] {
        let (_, rest) = rendered
            .split_once(&format!("kind: PrometheusRule\nmetadata:\n  name: {name}\n"))
            .unwrap();
        let rules: &str = rest.split_once("\nspec:\n").unwrap().1.split("\n---").next().unwrap();
        for word in rules.split(|letter: char| !letter.is_alphanumeric() && letter != '_') {
            let metric = format!(
                "`{}`",
                word.trim_end_matches("_bucket").replace("_seconds_count", "_seconds")
            );
            assert!(
                !word.starts_with("cairn_") || metrics.contains(&metric),
                "there is no metric {word}"
            );
            if let Some(id) = word.strip_prefix("Cairn") {
                let has_runbook: bool = problems::named(id).is_some_and(|runbook| runbook.alert.is_some());
                assert!(
                    has_runbook && rules.contains(&format!("/r#{}", id.to_lowercase())),
                    "{word} has no runbook"
                );
            }
        }
        std::fs::write(dir.join("rules.yaml"), rules).unwrap();
        std::fs::write(dir.join("alerts.yaml"), tests).unwrap();
        let judged: Output = Command::new(&promtool)
            .args(["test", "rules", "alerts.yaml"])
            .current_dir(&dir)
            .output()
            .unwrap();
        assert!(judged.status.success(), "{judged:?}");
    }
}

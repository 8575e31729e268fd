//! The configuration files of a node's services.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use serde_json::{Value, json};

use super::groups;
use super::plan::{CONTROL, Node, PODS, Plan};

/// What keeps a pod's namespaces. Everything that runs pods must know it by this name.
pub(crate) const PAUSE: &str = "registry.k8s.io/pause:3.10.1";

/// In the cluster's folder: a folder for each registry, with the certificate that nodes trust it by.
pub(crate) const REGISTRIES: &str = "registries";

/// Where the files of a node are.
pub(crate) fn dir(plan: &Plan, node: &Node) -> PathBuf {
    plan.node_dir(node).join("config")
}

/// Writes the files of all nodes, and that of the importer.
pub(crate) fn write(plan: &Plan) -> Result<()> {
    fs::write(plan.dir.join("importer.toml"), "version = 3\n")?;
    for node in &plan.nodes {
        let dir = dir(plan, node);
        fs::create_dir_all(dir.join("cni"))?;
        fs::write(dir.join("containerd.toml"), containerd(plan, node))?;
        fs::write(dir.join("resolv.conf"), "nameserver 127.0.0.1\n")?;
        let files = [
            ("cni/10.conflist", network(node)),
            ("kubelet.json", kubelet(plan, node)),
            ("kube-proxy.json", proxy(plan)),
        ];
        for (name, value) in files {
            fs::write(dir.join(name), serde_json::to_vec_pretty(&value)?)?;
        }
    }
    Ok(())
}

fn containerd(plan: &Plan, node: &Node) -> String {
    let cni = dir(plan, node).join("cni");
    let runc: PathBuf = match node.is_real {
        true => "runc".into(),
        false => cairn_tests::command::system("runc"),
    };
    format!(
        r#"version = 3
[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = "{PAUSE}"
[plugins."io.containerd.cri.v1.images".registry]
config_path = "{}"
[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = {}
# By default it reads the cgroups of every container each second.
stats_collect_period = "1m"
[plugins."io.containerd.cri.v1.runtime".cni]
bin_dirs = ["{}"]
conf_dir = "{}"
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options]
BinaryName = "{}"
SystemdCgroup = {}
"#,
        plan.dir.join(REGISTRIES).display(),
        !node.is_real,
        plan.programs.display(),
        cni.display(),
        runc.display(),
        node.is_real
    )
}

/// `ptp` routes every packet. A bridge would need netfilter's help to reach a service whose pod is on the same node.
fn network(node: &Node) -> Value {
    json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [{
        "type": "ptp",
        "ipMasq": false,
        "ipam": {
            "type": "host-local",
            "dataDir": "/run/cni",
            "ranges": [[{"subnet": node.pods()}]],
            "routes": [{"dst": "0.0.0.0/0"}],
        },
    }]})
}

fn kubelet(plan: &Plan, node: &Node) -> Value {
    let mut settings: Value = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": format!("/{}", groups::name(plan, node)),
        // Version 1 of control groups is refused otherwise, and many test machines still have it.
        "failCgroupV1": false,
        "failSwapOn": false,
        // `exec` and `logs` without client certificates: only the control plane can reach a node.
        "authentication": {"anonymous": {"enabled": true}, "webhook": {"enabled": false}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [CONTROL],
        "clusterDomain": "cluster.local",
        "resolvConf": dir(plan, node).join("resolv.conf"),
        // The machine's disk may be rather full, and a removed image could not be pulled again.
        "evictionHard": {
            "memory.available": "100Mi",
            "nodefs.available": "0%", "nodefs.inodesFree": "0%",
            "imagefs.available": "0%", "imagefs.inodesFree": "0%",
        },
        "imageGCHighThresholdPercent": 100,
        "enforceNodeAllocatable": [],
    });
    if node.is_real {
        settings["cgroupDriver"] = json!("systemd");
        settings["cgroupRoot"] = json!("/");
        settings["enforceNodeAllocatable"] = json!(["pods"]);
        // As the manual recommends them.
        settings["shutdownGracePeriod"] = json!("90s");
        settings["shutdownGracePeriodCriticalPods"] = json!("20s");
    }
    settings
}

fn proxy(plan: &Plan) -> Value {
    json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "mode": "nftables",
        "clientConnection": {"kubeconfig": plan.kubeconfig("proxy")},
        "clusterCIDR": PODS,
        // That limit can be set in the machine's own network only.
        "conntrack": {"maxPerCore": 0},
    })
}

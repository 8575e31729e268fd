//! The control plane: etcd, the API server and its companions, in a network of their own that the nodes are plugged into.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use cairn_tests::Tool;
use cairn_tests::command::system;
use serde_json::json;

use super::plan::{CONTROL, Node, Plan, SERVICES};
use super::supervisor::{Service, supervise};

/// The bridge between the control plane and the nodes.
const BRIDGE: &str = "br0";
/// Is there once the cluster knows what snapshots are.
pub(crate) const DEFINED: &str = "defined";
/// The file in which the API server records what the operator lists.
pub(crate) const AUDIT_LOG: &str = "audit.log";
/// The container runtime that imports images before any node runs.
pub(crate) const IMPORTER: &str = "importer";

/// The cluster's name server.
pub(crate) const DNS: &str = "dns";
/// The other programs of the control plane.
pub(crate) const PROGRAMS: [&str; 5] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "snapshot-controller",
];

/// Writes what the control plane is configured with: keys, tokens, and everybody's credentials.
pub(crate) fn prepare(plan: &Plan) -> Result<()> {
    let pki = plan.dir.join("pki");
    fs::create_dir_all(&pki)?;
    // The API server takes the key of service accounts in this format only.
    let key = ["ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out"];
    Tool::new("openssl").args(key).arg(pki.join("sa.key")).ok()?;

    let mut users = vec![
        ("admin".to_owned(), "admin".to_owned(), "system:masters"),
        (
            "controller-manager".to_owned(),
            "system:kube-controller-manager".to_owned(),
            "",
        ),
        ("scheduler".to_owned(), "system:kube-scheduler".to_owned(), ""),
        ("proxy".to_owned(), "system:kube-proxy".to_owned(), ""),
    ];
    users.extend(plan.nodes.iter().map(|node| {
        let name = node.name();
        (name.clone(), format!("system:node:{name}"), "system:nodes")
    }));
    let mut tokens = String::new();
    for (id, (file, user, group)) in users.iter().enumerate() {
        let token = secret()?;
        tokens += &format!("{token},{user},{id},\"{group}\"\n");
        let config = kubeconfig(&pki.join("apiserver.crt"), &token);
        fs::write(plan.kubeconfig(file), serde_json::to_vec_pretty(&config)?)?;
    }
    fs::write(pki.join("tokens.csv"), tokens)?;
    let operator: &str = "system:serviceaccount:cairn-system:cairn-operator";
    let audit = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "rules": [
        {"level": "Metadata", "users": [operator, "system:serviceaccount:cairn-system:cairn-csi-controller"],
         "verbs": ["list", "get", "create", "update", "patch", "delete"]},
    ]});
    fs::write(plan.dir.join("audit.json"), audit.to_string())?;
    let zone = format!(
        "cluster.local:53 {{\n  bind {CONTROL}\n  errors\n  kubernetes cluster.local {{\n    kubeconfig {}\n  }}\n}}\n",
        plan.kubeconfig("admin").display()
    );
    fs::write(plan.dir.join("Corefile"), zone)?;
    Ok(())
}

fn secret() -> Result<String> {
    let id = fs::read_to_string("/proc/sys/kernel/random/uuid").context("the kernel gives no random numbers")?;
    Ok(id.trim().to_owned())
}

fn kubeconfig(authority: &Path, token: &str) -> serde_json::Value {
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "cairn", "cluster": {
            "server": format!("https://{CONTROL}:6443"), "certificate-authority": authority,
        }}],
        "users": [{"name": "user", "user": {"token": token}}],
        "contexts": [{"name": "cairn", "context": {"cluster": "cairn", "user": "user"}}],
        "current-context": "cairn",
    })
}

/// What the first process of the control plane does: it makes the network, and keeps the services and the nodes running.
/// `node` is the command that becomes a node.
pub(crate) fn run(plan: &Plan, node: impl Fn(&Node) -> Service) -> Result<()> {
    let ip = |line: &str| Tool::new(system("ip")).args(line.split(' ')).ok();
    ip("link set lo up")?;
    // A bridge without an address of its own takes the lowest of its ports, and loses it when that node loses its power.
    ip(&format!("link add {BRIDGE} address 02:00:00:00:00:01 type bridge"))?;
    ip(&format!("address add {CONTROL}/24 dev {BRIDGE}"))?;
    ip(&format!("link set {BRIDGE} up"))?;
    for node in &plan.nodes {
        ip(&format!("route add {} via {}", node.pods(), node.address()))?;
    }
    fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    // The importer's files of a moment, and nothing of the machine's.
    Tool::new("mount").args(["-t", "tmpfs", "tmpfs", "/run"]).ok()?;
    let mut services = services(plan);
    services.extend(plan.nodes.iter().map(node));
    supervise(services, &plan.dir.join("off"), &plan.dir.join("logs"))
}

/// Plugs a node, whose namespace calls this, into the bridge of the control plane, whose network is in the file `control`.
pub(crate) fn plug_in(node: &Node, control: &str) -> Result<()> {
    let port = node.port();
    let there = |line: &str| {
        Tool::new("nsenter")
            .arg(format!("--net={control}"))
            .arg(system("ip"))
            .args(line.split(' '))
    };
    // After a power cut the old cable may still hang there for a moment.
    there(&format!("link delete {port}")).run()?;
    let cable = format!("link add eth0 type veth peer name {port} netns {control}");
    Tool::new(system("ip")).args(cable.split(' ')).ok()?;
    there(&format!("link set {port} master {BRIDGE} up")).ok()?;
    Ok(())
}

fn services(plan: &Plan) -> Vec<Service> {
    let pki = plan.dir.join("pki");
    let key = pki.join("sa.key");
    let certificate = pki.join("apiserver.crt");
    let program = |name: &str| Service::new(name, plan.programs.join(name));
    vec![
        program("etcd")
            .path("--data-dir", plan.dir.join("etcd"))
            .args("--unsafe-no-fsync --listen-peer-urls http://127.0.0.1:2380")
            .args("--listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379"),
        program("kube-apiserver")
            .args("--etcd-servers http://127.0.0.1:2379 --authorization-mode Node,RBAC --allow-privileged=true")
            .args(&format!("--advertise-address {CONTROL} --bind-address {CONTROL}"))
            .args(&format!(
                "--service-cluster-ip-range {SERVICES} --kubelet-preferred-address-types InternalIP"
            ))
            // Webhooks are called at their pods' addresses, so that no kube-proxy is needed here.
            .args("--enable-aggregator-routing=true --service-account-issuer https://kubernetes.default.svc")
            .path("--audit-policy-file", plan.dir.join("audit.json"))
            .path("--audit-log-path", plan.dir.join(AUDIT_LOG))
            .args("--audit-log-maxsize 4000")
            .path("--cert-dir", &pki)
            .path("--token-auth-file", pki.join("tokens.csv"))
            .path("--service-account-key-file", &key)
            .path("--service-account-signing-key-file", &key),
        program("kube-controller-manager")
            .args("--leader-elect=false --bind-address 127.0.0.1 --use-service-account-credentials")
            .args(&format!("--service-cluster-ip-range {SERVICES}"))
            .path("--kubeconfig", plan.kubeconfig("controller-manager"))
            .path("--service-account-private-key-file", &key)
            .path("--root-ca-file", &certificate)
            .needs(&certificate),
        program("kube-scheduler")
            .args("--leader-elect=false --bind-address 127.0.0.1")
            // It can miss that a pod's claim was bound, and then tries that pod again only after five minutes.
            .args("--pod-max-in-unschedulable-pods-duration=10s")
            .path("--kubeconfig", plan.kubeconfig("scheduler"))
            .needs(&certificate),
        program("snapshot-controller")
            .args("--feature-gates=CSIVolumeGroupSnapshot=true")
            .path("--kubeconfig", plan.kubeconfig("admin"))
            .needs(plan.dir.join(DEFINED)),
        program(DNS)
            .path("-conf", plan.dir.join("Corefile"))
            .needs(&certificate),
        Service::new(IMPORTER, plan.programs.join("containerd"))
            .args("--state /run/containerd --log-level warn")
            .path("--root", plan.dir.join("images"))
            .path("--config", plan.dir.join("importer.toml")),
    ]
}

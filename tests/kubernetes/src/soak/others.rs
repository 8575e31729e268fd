//! The events that affect processes, PVCs, certificates and releases.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use cairn_tests::{Tool, wait};

use super::TAGS;
use super::calendar::{Entry, Other};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;
use crate::scenarios::faults::{kill_on, node_of};
use crate::scenarios::installation::{self, NAMESPACE};
use crate::scenarios::recorders::{FILES, Recorders};
use crate::scenarios::typing::calmly;
use crate::scenarios::{accidents, copies, keys, mistakes, nodes};

const TIMEOUT: Duration = Duration::from_secs(300);
const SERVER: &str = "kube-apiserver";
/// Keeps pods from a node for a moment, beside whatever else does.
const ELSEWHERE: &str = "elsewhere=please:NoSchedule";

/// Whether the event needs nodes that are neither drained nor replaced meanwhile. The other events retry what a node takes with it.
pub(super) fn needs_its_nodes(entry: Entry<Other>) -> bool {
    entry.event == Other::Undone || (entry.event == Other::Mistaken && mistakes::needs_its_nodes(entry.draw))
}

/// Lets it happen, and returns to what it did.
pub(super) fn happen(cluster: &Cluster, recorders: &Recorders, entry: Entry<Other>) -> Result<String> {
    let draw = entry.draw;
    let pod = FILES[draw % FILES.len()];
    let whom = match entry.event {
        Other::Killed(SERVER) => {
            cluster.inflict(Fault::Kill, SERVER)?;
            String::new()
        }
        Other::Killed(program) => kill_somewhere(cluster, program, draw)?,
        Other::Grown => {
            recorders.grow(cluster, pod)?;
            pod.to_owned()
        }
        Other::Copied => {
            copies::read(cluster, recorders, pod, draw)?;
            pod.to_owned()
        }
        Other::Moved => move_pod(cluster, pod)?,
        Other::Mistaken => {
            // Who lost his machine just now may have to wait until it is taken back.
            mistakes::make(cluster, draw, &|| Ok(()))?;
            mistakes::title(draw).to_owned()
        }
        Other::Undone => accidents::happen(cluster, draw)?.to_owned(),
        Other::Renewed => {
            keys::reissue(cluster)?;
            String::new()
        }
        Other::Entrusted => {
            entrust(cluster)?;
            String::new()
        }
        Other::Upgraded => {
            let tag = TAGS[draw % TAGS.len()];
            installation::upgrade(cluster, &[&format!("image.tag={tag}")])?;
            format!("to {tag}")
        }
    };
    recorders.await_all()?;
    Ok(whom)
}

/// Kills a program on the first node that runs it.
fn kill_somewhere(cluster: &Cluster, program: &str, draw: usize) -> Result<String> {
    wait::until(&format!("{program} runs somewhere"), TIMEOUT, || {
        let nodes = cluster.nodes();
        let mut turn = (0..nodes.len()).map(|step| &nodes[(draw + step) % nodes.len()]);
        let killed = turn.find(|node| kill_on(cluster, node, program).is_ok());
        killed.cloned().context("no node runs it")
    })
}

fn move_pod(cluster: &Cluster, pod: &str) -> Result<String> {
    let key: &str = ELSEWHERE.split('=').next().unwrap_or_default();
    let node: String = calmly(&format!("the node of {pod} is tainted"), TIMEOUT, || {
        // Asked again each time: a pool's upgrade may delete that node for good.
        let node: String = node_of(cluster, pod)?;
        cluster.ask(&format!("taint node {node} --overwrite {ELSEWHERE}"))?;
        Ok(node)
    })?;
    // The taint goes with the Node, and a new machine may take its name.
    let is_tainted = || -> Result<bool> {
        let taints: &str = "--output=jsonpath={.spec.taints[*].key}";
        Ok(cluster
            .typed_words(&["get", "node", &node, "--ignore-not-found", taints])?
            .contains(key))
    };
    let delete = || cluster.typed_words(&["delete", "pod", pod, "--ignore-not-found"]);
    let moved = delete().and_then(|_| {
        calmly(&format!("{pod} is elsewhere"), TIMEOUT, || {
            let now = node_of(cluster, pod)?;
            if now == node && is_tainted()? {
                // Just after a restart of the API server, the scheduler may not have heard of the taint.
                delete()?;
                bail!("it is on {now}");
            }
            Ok(format!("{pod}, {node} to {now}"))
        })
    });
    nodes::untaint(cluster, &node, key)?;
    moved
}

/// Another authority takes over, which needs no word to the engines.
fn entrust(cluster: &Cluster) -> Result<()> {
    let [key, certificate] = ["tls.key", "tls.crt"].map(|name| cluster.commands().join(name).display().to_string());
    let made = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 365 -subj /CN=cairn -addext \
        keyUsage=critical,keyCertSign,cRLSign";
    let openssl = Tool::new("openssl").args(made.split_whitespace());
    openssl.args(["-keyout", &key, "-out", &certificate]).ok()?;
    let files = [format!("--key={key}"), format!("--cert={certificate}")];
    let secret = ["create", "secret", "tls", "cairn-authority", &files[0], &files[1]];
    let secret = cluster.typed_words(&[&secret[..], &["--dry-run=client", "-o", "jsonpath={.data}"]].concat())?;
    let patch = format!(r#"{{"data":{secret}}}"#);
    cluster.typed_words(&["patch", "secret", "cairn-authority", "-n", NAMESPACE, "--patch", &patch])?;
    Ok(())
}

//! Each node has its own engine's private key and no other, and starts without the operator.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::faults::settle;
use super::installation::{self, NAMESPACE};
use super::recorders::{Recorders, uptime_ms};
use super::typing::eventually;
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

const DIR: &str = "/var/lib/cairn/certificates";
const ENGINES: &str = "app.kubernetes.io/component=engine";

/// The public half of each node's key.
fn keys(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let key = |node: &String| cluster.run_on(node, &format!("openssl pkey -pubout -in {DIR}/{node}.key.pem"));
    cluster.running_nodes().iter().map(key).collect()
}

/// Neither the API server nor another node has an engine's key.
pub(crate) fn prove_private(cluster: &Cluster) -> Result<()> {
    eventually("the Secret of all engines' keys is gone", || {
        let secrets: String = cluster.typed(&format!("get secrets -n {NAMESPACE} -o name"))?;
        ensure!(!secrets.contains("cairn-engines"), "there are {secrets}");
        Ok(())
    })?;
    let pods: String = cluster.typed(&format!("get pods -n {NAMESPACE} -l {ENGINES} -o json"))?;
    ensure!(pods.contains("PUBLIC KEY") && !pods.contains("PRIVATE KEY") && !pods.contains("secretName"));
    for node in cluster.running_nodes() {
        // Not the temporary files of an installation that is under way.
        let files: String = cluster.run_on(&node, &format!("cd {DIR}; grep -l 'PRIVATE KEY' *.pem"))?;
        let own: String = format!("{node}.certificate.pem\n{node}.key.pem\n");
        ensure!(files == own, "{node} has keys in {files}");
    }
    ensure!(
        keys(cluster)?.len() == cluster.running_nodes().len(),
        "two nodes share a key"
    );
    Ok(())
}

/// Has all engines' certificates issued again, as the manual says.
pub(crate) fn reissue(cluster: &Cluster) -> Result<()> {
    let line: String = format!("annotate pods -n {NAMESPACE} -l {ENGINES} cairn.storage/certificate.pem-");
    cluster.typed(&line)?;
    eventually("every running engine has a certificate again", || {
        let path: &str = r"jsonpath={range .items[*]}{.metadata.annotations.cairn\.storage/certificate\.pem}|{end}";
        let running: &str = "--field-selector=status.phase=Running";
        let all: String = cluster.typed_words(&["get", "pods", "-n", NAMESPACE, "-l", ENGINES, running, "-o", path])?;
        ensure!(
            all.split_terminator('|').all(|one| one.contains("CERTIFICATE")),
            "they have {all}"
        );
        Ok(())
    })
}

/// Without an operator, one engine's pod is replaced and all nodes reboot. Volumes serve again, and the keys change once it is back.
pub(crate) fn prove_reboot(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    cluster.scale("operator", 0)?;
    let operators: String = format!("get pods -n {NAMESPACE} -l app.kubernetes.io/component=operator -o name");
    cluster.await_output("no operator runs", &operators, "")?;
    let (nodes, before): (Vec<String>, BTreeSet<String>) = (cluster.running_nodes(), keys(cluster)?);
    let first: String = format!(
        "pods -n {NAMESPACE} -l {ENGINES} --field-selector=spec.nodeName={}",
        nodes[0]
    );
    cluster.typed(&format!("delete {first}"))?;
    cluster.typed(&format!("wait {first} --for=condition=Ready"))?;
    cluster.inflict_on_each(Fault::PowerOff, &nodes)?;
    let since_ms: u64 = uptime_ms()?;
    cluster.inflict_on_each(Fault::PowerOn, &nodes)?;
    recorders.await_start("recorder-0", since_ms)?;
    settle(cluster, recorders)?;
    ensure!(keys(cluster)? == before, "a key has changed without a certificate");
    cluster.scale("operator", 2)?;
    eventually("every node has a new key", || {
        ensure!(keys(cluster)?.is_disjoint(&before), "one has the old one");
        Ok(())
    })?;
    installation::await_ready(cluster)
}

//! Runs a user's commands, and retries them while the API server starts.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::Tool;

use crate::cluster::Cluster;
pub(crate) use crate::cluster::calmly;

/// How long an API server may need to answer again, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `kubectl` until it works, and returns what it prints.
pub(crate) fn kubectl(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let what = format!("kubectl {}", args.join(" "));
    let ran = patiently(&what, || cluster.kubectl().args(args).ok())?;
    Ok(ran.stdout.trim().to_owned())
}

/// The same for a line whose words have no spaces.
pub(crate) fn typed(cluster: &Cluster, line: &str) -> Result<String> {
    kubectl(cluster, &line.split(' ').collect::<Vec<&str>>())
}

/// Applies a manifest, which is kept as `NAME.yaml`.
pub(crate) fn apply(cluster: &Cluster, name: &str, manifest: &str) -> Result<()> {
    let path = cluster.commands().join(format!("{name}.yaml"));
    fs::write(&path, manifest)?;
    kubectl(cluster, &["apply", "-f", &path.display().to_string()])?;
    Ok(())
}

/// Deletes what such a manifest has made, without waiting for it.
pub(crate) fn delete(cluster: &Cluster, name: &str) -> Result<()> {
    let path = cluster.commands().join(format!("{name}.yaml")).display().to_string();
    let args = [
        "delete",
        "--wait=false",
        "--ignore-not-found",
        "--grace-period=1",
        "-f",
        &path,
    ];
    kubectl(cluster, &args)?;
    Ok(())
}

/// Waits for something that may take minutes.
pub(crate) fn patiently<T>(what: &str, probe: impl FnMut() -> Result<T>) -> Result<T> {
    calmly(what, TIMEOUT * 5, probe)
}

/// Fields of `KIND/NAME`, by a JSONPath template.
pub(crate) fn get(cluster: &Cluster, object: &str, path: &str) -> Result<String> {
    kubectl(cluster, &["get", object, "-o", &format!("jsonpath={path}")])
}

/// Waits until they read so.
pub(crate) fn await_fields(cluster: &Cluster, object: &str, path: &str, expected: &str) -> Result<()> {
    patiently(&format!("{path} of {object} is '{expected}'"), || {
        let found: String = get(cluster, object, path)?;
        ensure!(found == expected, "it is '{found}'");
        Ok(())
    })
}

/// Changes fields of the spec of `KIND/NAME`.
pub(crate) fn wish(cluster: &Cluster, object: &str, spec: &str) -> Result<()> {
    kubectl(
        cluster,
        &[
            "patch",
            object,
            "--type=merge",
            "--patch",
            &format!(r#"{{"spec":{spec}}}"#),
        ],
    )?;
    Ok(())
}

/// Runs a shell's line as root on a node, and returns what it prints.
pub(crate) fn on_node(cluster: &Cluster, node: &str, line: &str) -> Result<String> {
    let words: Vec<String> = cluster.on_node(node)?;
    Ok(Tool::new(&words[0])
        .args(&words[1..])
        .args(["sh", "-ec", line])
        .ok()?
        .stdout)
}

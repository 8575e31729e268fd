//! Calls Kubernetes through the user's own `kubectl`, which already handles their contexts, proxies and authentication.

use std::io::{self, Write as _};
use std::process::{Child, Command, Output, Stdio};

pub(crate) use cairn_api::labels::DRIVER;
use serde_json::Value;

use crate::args::GlobalArgs;
use crate::error::{CliError, Kind};

/// Runs kubectl. The field has the flags that every call gets.
#[derive(Clone)]
pub(crate) struct Kubectl(Vec<String>);

/// The value as a string; empty if it is not one.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The value as an array; empty if it is not one.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Whether a pod or a node is Ready, and is not being deleted.
pub(crate) fn is_ready(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_null()
        && items(&object["status"]["conditions"])
            .iter()
            .any(|one| one["type"] == "Ready" && one["status"] == "True")
}

/// Excludes mirror pods: any kubelet can create one with any labels and image, and report that it runs.
fn is_running_and_genuine(pod: &Value) -> bool {
    pod["status"]["phase"] == "Running" && pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_null()
}

/// Why a pod does not run yet.
pub(crate) fn obstacle(pod: &Value) -> &str {
    let waiting: &Value = &pod["status"]["containerStatuses"][0]["state"]["waiting"];
    [
        &waiting["message"],
        &waiting["reason"],
        &pod["status"]["conditions"][0]["message"],
        &pod["status"]["phase"],
    ]
    .into_iter()
    .find_map(Value::as_str)
    .unwrap_or("it is gone")
}

/// Parses what kubectl has printed with `--output=json`.
pub(crate) fn parse(printed: &str) -> Result<Value, CliError> {
    serde_json::from_str(printed).map_err(|error| CliError::failed(format!("kubectl printed no JSON: {error}"), ""))
}

pub(crate) fn cannot_run(error: &io::Error) -> CliError {
    CliError::failed(format!("cannot run kubectl: {error}"), "install it, and put it in PATH")
}

impl Kubectl {
    pub(crate) fn new(global: &GlobalArgs) -> Self {
        let context = global.context.iter().map(|context| format!("--context={context}"));
        Self(context.chain(global.kubectl_flags.iter().cloned()).collect())
    }

    /// Pins the current kubectl context, so that switching it in another terminal does not affect this command.
    pub(crate) fn pinned(mut self) -> Self {
        if !self.0.iter().any(|flag| flag.starts_with("--context="))
            && let Ok(context) = self.run(&["config", "current-context"])
        {
            self.0.push(format!("--context={}", context.trim()));
        }
        self
    }

    /// The kubectl context that was named or [pinned](Self::pinned).
    pub(crate) fn context(&self) -> Option<&str> {
        self.0.iter().rev().find_map(|flag| flag.strip_prefix("--context="))
    }

    pub(crate) fn in_namespace(mut self, namespace: &str) -> Self {
        self.0.push(format!("--namespace={namespace}"));
        self
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("kubectl");
        command.args(&self.0).args(args);
        command
    }

    pub(crate) fn run(&self, args: &[&str]) -> Result<String, CliError> {
        self.exchange(args, "")
    }

    /// Runs a kubectl command with `object` as its input (`-f -`).
    pub(crate) fn send(&self, args: &[&str], object: &Value) -> Result<String, CliError> {
        self.exchange(&[args, &["-f", "-"]].concat(), &object.to_string())
    }

    pub(crate) fn patch(&self, kind: &str, name: &str, patch: &Value) -> Result<(), CliError> {
        self.run(&["patch", kind, name, "--type=merge", "--patch", &patch.to_string()])
            .map(drop)
    }

    /// Deletes an object without waiting until it is gone.
    pub(crate) fn delete(&self, kind: &str, name: &str) -> Result<(), CliError> {
        self.run(&["delete", kind, name, "--ignore-not-found", "--wait=false"])
            .map(drop)
    }

    /// Fetches an object; `Null` if it does not exist.
    pub(crate) fn get(&self, args: &[&str]) -> Result<Value, CliError> {
        self.json(&[&["get", "--ignore-not-found"], args].concat())
    }

    pub(crate) fn list(&self, args: &[&str]) -> Result<Vec<Value>, CliError> {
        Ok(items(&self.json(&[&["get"], args].concat())?["items"]).to_vec())
    }

    pub(crate) fn json(&self, args: &[&str]) -> Result<Value, CliError> {
        match self.run(&[args, &["--output=json"]].concat())?.trim() {
            "" => Ok(Value::Null),
            printed => parse(printed),
        }
    }

    /// The namespace in which Cairn is installed. It is read from the CSIDriver, which only an administrator can write,
    /// since any tenant could give a pod Cairn's labels.
    pub(crate) fn own_namespace(&self) -> Result<String, CliError> {
        let driver: Value = self.get(&["csidriver", DRIVER])?;
        let namespace: Option<&str> = driver["metadata"]["annotations"]["cairn.storage/namespace"].as_str();
        Ok(namespace.unwrap_or("cairn-system").to_owned())
    }

    /// The running pods of one of Cairn's components, the ready ones first; fails if there are none. Unready pods
    /// count, because no engine is ready without a quorum.
    pub(crate) fn pods_of(&self, component: &str) -> Result<Vec<Value>, CliError> {
        let labels: String = format!("--selector=app.kubernetes.io/name=cairn,app.kubernetes.io/component={component}");
        let namespace: String = self.own_namespace()?;
        let mut pods: Vec<Value> = self.list(&["pods", "--namespace", &namespace, &labels])?;
        pods.retain(is_running_and_genuine);
        pods.sort_by_key(|pod| !is_ready(pod));
        if pods.is_empty() {
            return Err(CliError::new(
                Kind::Unavailable,
                format!("namespace {namespace} has no running {component} pod of Cairn"),
                "install Cairn, or see what it waits for: kubectl get cairn -o wide",
            ));
        }
        Ok(pods)
    }

    fn exchange(&self, args: &[&str], input: &str) -> Result<String, CliError> {
        let run = || {
            let mut child: Child = self
                .command(args)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()?;
            let stdin = child.stdin.take();
            std::thread::scope(|scope| {
                // A write error is ignored: if kubectl does not read its input, its own error says why.
                scope.spawn(|| stdin.map(|mut stdin| stdin.write_all(input.as_bytes())));
                child.wait_with_output()
            })
        };
        let output: Output = run().map_err(|error| cannot_run(&error))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        Err(CliError::failed(
            format!(
                "kubectl {}: {}",
                args[0],
                said.lines().last().unwrap_or("it has failed")
            ),
            "",
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_mirror_pod_is_not_cairns() {
        for (annotations, expected) in [(Value::Null, true), (json!({"kubernetes.io/config.mirror": ""}), false)] {
            let pod: Value = json!({"metadata": {"annotations": annotations}, "status": {"phase": "Running"}});
            assert_eq!(is_running_and_genuine(&pod), expected);
        }
    }
}

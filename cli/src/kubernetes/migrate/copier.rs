//! The copy pod, which mounts the old and the new volume, and the `cairn copy` process in it.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};

use cairn_api::units::ByteSize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::protocol::{Pass, Report};
use super::sectors::{self, Sizes};
use super::session::Session;
use super::{encryption, plan, trusted};
use crate::args::MigrateArgs;
use crate::error::CliError;
use crate::kubernetes::kubectl::{Kubectl, cannot_run, is_ready, items, name, obstacle, parse, text};
use crate::progress::ByteBar;

const COMMAND: [&str; 4] = ["cairn", "copy", "/source", "/target"];

pub(super) struct Copier<'a> {
    session: &'a Session,
    exec: Child,
}

/// The copy pod's manifest. It runs as root to preserve file owners, within the baseline Pod Security Standard. Its
/// main process only waits for input.
fn pod(claim: &Value, driver: &Value, users: &[Value]) -> Value {
    let own: String = plan::temporary_name(claim);
    let mut container: Value = json!({
        "name": "copy", "image": driver["spec"]["containers"][0]["image"], "imagePullPolicy": "IfNotPresent",
        "command": COMMAND, "stdin": true,
        "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}},
    });
    if plan::is_block(claim) {
        container["volumeDevices"] =
            json!([{"name": "source", "devicePath": "/source"}, {"name": "target", "devicePath": "/target"}]);
    } else {
        container["volumeMounts"] = json!([
            {"name": "source", "mountPath": "/source", "readOnly": true},
            {"name": "target", "mountPath": "/target"},
        ]);
    }
    let mut spec: Value = json!({
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "automountServiceAccountToken": false,
        "tolerations": [{"operator": "Exists", "effect": "NoSchedule"}], "containers": [container],
        "volumes": [
            {"name": "source", "persistentVolumeClaim": {"claimName": name(claim)}},
            {"name": "target", "persistentVolumeClaim": {"claimName": own}},
        ],
    });
    if let Some(user) = users.iter().find(|pod| pod["status"]["phase"] == "Running") {
        let node: Value = json!({"key": "metadata.name", "operator": "In", "values": [user["spec"]["nodeName"]]});
        spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
            json!({"nodeSelectorTerms": [{"matchFields": [node]}]});
        // With a different SELinux label, the files would be relabelled under the running pod.
        spec["securityContext"]["seLinuxOptions"] = user["spec"]["securityContext"]["seLinuxOptions"].clone();
    }
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": own}, "spec": spec})
}

/// Removes the old volume from the copy pod's manifest.
fn without_source(mut pod: Value) -> Value {
    for list in ["volumes", "containers/0/volumeMounts", "containers/0/volumeDevices"] {
        if let Some(Value::Array(volumes)) = pod.pointer_mut(&format!("/spec/{list}")) {
            volumes.retain(|volume| volume["name"] != "source");
        }
    }
    pod
}

/// The Secrets that are `given`, and those that the pods' specs and the service account in `holders` name.
fn pull_secrets(given: &[String], holders: &[&Value]) -> Value {
    let named = holders
        .iter()
        .flat_map(|holder| items(&holder["imagePullSecrets"]))
        .map(|secret| text(&secret["name"]));
    let names: BTreeSet<&str> = named.chain(given.iter().map(String::as_str)).collect();
    names.into_iter().map(|name| json!({"name": name})).collect()
}

/// Refuses a namespace that does not admit the pod, or in which it could not see the `trusted.*` attributes to keep. Changes nothing.
pub(super) fn check_admission(session: &Session, claim: &Value, users: &[Value]) -> Result<(), CliError> {
    let driver: Value = session.kubectl.pods_of("csi-node")?.swap_remove(0);
    // The test pod has another name and omits the old PVC, since an interrupted attempt may have left its pod and its
    // admission policy.
    let mut pod: Value = without_source(pod(claim, &driver, users));
    pod["metadata"]["name"] = json!(format!("{}-test", plan::temporary_name(claim)));
    trusted::check(&pod, trusted::are_kept(claim, &session.args), |pod| {
        let dry_run: [&str; 3] = ["create", "--dry-run=server", "--output=json"];
        parse(&session.kubectl.send(&dry_run, pod)?)
    })
}

/// The flags that let `cairn copy` drop metadata that the user has agreed to lose.
fn accepted_losses(args: &MigrateArgs) -> impl Iterator<Item = &'static str> {
    [
        args.ignore_system_attributes.then_some("--ignore-system-attributes"),
        args.ignore_inode_flags.then_some("--ignore-inode-flags"),
    ]
    .into_iter()
    .flatten()
}

/// Creates the temporary PVC and the copy pod, and waits until the pod runs.
fn launch(
    session: &Session,
    claim: &Value,
    class: &str,
    users: &[Value],
    shape: fn(Value) -> Value,
) -> Result<(), CliError> {
    let kubectl: &Kubectl = &session.kubectl;
    let driver: Value = kubectl.pods_of("csi-node")?.swap_remove(0);
    // Kubernetes adds the account's Secrets only to a pod that names none. No Secret is copied: tenants could read it.
    let account: Value = kubectl.get(&["serviceaccount", "default"])?;
    let mut holders: Vec<&Value> = vec![&driver["spec"], &account];
    holders.extend(users.iter().map(|pod| &pod["spec"]));
    let mut pod: Value = shape(pod(claim, &driver, users));
    pod["spec"]["imagePullSecrets"] = pull_secrets(&session.args.pull_secret, &holders);
    let keeps_trusted: bool = trusted::are_kept(claim, &session.args);
    if keeps_trusted {
        pod = trusted::with_capability(pod);
    }
    kubectl.send(&["apply"], &plan::temporary(claim, class, &session.args))?;
    kubectl.send(&["create"], &pod)?;
    session.until(&format!("pod {} runs", name(&pod)), || {
        let pod: Value = kubectl.get(&["pod", name(&pod)])?;
        if is_ready(&pod) {
            Ok(true)
        } else {
            Err(CliError::failed(obstacle(&pod), ""))
        }
    })?;
    if keeps_trusted {
        trusted::check_answer(ask(session, claim, trusted::QUESTION)?)?;
    }
    Ok(())
}

/// Runs `cairn copy` with the query flag `question` in the copy pod, and parses its answer.
fn ask<T: DeserializeOwned>(session: &Session, claim: &Value, question: &str) -> Result<Option<T>, CliError> {
    let pod: [&str; 2] = [&plan::temporary_name(claim), "--container=copy"];
    sectors::ask(session, &pod, question, ["/source", "/target"])
}

pub(super) fn sector_sizes(session: &Session, claim: &Value) -> Sizes {
    ask(session, claim, sectors::QUESTION)
        .ok()
        .flatten()
        .unwrap_or_default()
}

/// Tests that the copy pod can start, while the PVC's only pod keeps running. Returns the new volume's sector size.
pub(super) fn rehearse(
    session: &Session,
    claim: &Value,
    class: &str,
    users: &[Value],
) -> Result<Option<u32>, CliError> {
    let is_encrypted: Option<bool> = sectors::ask_of_volume_in_use(session, claim, users, encryption::QUESTION);
    encryption::check_device(session, class, is_encrypted)?;
    session.say("starting the copy pod with the new volume alone, as a test");
    launch(session, claim, class, users, without_source)?;
    let [_, new]: Sizes = sector_sizes(session, claim);
    session.remove("pod", &plan::temporary_name(claim)).map(|()| new)
}

impl<'a> Copier<'a> {
    /// Starts the copy pod on the node of the PVC's pods. Data that an earlier attempt has copied is reused.
    pub(super) fn start(session: &'a Session, claim: &Value, class: &str, users: &[Value]) -> Result<Self, CliError> {
        session.say("starting the copy pod");
        launch(session, claim, class, users, std::convert::identity)?;
        encryption::check_device(session, class, ask(session, claim, encryption::QUESTION)?)?;
        let exec = session
            .kubectl
            .command(&[
                "exec",
                "--stdin",
                "--container=copy",
                &plan::temporary_name(claim),
                "--",
            ])
            .args(COMMAND)
            .args(accepted_losses(&session.args))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        Ok(Self {
            session,
            exec: exec.map_err(|error| cannot_run(&error))?,
        })
    }

    pub(super) fn pass(&mut self, pass: Pass) -> Result<(), CliError> {
        let broken = || CliError::failed("the connection to the copy pod has ended", "");
        let (input, output) = self
            .exec
            .stdin
            .as_mut()
            .zip(self.exec.stdout.as_mut())
            .ok_or_else(broken)?;
        writeln!(input, "{}", json!(pass)).map_err(|_| broken())?;
        let bar = ByteBar::start(0, "listing");
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            self.session.go_on()?;
            match serde_json::from_str(&line).map_err(|_| broken())? {
                Report::Progress(what, done, all) => bar.say(&what, done, all),
                Report::Failed(why) => {
                    return Err(CliError::failed(why, "if the new volume is full, give a larger --size"));
                }
                Report::Unsupported(why) => {
                    let remedy: &str = "remove it, or use a ReadWriteOnce PVC, with XFS for large attributes: a ReadWriteMany volume stores none; or accept the loss with --ignore-system-attributes, --ignore-trusted-attributes or --ignore-inode-flags";
                    return Err(CliError::failed(why, remedy));
                }
                Report::Done(bytes) => {
                    drop(bar);
                    self.session.say(&format!(
                        "{} copied and verified, {}",
                        ByteSize(bytes),
                        if pass == Pass::Live { "so far" } else { "which is all" }
                    ));
                    return Ok(());
                }
            }
        }
        Err(broken())
    }
}

impl Drop for Copier<'_> {
    fn drop(&mut self) {
        // Errors are ignored, since the process may have exited already.
        let _ = self.exec.kill();
        let _ = self.exec.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rehearsal_has_the_new_volume_alone() {
        for mode in ["Block", "Filesystem"] {
            let claim: Value = json!({"metadata": {"name": "db", "uid": "u"}, "spec": {"volumeMode": mode}});
            let spec: String = without_source(pod(&claim, &Value::Null, &[]))["spec"].to_string();
            let count = |name: &str| spec.matches(&format!(r#""name":"{name}""#)).count();
            assert_eq!((count("source"), count("target")), (0, 2), "{spec}");
        }
    }

    #[test]
    fn each_pull_secret_is_named_once() {
        let holder: Value = json!({"imagePullSecrets": [{"name": "a"}, {"name": "b"}]});
        let all: Value = pull_secrets(&["b".to_owned(), "c".to_owned()], &[&holder, &Value::Null]);
        assert_eq!(all, json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]));
    }
}

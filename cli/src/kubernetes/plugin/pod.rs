//! Finds a responsive Cairn pod with staggered, concurrent probes. A pod's status is not enough: Kubernetes takes most of a minute to
//! notice a failed node, which is just when users run commands.

use std::io::Read as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::{Kubectl, cannot_run, name, text};

/// After this long without an answer, the next pod is probed in parallel.
const STAGGER: Duration = Duration::from_secs(3);
/// How long to wait for an answer once all pods have been probed.
const TIMEOUT: Duration = Duration::from_secs(20);
const TRIED_MAX: usize = 8;
const ON_BEHALF_OF: &str = "--on-behalf-of";

pub(crate) struct Pod {
    pub(super) kubectl: Kubectl,
    pub(super) name: String,
    /// The Kubernetes user, who is passed on for the audit log.
    user: Option<String>,
}

impl Pod {
    pub(crate) fn find(kubectl: &Kubectl, component: &str, names_user: bool) -> Result<Self, CliError> {
        let pods: Vec<Value> = kubectl.pods_of(component)?;
        let mut pods: Vec<Self> = Vec::from_iter(pods.iter().take(TRIED_MAX).map(|pod| Self {
            kubectl: kubectl.clone().in_namespace(text(&pod["metadata"]["namespace"])),
            name: name(pod).to_owned(),
            user: None,
        }));
        let (user, mut probes): (Option<Value>, Vec<Child>) = (
            names_user.then(|| kubectl.json(&["auth", "whoami"]).ok()).flatten(),
            Vec::new(),
        );
        let ((answer, answers), mut refusal) = (mpsc::channel(), String::new());
        let mut found: Option<usize> = None;
        let mut waiting: usize = 0;
        while found.is_none() && (probes.len() < pods.len() || waiting > 0) {
            if let Some(pod) = pods.get(probes.len()) {
                probes.push(pod.probe(probes.len(), answer.clone())?);
                waiting += 1;
            }
            let is_last: bool = probes.len() == pods.len();
            match answers.recv_timeout(if is_last { TIMEOUT } else { STAGGER }) {
                Ok((index, Ok(()))) => found = Some(index),
                Ok((_, Err(why))) => (waiting, refusal) = (waiting - 1, format!(": {why}")),
                Err(_) if is_last => break,
                Err(_) => {}
            }
        }
        for mut probe in probes {
            // Errors are ignored, since most probes have exited already.
            let _ = probe.kill().and_then(|()| probe.wait());
        }
        let what: String = format!("no {component} pod of Cairn runs a command{refusal}");
        let index: usize = found.ok_or_else(|| CliError::new(Kind::Unavailable, what, "kubectl get cairn -o wide"))?;
        let user: Option<&str> = user
            .as_ref()
            .and_then(|user| user["status"]["userInfo"]["username"].as_str());
        Ok(Self {
            user: user.map(str::to_owned),
            ..pods.swap_remove(index)
        })
    }

    /// Runs `cairn --help` in the pod, and sends to `answer` either success or kubectl's error.
    fn probe(&self, index: usize, answer: Sender<(usize, Result<(), String>)>) -> Result<Child, CliError> {
        let started = self
            .cairn(false)
            .arg("--help")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child: Child = started.map_err(|error| cannot_run(&error))?;
        let pipes = child.stdout.take().zip(child.stderr.take());
        thread::spawn(move || {
            let (mut help, mut complaint): (String, String) = Default::default();
            // A read error counts as no output. The send may fail, since the receiver may have stopped waiting.
            let _ = pipes
                .map(|(mut out, mut error)| out.read_to_string(&mut help).and(error.read_to_string(&mut complaint)));
            let why = || complaint.lines().last().unwrap_or("it produced no output").to_owned();
            let _ = answer.send((index, (!help.is_empty()).then_some(()).ok_or_else(why)));
        });
        Ok(child)
    }

    /// A command that runs `cairn` in this pod. The caller adds the arguments.
    pub(crate) fn cairn(&self, has_input: bool) -> Command {
        let mut command: Command = self.kubectl.command(&[
            "exec",
            "--quiet",
            &format!("--stdin={has_input}"),
            &self.name,
            "--",
            "cairn",
        ]);
        command.args(self.user.iter().map(|user| format!("{ON_BEHALF_OF}={user}")));
        command
    }
}

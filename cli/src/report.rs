//! `cairn report`: collects a support bundle in one archive.
//!
//! It runs a fixed list of commands. The control API returns no keys or tokens, Kubernetes is never asked for Secrets or ConfigMaps, and
//! the rest is [redacted](crate::redact). Parts that fail are listed in the archive, because a cluster that needs a report may be partly down.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, Output as Ran, Stdio};
use std::time::UNIX_EPOCH;

use cairn_tls::pem;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;

use crate::args::{GlobalArgs, ReportArgs};
use crate::error::CliError;
use crate::kubernetes::kubectl::{Kubectl, name};
use crate::kubernetes::plugin::{self, pod::Pod};
use crate::output::Output;
use crate::progress::StepBar;
use crate::redact::Redactor;
use crate::views::ReportView;

/// The report's files from the engines, each with the `cairn` arguments that print it.
const OF_ENGINES: [(&str, &str); 8] = [
    ("version.txt", "--version"),
    ("status.txt", "cluster status"),
    ("cluster.json", "cluster status -o json"),
    ("nodes.json", "node list -o json"),
    ("pools.json", "disk pools -o json"),
    ("snapshots.json", "snapshot list -o json"),
    ("keys.json", "key status -o json"),
    ("changes.json", "audit --limit 1000 -o json"),
];
/// The report's files from Kubernetes, each with the `kubectl` arguments that print it in Cairn's namespace. Resources
/// are fetched as JSON, redacted, and stored as YAML.
const OF_KUBERNETES: [(&str, &str); 7] = [
    ("version.txt", "version"),
    ("nodes.txt", "get nodes -o wide"),
    (
        "resources.yaml",
        "get cairn,volumes.cairn.storage --all-namespaces -o json",
    ),
    ("driver.yaml", "get csidriver csi.cairn.storage -o json"),
    (
        "pods.txt",
        "get pods,daemonsets,deployments,poddisruptionbudgets -o wide --selector=app.kubernetes.io/name=cairn",
    ),
    ("events.txt", "get events --sort-by=.lastTimestamp"),
    (
        "warnings.txt",
        "get events --all-namespaces --field-selector=type=Warning,involvedObject.apiVersion=cairn.storage/v1alpha1",
    ),
];
/// The flags of `kubectl logs`: all containers, with a timeout so that a dead node cannot stall the report.
const LOGS: [&str; 6] = [
    "--all-containers",
    "--prefix",
    "--timestamps",
    "--tail=2000",
    "--ignore-errors",
    "--request-timeout=10s",
];

/// Files by their names, each with the command that prints it.
type Parts = Vec<(String, Command)>;

fn of_engines(cairn: impl Fn() -> Command) -> Parts {
    let part = |(file, words): &(&str, &str)| {
        let mut command: Command = cairn();
        command.args(words.split(' '));
        ((*file).to_owned(), command)
    };
    OF_ENGINES.iter().map(part).collect()
}

fn of_kubernetes(global: &GlobalArgs, missing: &mut Vec<String>) -> Result<Parts, CliError> {
    let kubectl: Kubectl = Kubectl::new(global).pinned();
    let own: Kubectl = kubectl.clone().in_namespace(&kubectl.own_namespace()?);
    let mut parts: Parts = match Pod::find(&kubectl, "engine", false) {
        Ok(pod) => of_engines(|| pod.cairn(false)),
        Err(error) => {
            missing.push(format!("what the engines say: {}", error.what));
            Vec::new()
        }
    };
    parts.extend(OF_KUBERNETES.map(|(file, words)| {
        (
            format!("kubernetes/{file}"),
            own.command(&Vec::from_iter(words.split(' '))),
        )
    }));
    for pod in own.list(&["pods", "--selector=app.kubernetes.io/name=cairn"])? {
        let logs = |more: &[&str]| own.command(&[&["logs", name(&pod)], &LOGS[..], more].concat());
        parts.push((format!("logs/{}.log", name(&pod)), logs(&[])));
        if crate::kubernetes::kubectl::items(&pod["status"]["containerStatuses"])
            .iter()
            .any(|status| status["restartCount"] != 0)
        {
            parts.push((format!("logs/{}.previous.log", name(&pod)), logs(&["--previous"])));
        }
    }
    Ok(parts)
}

pub(crate) fn run(global: &GlobalArgs, args: &ReportArgs) -> Result<(), CliError> {
    let cannot_write = |error: io::Error| {
        CliError::failed(
            format!("cannot write {}: {error}", args.file.display()),
            "name another --file",
        )
    };
    let mut view = ReportView {
        file: args.file.display().to_string(),
        ..ReportView::default()
    };
    let parts: Parts = if plugin::is_active() {
        of_kubernetes(global, &mut view.missing)?
    } else {
        let program = std::env::current_exe().map_err(|error| CliError::failed(error.to_string(), ""))?;
        of_engines(|| {
            let mut command = Command::new(&program);
            command.args(global.flags());
            command
        })
    };
    let file: File =
        pem::open_private(File::options().write(true).create_new(true), &args.file).map_err(cannot_write)?;
    write(file, parts, &mut view).map_err(cannot_write)?;
    Output(global.output).show(&view)
}

/// Runs the commands, and returns the files' names and redacted contents.
fn collect(parts: Parts, view: &mut ReportView) -> io::Result<Vec<(String, String)>> {
    let (mut files, mut redactor): (Vec<(String, String)>, Redactor) = Default::default();
    let (bar, all): (StepBar, u64) = (StepBar::start(), parts.len() as u64);
    for (done, (name, mut command)) in (0..).zip(parts) {
        bar.say(done, all, &name);
        let Ran { status, stdout, stderr } = command.stdin(Stdio::null()).output()?;
        let are_resources: bool = Path::new(&name)
            .extension()
            .is_some_and(|extension| extension == "yaml");
        let content: Option<String> = if are_resources {
            // What cannot be parsed cannot be redacted, and is left out.
            serde_json::from_slice::<Value>(&stdout).ok().and_then(|mut resources| {
                redactor.resources(&mut resources);
                serde_saphyr::to_string(&resources).ok()
            })
        } else {
            (status.success() || !stdout.is_empty()).then(|| String::from_utf8_lossy(&stdout).into_owned())
        };
        if !status.success() || content.is_none() {
            let stderr = String::from_utf8_lossy(&stderr);
            view.missing
                .push(format!("{name}: {}", stderr.lines().next().unwrap_or_default()));
        }
        if let Some(content) = content {
            view.files.push(name.clone());
            files.push((name, content));
        }
    }
    if !view.missing.is_empty() {
        files.push(("missing.txt".to_owned(), view.missing.join("\n")));
    }
    Ok(files
        .into_iter()
        .map(|(name, content)| (name, redactor.text(&content)))
        .collect())
}

fn write(file: File, parts: Parts, view: &mut ReportView) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, content) in collect(parts, view)? {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        archive.append_data(&mut header, format!("cairn-report/{name}"), content.as_bytes())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}

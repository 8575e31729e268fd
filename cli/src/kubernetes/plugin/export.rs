//! `kubectl cairn disk export`: reads a node's disk in a pod of its own, and stores the image on this machine.
//!
//! The pod is a copy of the engines' template, so it has the node's devices, its catalogue and the master keys, and needs no engine
//! that works. If one has the disk open, the export waits for its lock while the engine's pod is deleted. The next engine finds the
//! disk in use, and is restarted once more at the end.
//!
//! `kubectl exec` exits with 0 when its connection breaks, and may drop the output that is under way when the command ends. So an image
//! counts only if the export has reported its size and that many bytes have arrived, and the export lingers until then.

use std::io::{BufRead as _, BufReader, Read};
use std::process::{Child, ChildStdin, ExitCode, ExitStatus, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;

use cairn_client::disks::EXPORT_WAITING_MARKER;
use serde_json::{Value, json};

use super::image::Image;
use crate::args::{DiskExportArgs, GlobalArgs};
use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::{Kubectl, cannot_run, name, obstacle, text};
use crate::output::{Output, remark};

/// The pod that reads the disk. Dropping this deletes the pod.
struct Reader {
    kubectl: Kubectl,
    node: String,
    pod: String,
    may_stop_engine: bool,
}

/// Lets the export end, by closing its input, once all of the image has arrived.
struct Arrival {
    input: Option<ChildStdin>,
    size_bytes: Option<u64>,
    received_bytes: u64,
}

impl Arrival {
    fn note(shared: &Mutex<Self>, change: impl FnOnce(&mut Self)) {
        let own: &mut Self = &mut shared.lock().unwrap_or_else(PoisonError::into_inner);
        change(own);
        if own
            .size_bytes
            .is_some_and(|size_bytes| size_bytes <= own.received_bytes)
        {
            own.input = None;
        }
    }
}

pub(super) fn run(kubectl: &Kubectl, global: &GlobalArgs, args: &DiskExportArgs) -> Result<ExitCode, CliError> {
    let place: String = args.path.to_string_lossy().into_owned();
    let (node, path): (&str, &str) = place.split_once(":/").ok_or_else(|| {
        CliError::new(
            Kind::Usage,
            format!("'{place}' does not name a node's disk"),
            "write NODE:PATH, such as node-b:/dev/sdb; `kubectl cairn disk list` shows both",
        )
    })?;
    let mut image: Option<Image> = args
        .file
        .as_deref()
        .map(|file| Image::create(file, args.force))
        .transpose()?;
    let volume: Option<String> = match &args.volume {
        Some(word) => Some(volume_of(kubectl, global.claims_in.as_deref(), word)?),
        None => None,
    };
    let is_json: bool = Output(global.output).is_json();
    let words: Vec<String> = words(args, &format!("/{path}"), volume, is_json);
    outlive_interrupts();
    let reader: Reader = Reader::start(kubectl, node, args.stop_engine)?;
    let (status, result): (ExitStatus, Option<Value>) = reader.export(&words, image.as_mut())?;
    let code: u8 = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    match (image, result) {
        (Some(image), Some(result)) => image.finish(result, is_json)?,
        (Some(_), None) if code == 0 => {
            return Err(CliError::failed("the connection to the pod broke", "run it again"));
        }
        _ => {}
    }
    Ok(ExitCode::from(code))
}

/// Resolves a PVC to its volume through Kubernetes, since no engine may be running. Any other name is returned
/// unchanged.
fn volume_of(kubectl: &Kubectl, namespace: Option<&str>, word: &str) -> Result<String, CliError> {
    let (claim, snapshot): (&str, &str) = word.split_at(word.find('@').unwrap_or(word.len()));
    let Some((namespace, claim)) = claim.split_once('/').or(namespace.zip(Some(claim))) else {
        return Ok(word.to_owned());
    };
    let found: Value = kubectl.get(&["pvc", "--namespace", namespace, claim])?;
    let volume: Value = match found["spec"]["volumeName"].as_str() {
        Some(volume) => kubectl.get(&["pv", volume])?,
        None => Value::Null,
    };
    match volume["spec"]["csi"]["volumeHandle"].as_str() {
        Some(handle) => Ok(format!("name:{handle}{snapshot}")),
        None => Err(CliError::new(
            Kind::NotFound,
            format!("there is no bound PVC '{namespace}/{claim}'"),
            "name the volume itself: without VOLUME and FILE, the command lists those of the disk",
        )),
    }
}

/// The `cairn disk export` command line that runs in the pod.
fn words(args: &DiskExportArgs, path: &str, volume: Option<String>, is_json: bool) -> Vec<String> {
    let catalogues = args.catalogue.iter().map(|path| ("catalogue", path));
    let files = catalogues
        .chain(args.config.iter().map(|path| ("config", path)))
        .chain(args.master_keys.iter().map(|path| ("master-keys", path)));
    let mut words: Vec<String> = ["cairn", "disk", "export", path].map(str::to_owned).into();
    words.extend(files.map(|(flag, path)| format!("--{flag}={}", path.display())));
    words.extend(args.region.map(|region| format!("--region={region}")));
    words.extend(args.as_stored.then(|| "--as-stored".to_owned()));
    words.extend((args.stop_engine || args.wait).then(|| "--wait".to_owned()));
    words.extend((is_json || volume.is_some()).then(|| "--output=json".to_owned()));
    words.extend(
        volume
            .into_iter()
            .flat_map(|volume| ["--linger".to_owned(), "--".to_owned(), volume, "-".to_owned()]),
    );
    words
}

/// Catches Ctrl-C, so that it ends only `kubectl`, and this process can clean up.
fn outlive_interrupts() {
    thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(tokio::signal::ctrl_c())
    });
}

/// The export pod's manifest: the engines' template without the engine and without its labels. Its main process only
/// waits for input.
fn pod(engines: &Value, node: &str) -> Value {
    let template: &Value = &engines["spec"]["template"];
    let mut spec: Value = template["spec"].clone();
    for (key, value) in [
        ("nodeName", json!(node)),
        ("affinity", Value::Null),
        // The other containers manage the engine's certificate.
        ("initContainers", Value::Null),
        ("containers", json!([template["spec"]["containers"][0]])),
        ("restartPolicy", json!("Never")),
        ("terminationGracePeriodSeconds", json!(1)),
    ] {
        spec[key] = value;
    }
    for (key, value) in [
        ("command", json!(["cairn", "copy", "/source", "/target"])),
        ("stdin", json!(true)),
        ("readinessProbe", Value::Null),
        ("resources", json!({})),
    ] {
        spec["containers"][0][key] = value;
    }
    json!({"apiVersion": "v1", "kind": "Pod", "spec": spec, "metadata": {
        "generateName": "cairn-export-",
        "labels": {"app.kubernetes.io/name": "cairn", "app.kubernetes.io/component": "export"},
        "annotations": template["metadata"]["annotations"],
    }})
}

impl Reader {
    fn start(kubectl: &Kubectl, node: &str, may_stop_engine: bool) -> Result<Self, CliError> {
        let kubectl: Kubectl = kubectl.clone().in_namespace(&kubectl.own_namespace()?);
        if kubectl.get(&["node", node])?.is_null() {
            return Err(CliError::new(
                Kind::NotFound,
                format!("there is no node '{node}'"),
                "kubectl get nodes",
            ));
        }
        let engines: Value = kubectl.json(&["get", "daemonset", "cairn-engine"])?;
        let created: String = kubectl.send(&["create", "--output=jsonpath={.metadata.name}"], &pod(&engines, node))?;
        let reader: Self = Self {
            kubectl,
            node: node.to_owned(),
            pod: created.trim().to_owned(),
            may_stop_engine,
        };
        let wait: [&str; 5] = ["wait", "pod", &reader.pod, "--for=condition=Ready", "--timeout=5m"];
        if reader.kubectl.run(&wait).is_err() {
            let pod: Value = reader.kubectl.get(&["pod", &reader.pod])?;
            return Err(CliError::new(
                Kind::Unavailable,
                format!("no pod starts on node {node}: {}", obstacle(&pod)),
                "attach the disk to another machine, and run `cairn disk export` there",
            ));
        }
        Ok(reader)
    }

    /// Runs the export in the pod. Returns its exit status, and its JSON result if it has written a complete image.
    fn export(&self, words: &[String], image: Option<&mut Image>) -> Result<(ExitStatus, Option<Value>), CliError> {
        let mut exec: Child = self
            .kubectl
            .command(&["exec", "--quiet", "--stdin", &self.pod, "--"])
            .args(words)
            .stdin(Stdio::piped())
            .stdout(if image.is_some() {
                Stdio::piped()
            } else {
                Stdio::inherit()
            })
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| cannot_run(&error))?;
        let (bytes, messages) = (exec.stdout.take(), exec.stderr.take());
        let arrival: Mutex<Arrival> = Mutex::new(Arrival {
            input: exec.stdin.take(),
            size_bytes: None,
            received_bytes: 0,
        });
        let count = |bytes: u64| Arrival::note(&arrival, |own| own.received_bytes = bytes);
        let (stored, result): (Result<(), CliError>, Option<Value>) = thread::scope(|scope| {
            let listening = scope.spawn(|| messages.and_then(|messages| self.listen(messages, &arrival)));
            let stored: Result<(), CliError> = image
                .zip(bytes)
                .map_or(Ok(()), |(image, bytes)| image.receive(bytes, count));
            if stored.is_err() {
                // Errors are ignored, since the process may have exited already.
                let _ = exec.kill();
            }
            (stored, listening.join().unwrap_or_default())
        });
        let status: ExitStatus = exec.wait().map_err(|error| cannot_run(&error))?;
        stored.map(|()| (status, result))
    }

    /// Relays the export's stderr, except for the JSON result, which is returned. With `--stop-engine`, restarts the
    /// engine when the export waits for the disk.
    fn listen(&self, messages: impl Read, arrival: &Mutex<Arrival>) -> Option<Value> {
        let mut result: Option<Value> = None;
        let mut lines = BufReader::new(messages).lines().map_while(Result::ok);
        while let Some(line) = lines.next() {
            if line == "{" {
                let fields: String = lines.by_ref().take_while(|line| line != "}").collect();
                result = serde_json::from_str(&format!("{{{fields}}}")).ok();
                let size_bytes: Option<u64> = result.as_ref().and_then(|result| result["size_bytes"].as_u64());
                Arrival::note(arrival, |own| own.size_bytes = size_bytes.or(Some(0)));
                continue;
            }
            remark(&line);
            if self.may_stop_engine && line.starts_with(EXPORT_WAITING_MARKER) {
                self.restart_engine();
            }
        }
        result
    }

    fn restart_engine(&self) {
        let labels: &str = "--selector=app.kubernetes.io/name=cairn,app.kubernetes.io/component=engine";
        let restarted: Result<(), CliError> = self.kubectl.list(&["pods", labels]).and_then(|pods| {
            let mut own = pods.iter().filter(|pod| text(&pod["spec"]["nodeName"]) == self.node);
            own.try_for_each(|pod| self.kubectl.delete("pod", name(pod)))
        });
        match restarted {
            Ok(()) => remark(&format!("Restarting the engine on {}.", self.node)),
            Err(error) => remark(&format!(
                "warning: delete the engine's pod on {}: {}",
                self.node, error.what
            )),
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // This waits for the deletion, because the disk is free only when the pod has ended.
        if let Err(error) = self.kubectl.run(&["delete", "pod", &self.pod, "--timeout=1m"]) {
            remark(&format!("warning: delete the pod {}: {}", self.pod, error.what));
        }
        // The engine is restarted even if the disk was free at first: it may have started meanwhile, and found the disk
        // in use.
        if self.may_stop_engine {
            self.restart_engine();
        }
    }
}

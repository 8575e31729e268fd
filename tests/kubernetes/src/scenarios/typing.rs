//! Runs a user's commands, and retries them while the API server starts.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::Tool;

use super::installation::NAMESPACE;
use crate::cluster::Cluster;
pub(crate) use crate::cluster::calmly;

/// How long an API server may need to answer again, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

impl Cluster {
    /// Runs `kubectl` until it works, and returns what it prints.
    pub(crate) fn typed_words(&self, args: &[&str]) -> Result<String> {
        let what = format!("kubectl {}", args.join(" "));
        let ran = eventually(&what, || self.kubectl().args(args).ok())?;
        Ok(ran.stdout.trim().to_owned())
    }

    /// The same for a line whose words have no spaces.
    pub(crate) fn typed(&self, line: &str) -> Result<String> {
        self.typed_words(&line.split(' ').collect::<Vec<&str>>())
    }

    /// Applies a manifest, which is kept as `NAME.yaml`.
    pub(crate) fn apply(&self, name: &str, manifest: &str) -> Result<()> {
        let path = self.commands().join(format!("{name}.yaml"));
        fs::write(&path, manifest)?;
        self.typed_words(&["apply", "-f", &path.display().to_string()])?;
        Ok(())
    }

    /// Deletes what such a manifest has made, without waiting for it.
    pub(crate) fn delete(&self, name: &str) -> Result<()> {
        let path = self.commands().join(format!("{name}.yaml")).display().to_string();
        let flags: [&str; 3] = ["--wait=false", "--ignore-not-found", "--grace-period=1"];
        self.typed_words(&[&["delete", "-f", &path], &flags[..]].concat())?;
        Ok(())
    }

    /// Fields of `KIND/NAME`, by a JSONPath template.
    pub(crate) fn get(&self, object: &str, path: &str) -> Result<String> {
        self.typed_words(&["get", object, "-o", &format!("jsonpath={path}")])
    }

    /// Waits until they read so.
    pub(crate) fn await_fields(&self, object: &str, path: &str, expected: &str) -> Result<()> {
        eventually(&format!("{path} of {object} is '{expected}'"), || {
            let found: String = self.get(object, path)?;
            ensure!(found == expected, "it is '{found}'");
            Ok(())
        })
    }

    /// Repeats [`Self::typed`] until it prints `expected`.
    pub(crate) fn await_output(&self, what: &str, line: &str, expected: &str) -> Result<()> {
        eventually(what, || {
            let found: String = self.typed(line)?;
            ensure!(found == expected, "`kubectl {line}` prints {found:?}");
            Ok(())
        })
    }

    /// Fields of the list of a component's pods, by a JSONPath template without spaces.
    pub(crate) fn get_component(&self, component: &str, path: &str) -> Result<String> {
        let selector: String = format!("app.kubernetes.io/component={component}");
        self.typed(&format!("get pods -n {NAMESPACE} -l {selector} -o jsonpath={path}"))
    }

    /// Scales one of Cairn's Deployments.
    pub(crate) fn scale(&self, component: &str, replicas: u8) -> Result<()> {
        let line: String = format!("scale -n {NAMESPACE} deployment/cairn-{component} --replicas={replicas}");
        self.typed(&line).map(drop)
    }

    /// Runs a script in a pod, with retries, and returns what it prints.
    pub(crate) fn exec(&self, pod: &str, script: &str) -> Result<String> {
        self.typed_words(&["exec", pod, "--", "sh", "-c", script])
    }

    /// Changes fields of the spec of `KIND/NAME`.
    pub(crate) fn patch_spec(&self, object: &str, spec: &str) -> Result<()> {
        let patch: String = format!(r#"{{"spec":{spec}}}"#);
        self.typed_words(&["patch", object, "--type=merge", "--patch", &patch])?;
        Ok(())
    }

    /// Runs a shell's line as root on a node, and returns what it prints.
    pub(crate) fn run_on(&self, node: &str, line: &str) -> Result<String> {
        let words: Vec<String> = self.on_node(node)?;
        let shell: Tool = Tool::new(&words[0]).args(&words[1..]).args(["sh", "-ec", line]);
        Ok(shell.ok()?.stdout)
    }
}

/// Waits for something that may take minutes.
pub(crate) fn eventually<T>(what: &str, probe: impl FnMut() -> Result<T>) -> Result<T> {
    calmly(what, TIMEOUT * 5, probe)
}

//! The hooks that a pod's annotations name.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use cairn_api::units::parse_time;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

const PRE: &str = "cairn.storage/pre-snapshot";
const POST: &str = "cairn.storage/post-snapshot";
const CONTAINER: &str = "cairn.storage/hook-container";
const TIMEOUT: &str = "cairn.storage/hook-timeout";
const ON_ERROR: &str = "cairn.storage/hook-on-error";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Spec {
    pub(super) pre: Vec<String>,
    pub(super) post: Vec<String>,
    pub(super) container: String,
    pub(super) timeout: Duration,
}

pub(super) fn has_hooks(pod: &Pod) -> bool {
    [PRE, POST].iter().any(|key| pod.annotations().contains_key(*key))
}

/// Whether the snapshot is taken although the pod's hook has failed.
pub(super) fn is_optional(pod: &Pod) -> bool {
    pod.annotations().get(ON_ERROR).is_some_and(|value| value == "continue")
}

impl Spec {
    pub(super) fn of(pod: &Pod) -> Result<Self> {
        let get = |key: &str| pod.annotations().get(key).map(|value| value.trim());
        let command = |key: &str| match get(key) {
            None => Ok(Vec::new()),
            // Only a bracket with a quote must be a JSON array, because a shell's `[` test also begins with a bracket.
            Some(text) if text.starts_with("[\"") || text.starts_with("['") => {
                serde_json::from_str(text).with_context(|| format!("{key} is not a JSON array of strings"))
            }
            Some(text) => {
                Ok(serde_json::from_str(text).unwrap_or_else(|_| ["sh", "-c", text].map(str::to_owned).into()))
            }
        };
        if let Some(other) = get(ON_ERROR).filter(|value| !["fail", "continue"].contains(value)) {
            bail!("{ON_ERROR} is '{other}': use 'fail' or 'continue'");
        }
        let timeout: &str = get(TIMEOUT).unwrap_or("30s");
        let timeout: Duration = parse_time(timeout)
            .filter(|time| (1..=300).contains(&time.as_secs()))
            .with_context(|| format!("{TIMEOUT} is '{timeout}': use 1s to 5m"))?;
        let containers = pod
            .spec
            .iter()
            .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let names: Vec<&str> = containers.map(|container| container.name.as_str()).collect();
        let container: &str = get(CONTAINER)
            .or(get("kubectl.kubernetes.io/default-container"))
            .or(names.first().copied())
            .unwrap_or_default();
        ensure!(
            names.contains(&container),
            "{CONTAINER} is '{container}': use one of {}",
            names.join(", ")
        );
        Ok(Self {
            pre: command(PRE)?,
            post: command(POST)?,
            container: container.to_owned(),
            timeout,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn with(key: &str, value: &str) -> Result<Spec> {
        Spec::of(&serde_json::from_value(
            json!({"metadata": {"annotations": {key: value}}, "spec": {"containers": [{"name": "db"}]}}),
        )?)
    }

    #[test]
    fn a_command_is_an_array_or_a_script() {
        assert_eq!(with(PRE, "[ \"a\", \"b c\" ]\n").unwrap().pre, ["a", "b c"]);
        assert_eq!(
            with(POST, "[ -f x ] && rm x").unwrap().post,
            ["sh", "-c", "[ -f x ] && rm x"]
        );
    }

    #[test]
    fn a_wrong_annotation_is_named() {
        for (key, value) in [
            (PRE, "[\"a\","),
            (POST, "['a']"),
            (TIMEOUT, "6m"),
            (CONTAINER, "web"),
            (ON_ERROR, "Fail"),
        ] {
            assert!(with(key, value).unwrap_err().to_string().contains(key));
        }
    }
}

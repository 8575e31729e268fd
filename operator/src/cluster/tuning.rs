//! Turns `spec.engine` into lines of the engines' configuration, and into parts of their pods.
//!
//! What is not set leaves no trace, so an upgrade of the operator replaces no engine for it, and engines of earlier releases, which
//! refuse unknown keys, can still be pinned.

use serde_json::{Value, json};

use crate::crds::EngineSpec;

/// The engines' own default. It is written out because a pinned engine of 0.1.0 would wait for only two seconds.
const FULL_WAIT_S: u32 = 60;

fn lines<const N: usize>(settings: [(&str, Option<u32>); N], value: fn(u32) -> String) -> String {
    let line = |(key, number): (&str, Option<u32>)| Some(format!("{key} = {}\n", value(number?)));
    settings.into_iter().filter_map(line).collect()
}

/// The top-level keys of the engine's TOML configuration.
pub(super) fn top_level(spec: &EngineSpec) -> String {
    let settings = [
        ("full_wait_s", spec.full_wait_seconds.or(Some(FULL_WAIT_S))),
        ("lost_after_s", spec.lost_after_seconds),
        ("balance_after_s", spec.balance_after_seconds),
        ("follow_after_s", spec.follow_after_seconds),
        ("bin_retention_s", spec.bin_retention_seconds),
        ("overcommit_percent", spec.overcommit_percent),
    ];
    lines(settings, |number| number.to_string())
}

/// The remaining keys of the configuration's `[log]` section, and the sections that follow it.
pub(super) fn after_log(spec: &EngineSpec) -> String {
    let format: Option<String> = spec
        .log_format
        .as_ref()
        .map(|name| format!("format = {}\n", json!(name)));
    let sizes = [
        ("scrub_rate", spec.scrub_rate_mib),
        ("flatten_rate", spec.flatten_rate_mib),
        ("memory", spec.buffer_mib),
    ];
    let percents = [
        ("warning_percent", spec.warning_percent),
        ("alarm_percent", spec.alarm_percent),
    ];
    let mut disks: String = lines(sizes, |mib| format!("\"{mib}MiB\"")) + &lines(percents, |number| number.to_string());
    disks.extend(spec.discard.map(|is_on| format!("discard = {is_on}\n")));
    let heading: &str = if disks.is_empty() { "" } else { "\n[disk_defaults]\n" };
    format!("{}{heading}{disks}", format.unwrap_or_default())
}

/// Adds the user's labels, annotations and environment to a pod template, without overwriting existing entries.
pub(super) fn apply_to_pod(spec: &EngineSpec, template: &mut Value) {
    for (field, added) in [("labels", &spec.labels), ("annotations", &spec.annotations)] {
        for (key, value) in added {
            let known: &mut Value = &mut template["metadata"][field][key];
            if known.is_null() {
                *known = json!(value);
            }
        }
    }
    if let Some(environment) = template["spec"]["containers"][0]["env"].as_array_mut() {
        for variable in &spec.env {
            if !environment.iter().any(|known| known["name"] == variable.name) {
                environment.push(json!(variable));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_becomes_a_key_that_engines_document() {
        let spec = json!({
            "lostAfterSeconds": 0, "balanceAfterSeconds": 1, "followAfterSeconds": 2, "binRetentionSeconds": 3, "fullWaitSeconds": 4,
            "overcommitPercent": 5, "scrubRateMiB": 0, "flattenRateMiB": 7, "bufferMiB": 8, "warningPercent": 9, "alarmPercent": 10,
            "logFormat": "json", "discard": false,
        });
        let spec: EngineSpec = serde_json::from_value(spec).unwrap();
        let text: String = top_level(&spec) + &after_log(&spec);
        let reference: &str = include_str!("../../../storage-engine/engine/src/config/default.toml");
        let keys: Vec<&str> = text
            .lines()
            .filter_map(|line| Some(line.split_once(" = ")?.0))
            .collect();
        assert_eq!(keys.len(), 13);
        assert!(
            keys.iter().all(|key| reference.contains(&format!("\n#{key} = "))),
            "{text}"
        );
        assert!(text.contains("[disk_defaults]\nscrub_rate = \"0MiB\""), "{text}");
        let unset = EngineSpec::default();
        assert_eq!(top_level(&unset) + &after_log(&unset), "full_wait_s = 60\n");
    }

    #[test]
    fn what_the_operator_needs_of_a_pod_cannot_be_replaced() {
        let spec =
            json!({"labels": {"own": "b", "team": "c"}, "env": [{"name": "OWN", "value": "b"}, {"name": "PROXY"}]});
        let mut template =
            json!({"metadata": {"labels": {"own": "a"}}, "spec": {"containers": [{"env": [{"name": "OWN"}]}]}});
        apply_to_pod(&serde_json::from_value(spec).unwrap(), &mut template);
        assert_eq!(template["metadata"], json!({"labels": {"own": "a", "team": "c"}}));
        assert_eq!(
            template["spec"]["containers"][0]["env"],
            json!([{"name": "OWN"}, {"name": "PROXY"}])
        );
    }
}

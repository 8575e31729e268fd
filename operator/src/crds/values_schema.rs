//! Keeps the chart's `values.schema.json` in step with the CRDs, so that Helm refuses an invalid `cluster.spec` or pool.
//!
//! The file ends with the generated `definitions`. After a change of the CRDs, `CAIRN_UPDATE=1` rewrites them. Helm cannot evaluate CEL,
//! so the simple rules are translated. The chart's `checks.yaml` has a few more, and the others are left to the API server
//! ([`crate::defaults`]).

use std::path::{Path, PathBuf};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt as _;
use serde_json::{Map, Value, json};

use super::{StorageCluster, StoragePool};

const GENERATED_FROM: &str = "  \"definitions\": ";
/// The keywords that mean the same in OpenAPI and in JSON Schema.
const SHARED: [&str; 10] = [
    "type",
    "enum",
    "required",
    "pattern",
    "minimum",
    "maximum",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
];

fn spec_of(definition: &CustomResourceDefinition) -> Value {
    let version: Value = serde_json::to_value(&definition.spec.versions[0]).unwrap();
    translate(&version["schema"]["openAPIV3Schema"]["properties"]["spec"])
}

fn translate(open_api: &Value) -> Value {
    let shared = SHARED
        .into_iter()
        .filter_map(|word| Some((word.to_owned(), open_api.get(word)?.clone())));
    let mut schema: Value = Value::Object(shared.collect());
    if let Some(items) = open_api.get("items") {
        schema["items"] = translate(items);
    }
    if let Some(values) = open_api.get("additionalProperties") {
        schema["additionalProperties"] = or_null(translate(values));
    }
    if let Some(fields) = open_api["properties"].as_object() {
        let fields = fields
            .iter()
            .map(|(name, field)| (name.clone(), or_null(translate(field))));
        schema["properties"] = Value::Object(fields.collect::<Map<String, Value>>());
        schema["additionalProperties"] = false.into();
    }
    for rule in open_api["x-kubernetes-validations"].as_array().into_iter().flatten() {
        add_rule(&mut schema, rule["rule"].as_str().unwrap());
    }
    schema
}

/// A null in the values unsets a field.
fn or_null(mut schema: Value) -> Value {
    if let Some(kind) = schema.get_mut("type") {
        *kind = json!([kind.take(), "null"]);
    }
    if let Some(Value::Array(choices)) = schema.get_mut("enum") {
        choices.push(Value::Null);
    }
    schema
}

fn add_rule(schema: &mut Value, rule: &str) {
    let between = |start: &str, end: &str| {
        rule.strip_prefix(start)?
            .strip_suffix(end)
            .filter(|inner| !inner.contains("&&"))
    };
    if let Some(choices) = between("self in ", "") {
        schema["enum"] = serde_json::from_str(&choices.replace('\'', "\"")).unwrap();
    } else if let Some(pattern) = between("self.matches('", "')") {
        schema["pattern"] = pattern.into();
    } else if let Some(start) = between("self.startsWith('", "')") {
        schema["pattern"] = format!("^{start}").into();
    } else if let Some(start) = between("self.all(name, name.startsWith('", "'))") {
        schema["items"]["pattern"] = format!("^{start}").into();
    }
}

#[test]
fn the_schema_of_the_values_has_the_specs_of_the_definitions() {
    let path: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/cairn/values.schema.json");
    let fresh = json!({"clusterSpec": spec_of(&StorageCluster::crd()), "poolSpec": spec_of(&StoragePool::crd())});
    let mut text: String = std::fs::read_to_string(&path).unwrap();
    if std::env::var_os("CAIRN_UPDATE").is_some() {
        let definitions: String = format!("{fresh:#}").replace('\n', "\n  ");
        text = format!(
            "{}{GENERATED_FROM}{definitions}\n}}\n",
            text.split_once(GENERATED_FROM).unwrap().0
        );
        std::fs::write(&path, &text).unwrap();
    }
    assert!(
        serde_json::from_str::<Value>(&text).unwrap()["definitions"] == fresh,
        "values.schema.json is out of date: run this test with CAIRN_UPDATE=1"
    );
}

//! Generates objects from a CRD's schema: each has one field of its spec or status at an extreme.
//!
//! Types, bounds, patterns and formats are obeyed. CEL rules are not, so the API server would refuse some of the objects.

use std::sync::mpsc;
use std::time::Duration;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;
use regex::Regex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The API server checks `date-time` with a loose pattern, which also admits the last three.
const TIMES: &[&str] = &[
    "2026-01-01T00:00:00Z",
    "0000-01-01T00:00:00+23:59",
    "1969-12-31T23:59:59Z",
    "9998-01-01T00:00:00Z",
    "9999-12-31T23:59:59Z",
    "2026-01-01t00:00:00.0123456789z",
    "2026-01-01T00:00:00+99:99",
    "2026-01-01T00:00:00x1Z",
    "2026-01-01T00:00:00Ztail",
];
/// Every pattern has to match one of them.
const TEXTS: &[&str] = &[
    "a",
    "",
    "0",
    "-1",
    "../?&=%\"\\\n\0ä",
    "999999999999999999",
    "999999Ti",
    "999999999999999999Pi",
    "1e999999999",
    "0s",
    "99999h",
    "/backups",
    "https://a",
    "999.0.0.0/0",
    "In",
    "* * * * *",
    "* * * 1 *",
    "59 23 * * *",
    "0 0 31 2 *",
    "30 2 * 3 0L",
    "*/0 * * * *",
    "0 0 1 ää ää",
    "Europe/Berlin",
    "Australia/Lord_Howe",
    "Pacific/Chatham",
    "*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*b",
];

fn bound(schema: &Value, name: &str, default: usize) -> usize {
    schema[name].as_u64().map_or(default, |own| own.try_into().unwrap())
}

fn texts(schema: &Value) -> Vec<Value> {
    let pattern: Option<Regex> = schema["pattern"].as_str().map(|own| Regex::new(own).unwrap());
    let (min, max): (usize, usize) = (bound(schema, "minLength", 0), bound(schema, "maxLength", 3000));
    let longest: [String; 2] = ["9", "ä"].map(|letter| letter.repeat(max));
    let all = TEXTS.iter().copied().chain(longest.iter().map(String::as_str));
    all.filter(|text| {
        (min..=max).contains(&text.chars().count()) && pattern.as_ref().is_none_or(|own| own.is_match(text))
    })
    .map(Value::from)
    .collect()
}

fn integers(schema: &Value) -> Vec<Value> {
    let widest: i64 = if schema["format"] == "int32" {
        i32::MAX.into()
    } else {
        i64::MAX
    };
    let limit = |name: &str| {
        schema[name]
            .as_f64()
            .and_then(|own| own.to_string().parse::<i64>().ok())
    };
    let (min, max): (i64, i64) = (
        limit("minimum").unwrap_or(-widest - 1),
        limit("maximum").unwrap_or(widest),
    );
    [1, 0, min, max].map(|own| json!(own.clamp(min, max))).into()
}

fn records(schema: &Value) -> Vec<Value> {
    let fields = schema["properties"].as_object().into_iter().flatten();
    let fields = fields
        .map(|(name, field)| (name.as_str(), field))
        .chain(schema.get("additionalProperties").map(|field| ("a", field)));
    let fields: Vec<(&str, Vec<Value>)> = fields.map(|(name, field)| (name, values(field))).collect();
    let is_required = |name: &str| {
        schema["required"]
            .as_array()
            .is_some_and(|all| all.contains(&json!(name)))
    };
    let least: Value = fields
        .iter()
        .filter(|(name, _)| is_required(name))
        .map(|(name, all)| (*name, all[0].clone()))
        .collect();
    let mut records: Vec<Value> = vec![least.clone()];
    for (name, all) in fields {
        records.extend(all.into_iter().map(|value| {
            let mut record: Value = least.clone();
            record[name] = value;
            record
        }));
    }
    records
}

/// The first is an ordinary one.
fn values(schema: &Value) -> Vec<Value> {
    let mut all: Vec<Value> = match schema["type"].as_str() {
        _ if schema["enum"].is_array() => schema["enum"].as_array().unwrap().clone(),
        _ if schema["format"] == "date-time" => TIMES.iter().copied().map(Value::from).collect(),
        Some("object") => records(schema),
        Some("string") => texts(schema),
        Some("integer" | "number") => integers(schema),
        Some("boolean") => vec![json!(false), json!(true)],
        Some("array") => {
            let (items, min): (Vec<Value>, usize) = (values(&schema["items"]), bound(schema, "minItems", 0));
            let ends = [min, bound(schema, "maxItems", 100)].map(|count| json!(vec![&items[0]; count]));
            ends.into_iter()
                .chain(items.iter().map(|item| json!(vec![item; min.max(1)])))
                .collect()
        }
        _ => [texts(schema), integers(schema)].concat(),
    };
    assert!(!all.is_empty(), "add a text that fits {schema}");
    all.extend((schema["nullable"] == true).then_some(Value::Null));
    all
}

pub(super) fn objects(definition: &CustomResourceDefinition) -> Vec<Value> {
    let spec = &definition.spec;
    let mut all: Vec<Value> = values(&json!(spec.versions[0].schema)["openAPIV3Schema"]);
    for (index, object) in all.iter_mut().enumerate() {
        object["apiVersion"] = json!(format!("{}/{}", spec.group, spec.versions[0].name));
        object["kind"] = json!(spec.names.kind);
        object["metadata"] = json!({
            "name": format!("n{index}"), "namespace": (spec.scope == "Namespaced").then_some("shop"), "creationTimestamp": TIMES[0],
        });
    }
    all
}

/// Gives a test the generated objects of a kind that decode. Fails if it panics or hangs.
pub(crate) fn survives<K: CustomResourceExt + DeserializeOwned + 'static>(test: fn(&[K])) {
    let (done, ended) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        let decode = |object: &Value| serde_json::from_str(&super::repair::repaired(object.to_string())).ok();
        let all: Vec<K> = objects(&K::crd()).iter().filter_map(decode).collect();
        assert!(all.len() > 10);
        test(&all);
        done.send(()).unwrap();
    });
    ended.recv_timeout(Duration::from_secs(300)).unwrap();
}

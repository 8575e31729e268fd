//! The reference pages that are generated from the chart: the fields of its custom resources, and its values.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

/// Text for a table cell, in which neither Markdown nor HTML takes effect outside code spans.
fn cell(text: &str) -> String {
    let text: String = Vec::from_iter(text.split_whitespace()).join(" ").replace('|', "\\|");
    let escape = |(place, piece): (usize, &str)| match place % 2 {
        0 => piece.replace('<', "&lt;").replace('[', "\\["),
        _ => piece.to_owned(),
    };
    Vec::from_iter(text.split('`').enumerate().map(escape)).join("`")
}

/// Every field of every custom resource, from the definitions in `folder`.
pub(crate) fn resources(folder: &Path) -> Result<String> {
    let mut files: Vec<PathBuf> = fs::read_dir(folder)?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<_>>()?;
    files.sort();
    let mut text: String =
        "# Custom resource reference\n\nThe fields of Cairn's [custom resources](../kubernetes/resources.md). \
                            `kubectl explain` shows the same for your cluster.\n"
            .to_owned();
    for file in files {
        let definition: Value = serde_saphyr::from_str(&fs::read_to_string(&file)?)
            .with_context(|| format!("cannot parse {}", file.display()))?;
        let (spec, version): (&Value, &Value) = (&definition["spec"], &definition["spec"]["versions"][0]);
        let schema: &Value = &version["schema"]["openAPIV3Schema"];
        let [kind, group, name, about] = [
            &spec["names"]["kind"],
            &spec["group"],
            &version["name"],
            &schema["description"],
        ]
        .map(|value| cell(value.as_str().unwrap_or_default()));
        let scope: &str = if spec["scope"] == "Cluster" {
            "cluster-scoped"
        } else {
            "namespaced"
        };
        text += &format!("\n## {kind}\n\n{about} API version `{group}/{name}`, {scope}.\n\n");
        text += "| field | type | default | description |\n|---|---|---|---|\n";
        for part in ["spec", "status"] {
            fields(part, &schema["properties"][part], &mut text);
        }
    }
    Ok(text)
}

/// Adds a row for each field below `path`, depth first. All conditions have Kubernetes' standard fields, which are left out.
fn fields(path: &str, schema: &Value, text: &mut String) {
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let is_required: bool = schema["required"]
            .as_array()
            .is_some_and(|all| all.iter().any(|one| one == name));
        let default: String = match &field["default"] {
            _ if path.starts_with("status") => String::new(),
            Value::Null if is_required => "required".to_owned(),
            Value::Null => String::new(),
            default => format!("`{default}`"),
        };
        let description: String = cell(field["description"].as_str().unwrap_or_default());
        *text += &format!("| `{path}.{name}` | {} | {default} | {description} |\n", type_of(field));
        if name != "conditions" {
            fields(&format!("{path}.{name}"), field, text);
            fields(&format!("{path}.{name}[]"), &field["items"], text);
        }
    }
}

fn type_of(field: &Value) -> String {
    if let Some(choices) = field["enum"].as_array() {
        let quoted = choices
            .iter()
            .filter_map(Value::as_str)
            .map(|choice| format!("`{choice}`"));
        return Vec::from_iter(quoted).join(", ");
    }
    match field["type"].as_str() {
        None if field["x-kubernetes-int-or-string"] == true => "integer or string".to_owned(),
        None => "any".to_owned(),
        Some("array") => format!("list of {}", type_of(&field["items"])),
        Some("object") if field["additionalProperties"].is_object() => {
            format!("map of {}", type_of(&field["additionalProperties"]))
        }
        Some(kind) => kind.to_owned(),
    }
}

/// Every value of the chart, from its `values.yaml`. The comment above a key describes it; lines that are indented there are code.
pub(crate) fn values(file: &str) -> String {
    let mut text: String =
        "# Helm values\n\nThe values of the chart, with their defaults. Unknown values are rejected. \
                            [Install with Helm](../kubernetes/install.md) says how to set them.\n"
            .to_owned();
    let (mut comment, mut path): (Vec<&str>, Vec<(usize, String)>) = Default::default();
    let mut has_table: bool = false;
    for line in file.lines() {
        let content: &str = line.trim_start_matches([' ', '-']);
        if let Some(words) = content.strip_prefix('#') {
            comment.push(words.strip_prefix(' ').unwrap_or(words));
            continue;
        }
        let comment: Vec<&str> = std::mem::take(&mut comment);
        let Some((key, value)) = content.split_once(':') else {
            continue;
        };
        let (indent, value): (usize, &str) = (line.len() - content.len(), value.trim());
        path.retain(|(outer, _)| *outer < indent);
        if let Some((_, list)) = path.last_mut().filter(|_| line.trim_start().starts_with('-')) {
            *list = format!("{}[]", list.trim_end_matches("[]"));
        }
        path.push((indent, key.to_owned()));
        let name: String = Vec::from_iter(path.iter().map(|(_, key)| key.as_str())).join(".");
        if indent == 0 {
            text += &format!("\n## {key}\n{}", paragraphs(&comment));
            has_table = false;
            if !value.is_empty() {
                text += &format!("\nThe default is `{value}`.\n");
            }
        } else if !value.is_empty() || !comment.is_empty() {
            if !std::mem::replace(&mut has_table, true) {
                text += "\n| value | default | description |\n|---|---|---|\n";
            }
            let default: String = if value.is_empty() {
                String::new()
            } else {
                format!("`{value}`")
            };
            text += &format!("| `{name}` | {default} | {} |\n", cell(&comment.join(" ")));
        }
    }
    text
}

fn paragraphs(comment: &[&str]) -> String {
    let is_code = |line: &str| line.starts_with(' ');
    let paragraph = |lines: &[&str]| match is_code(lines[0]) {
        true => format!("\n  {}\n", lines.join("\n  ")),
        false => format!("\n{}\n", cell(&lines.join(" "))),
    };
    comment
        .chunk_by(|one, other| is_code(one) == is_code(other))
        .map(paragraph)
        .collect()
}

//! What a `.proto` file declares, as lines that can be compared between releases.

use std::collections::BTreeSet;

/// Calls, and fields with their types, numbers and `oneof`s.
pub fn declarations(text: &str) -> BTreeSet<String> {
    let mut lines: BTreeSet<String> = BTreeSet::new();
    let code = text.lines().map(|line| line.split("//").next().unwrap_or_default());
    // A short message stands on one line.
    let code = code
        .collect::<Vec<_>>()
        .join("\n")
        .replace('{', "{\n")
        .replace('}', "\n}\n")
        .replace(';', ";\n");
    let mut scopes: Vec<(&str, &str)> = Vec::new();
    for line in code.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (message, oneof): (&str, &str) = scopes.last().copied().unwrap_or_default();
        match words[..] {
            ["message" | "enum" | "service", name, ..] => scopes.push((name, "none")),
            ["oneof", name, ..] => scopes.push((message, name)),
            ["}"] => scopes.truncate(scopes.len().saturating_sub(1)),
            ["rpc", call, ..] => {
                let call = call.split('(').next().unwrap_or_default();
                lines.insert(format!("call {call}"));
                lines.insert(words.join(" "));
            }
            [.., name, "=", number] => {
                let kind = words[..words.len() - 3].join(" ");
                let number = number.trim_end_matches(';');
                lines.insert(format!("field {message}.{name} {number} {kind}"));
                lines.insert(format!("oneof of {message}.{name}: {oneof}"));
            }
            _ => {}
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A decoder keeps only the last field of a `oneof`.
    #[test]
    fn fields_that_move_into_a_oneof_are_changed() {
        let old: BTreeSet<String> = declarations("message M { bool a = 1; bool b = 2; }");
        assert!(!old.is_subset(&declarations("message M { oneof c { bool a = 1; bool b = 2; } }")));
        assert!(old.is_subset(&declarations(
            "message M { bool a = 1; oneof c { bool d = 3; } bool b = 2; }"
        )));
    }
}

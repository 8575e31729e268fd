//! A core without clock, thread, socket or file: what a crate must not name, outside its tests.

use super::Finding;
use super::source::{Source, Tree};

/// What neither the core nor the formats may touch: it would make them depend on more than their input.
const OUTSIDE_WORLD: [&str; 8] = [
    "std::time::Instant",
    "std::time::SystemTime",
    "std::thread",
    "std::net",
    "std::fs",
    "std::process",
    "std::os",
    "tokio",
];
/// What a frontend must not touch either. It reads its certificates itself.
const TRANSPORT: [&str; 5] = [
    "std::time::Instant",
    "std::time::SystemTime",
    "std::thread",
    "std::net",
    "tokio",
];
/// Their order differs from run to run, and a replay would differ with it.
const UNORDERED: [&str; 3] = [
    "std::collections::HashMap",
    "std::collections::HashSet",
    "std::hash::RandomState",
];

/// Crates, by their folder, and what each must not name.
const BANS: [(&str, &[&[&str]]); 6] = [
    ("storage-engine/backup/core/src", &[&OUTSIDE_WORLD, &UNORDERED]),
    ("storage-engine/core/src", &[&OUTSIDE_WORLD, &UNORDERED]),
    ("storage-engine/catalogue/src", &[&OUTSIDE_WORLD, &UNORDERED]),
    ("storage-engine/format/src", &[&OUTSIDE_WORLD, &UNORDERED]),
    ("storage-engine/frontends/iscsi/src", &[&OUTSIDE_WORLD, &UNORDERED]),
    ("storage-engine/frontends/nbd/src", &[&TRANSPORT]),
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    tree.sources.iter().flat_map(one).collect()
}

fn one(source: &Source) -> Vec<Finding> {
    let lists = BANS
        .iter()
        .filter(|(dir, _)| source.is_below(dir))
        .flat_map(|(_, lists)| *lists);
    let banned: Vec<&str> = lists.flat_map(|list| list.iter().copied()).collect();
    if banned.is_empty() || source.is_for_tests() {
        return Vec::new();
    }
    let hits = |name: &str| {
        banned
            .iter()
            .find(|ban| name == **ban || name.starts_with(&format!("{ban}::")))
            .copied()
    };
    let finding = |(line, name): (usize, String)| {
        hits(&name).map(|ban| Finding::new(&source.path, line, format!("{ban} is banned in this crate")))
    };
    source.names().into_iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_clocks_and_unordered_maps_in_the_core() {
        let bad = "use std::{collections::{BTreeMap, HashMap}, time::{Duration, Instant}};\n\
                   fn f() { std::thread::sleep(d); }\nuse tokio::sync::mpsc;\n";
        let found: Vec<usize> = check(&Tree::of("storage-engine/core/src/x.rs", bad))
            .iter()
            .map(|finding| finding.line)
            .collect();
        assert_eq!(found, [1, 1, 2, 3]);
        assert!(check(&Tree::of("storage-engine/engine/src/x.rs", bad)).is_empty());
    }

    #[test]
    fn leaves_tests_alone() {
        let text = "#[cfg(test)]\nmod tests {\n    use std::collections::HashMap;\n}\n";
        assert!(check(&Tree::of("storage-engine/core/src/x.rs", text)).is_empty());
    }
}

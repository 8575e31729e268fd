//! The development profile turns debug assertions off for some crates. One that is written there would never run.

use super::Finding;
use super::source::{Manifest, Tree};

const SPELLINGS: [&str; 3] = ["debug_assert!", "debug_assert_", "debug_assertions"];
const REMEDY: &str = "Cargo.toml turns debug assertions off for this crate: use `assert!`";

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let dirs: Vec<&str> = tree
        .manifests
        .iter()
        .filter(|manifest| is_turned_off(tree, manifest))
        .filter_map(|manifest| manifest.path.strip_suffix("/Cargo.toml"))
        .collect();
    let mut findings: Vec<Finding> = Vec::new();
    for source in tree
        .sources
        .iter()
        .filter(|source| dirs.iter().any(|dir| source.is_below(dir)))
    {
        let lines = (1..)
            .zip(source.text.lines())
            .filter(|(_, line)| SPELLINGS.iter().any(|word| line.contains(word)));
        findings.extend(lines.map(|(number, _)| Finding::new(&source.path, number, REMEDY)));
    }
    findings
}

fn is_turned_off(tree: &Tree, manifest: &Manifest) -> bool {
    let name: Option<&str> = manifest.package_name();
    let workspace = tree.manifests.iter().filter(|root| root.path == "Cargo.toml");
    workspace
        .flat_map(|root| root.text.lines())
        .any(|line| line.split(' ').next() == name && line.contains("debug-assertions = false"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_an_assertion_that_no_build_runs() {
        let found = |profile: &str| -> usize {
            let mut tree: Tree = Tree::of("a/src/x.rs", "fn f() { debug_assert_eq!(1, 2); }");
            for (path, text) in [("Cargo.toml", profile), ("a/Cargo.toml", "[package]\nname = \"one\"")] {
                tree.manifests.push(Manifest {
                    path: path.to_owned(),
                    text: text.to_owned(),
                });
            }
            check(&tree).len()
        };
        assert_eq!(found("one = { opt-level = 2, debug-assertions = false }"), 1);
        assert_eq!(
            found("one = { opt-level = 2 }\none-more = { debug-assertions = false }"),
            0
        );
    }
}

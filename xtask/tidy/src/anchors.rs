//! Links to a heading name one that exists.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::pages::resolve;
use super::source::Tree;

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let known: BTreeMap<&str, BTreeSet<String>> = tree
        .markdown()
        .map(|(path, text)| (path.as_str(), anchors(text)))
        .collect();
    let mut findings: Vec<Finding> = Vec::new();
    for (path, text) in tree.markdown() {
        for (line, number) in text.lines().zip(1..) {
            let targets = line
                .split("](")
                .skip(1)
                .filter_map(|rest| rest.split(')').next()?.split_once('#'));
            for (file, anchor) in targets {
                let page: String = if file.is_empty() {
                    path.clone()
                } else {
                    resolve(path, file)
                };
                // A link to a missing file is another rule's finding.
                if known
                    .get(page.as_str())
                    .is_some_and(|anchors| !anchors.contains(anchor))
                {
                    findings.push(Finding::new(path, number, format!("{page} has no heading #{anchor}")));
                }
            }
        }
    }
    findings
}

/// As GitHub and mdBook derive them: lower case, hyphens for spaces, no punctuation, and a number behind a repeated one.
fn anchors(text: &str) -> BTreeSet<String> {
    let (mut found, mut is_fenced): (BTreeSet<String>, bool) = (BTreeSet::new(), false);
    for line in text.lines() {
        is_fenced ^= line.trim_start().starts_with("```");
        if is_fenced || !line.starts_with('#') {
            continue;
        }
        let title: String = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let plain: String = title.replace(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter), "");
        let mut candidates = std::iter::once(plain.clone()).chain((1_u32..).map(|number| format!("{plain}-{number}")));
        let free: Option<String> = candidates.find(|anchor| !found.contains(anchor));
        found.extend(free);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_link_to_a_heading_that_is_gone() {
        let one = "## Why is `cairn status` red?\n## Twice\n## Twice\n```\n# comment\n```";
        let two = "# Top\n[a](a/one.md#why-is-cairn-status-red) [b](#top) [c](a/one.md#twice-1)\n[d](a/one.md#comment)\n[e](#gone)";
        let tree = Tree::of_pages(&[("docs/a/one.md", one), ("docs/two.md", two)]);
        assert!(check(&tree).iter().map(|finding| finding.line).eq([3, 4]));
    }
}

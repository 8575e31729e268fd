//! Pages for users describe the present. What concerns earlier versions stands in the changelog, where those who upgrade look for it.

use super::Finding;
use super::source::Tree;

const CHANGELOG: &str = "CHANGELOG.md";
/// The internals explain old formats.
const EXEMPT: &str = "docs/internals/";

/// One of these before one of [`BUILDS`] compares versions.
const RELATIVE: [&str; 6] = ["earlier", "former", "old", "older", "previous", "this"];
const BUILDS: [&str; 4] = ["build", "builds", "release", "releases"];
/// Conditions that hold only while versions are mixed.
const MIXED: [&str; 3] = ["are upgraded", "be upgraded", "were upgraded"];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let changelog: Option<&(String, String)> = tree.pages.iter().find(|(path, _)| path == CHANGELOG);
    let versions: Vec<&str> = changelog.map(|(_, text)| earlier_versions(text)).unwrap_or_default();
    let mut findings: Vec<Finding> = Vec::new();
    for (path, text) in tree.pages.iter().filter(|(path, _)| is_for_users(path)) {
        for (line, remark) in remarks(text, &versions) {
            findings.push(Finding::new(
                path,
                line,
                format!("\"{remark}\": move this to {CHANGELOG}"),
            ));
        }
    }
    findings
}

fn is_for_users(path: &str) -> bool {
    (path == "README.md" || path.starts_with("docs/")) && !path.starts_with(EXEMPT)
}

/// The versions that have a section, except the newest.
fn earlier_versions(changelog: &str) -> Vec<&str> {
    let headings = changelog.lines().filter_map(|line| line.strip_prefix("## "));
    headings.filter_map(|text| text.split(' ').next()).skip(1).collect()
}

/// What a page says of other versions, each with the line on which it begins.
fn remarks(text: &str, versions: &[&str]) -> Vec<(usize, String)> {
    let words: Vec<(usize, String)> = words(text);
    let mut found: Vec<(usize, String)> = Vec::new();
    for (at, (line, word)) in words.iter().enumerate() {
        let next: &str = words.get(at + 1).map_or("", |(_, next)| next);
        let pair: String = format!("{word} {next}");
        if versions.contains(&word.as_str()) || is_commit(word) {
            found.push((*line, word.clone()));
        } else if (RELATIVE.contains(&word.as_str()) && BUILDS.contains(&next)) || MIXED.contains(&pair.as_str()) {
            found.push((*line, pair));
        }
    }
    found
}

/// The words outside fences and code spans, which show real outputs with their ids and versions.
fn words(text: &str) -> Vec<(usize, String)> {
    let mut is_fenced: bool = false;
    let mut words: Vec<(usize, String)> = Vec::new();
    for (line, number) in text.lines().zip(1..) {
        is_fenced ^= line.trim_start().starts_with("```");
        if !is_fenced {
            let prose = line.split('`').step_by(2).flat_map(|part| part.split([' ', ']']));
            let bare = prose.map(|word| word.trim_matches(|letter: char| !letter.is_alphanumeric()));
            words.extend(
                bare.filter(|word| !word.is_empty())
                    .map(|word| (number, word.to_lowercase())),
            );
        }
    }
    words
}

/// Whether a word looks like a commit's hash, and neither like a number nor like English.
fn is_commit(word: &str) -> bool {
    (7..=40).contains(&word.len())
        && word.chars().all(|letter| letter.is_ascii_hexdigit())
        && word.contains(|letter: char| letter.is_ascii_digit())
        && word.contains(|letter: char| letter.is_ascii_alphabetic())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(path: &str, text: &str) -> Vec<usize> {
        let tree = Tree::of_pages(&[(CHANGELOG, "## 0.2.0 (unreleased)\n## 0.1.0\n"), (path, text)]);
        check(&tree).iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn finds_remarks_on_other_versions_also_across_lines() {
        let text: &str =
            "An earlier\nrelease did.\n[Older builds](a.md)\nSince 0.1.0.\nSee 12ab34c.\nOnce all are upgraded";
        assert_eq!(lines("docs/page.md", text), [1, 3, 4, 5, 6]);
        assert_eq!(lines("README.md", text).len(), 5);
        assert!(lines("docs/internals/page.md", text).is_empty());
    }

    #[test]
    fn leaves_outputs_and_the_present_alone() {
        let text: &str = "```\n0.1.0 12ab34cd\n```\n`12ab34cd` is defaced by 10000000 in 0.2.0, a Helm release.";
        assert!(lines("docs/page.md", text).is_empty());
    }
}

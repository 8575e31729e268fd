//! Source files and folders that a page names between backticks exist. A page may leave out the beginning of a path.

use super::Finding;
use super::source::Tree;

/// A name with one of these ends is a source file, wherever it is.
const SOURCES: [&str; 2] = [".rs", ".proto"];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let files: Vec<String> = tree.files.iter().map(|file| format!("/{file}/")).collect();
    let mut findings: Vec<Finding> = Vec::new();
    for (page, text) in tree.markdown() {
        for (line, number) in text.lines().zip(1..) {
            for path in line.split('`').skip(1).step_by(2).filter(|code| is_path(tree, code)) {
                let parts: String = format!("/{}/", path.trim_end_matches('/'));
                if !files.iter().any(|file| file.contains(&parts)) {
                    findings.push(Finding::new(page, number, format!("there is no source {path}")));
                }
            }
        }
    }
    findings
}

/// Whether code names a source file, or something in a top-level folder. Placeholders in capitals and patterns name nothing.
fn is_path(tree: &Tree, code: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "/._-".contains(letter);
    let is_top = |(top, _): (&str, &str)| {
        let folder: String = format!("{top}/");
        tree.files.iter().any(|file| file.starts_with(&folder))
    };
    code.starts_with(|letter: char| letter.is_ascii_lowercase())
        && code.chars().all(is_plain)
        && (SOURCES.iter().any(|end| code.ends_with(end)) || code.split_once('/').is_some_and(is_top))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_sources_that_were_moved() {
        let fine: &str = "`cli/src/args/` `args/mod.rs` `mod.rs` `shop/data` `cli/NAME.rs` `/etc/a.rs` `.rs` gone.rs";
        let text: String = format!("{fine}\n`views/mod.rs`\n`rgs/mod.rs`\n`cli/src/views`");
        let tree: Tree = Tree {
            pages: vec![("docs/page.md".to_owned(), text)],
            files: ["cli/src/args/mod.rs".to_owned()].into(),
            ..Tree::default()
        };
        let lines: Vec<usize> = check(&tree).iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [2, 3, 4]);
    }
}

//! Checks that every file has a module header, and that `lib.rs` only lists modules.

use super::Finding;
use super::source::Tree;

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in &tree.sources {
        let mut find = |what: &str| findings.push(Finding::new(&source.path, 1, what));
        // A build script and a fuzz target may begin with an inner attribute.
        let mut lines = source
            .text
            .lines()
            .skip_while(|line| line.starts_with("#!") || line.is_empty());
        let first = lines.next().unwrap_or_default();
        if !first.starts_with("//!") {
            find("does not begin with //! and a sentence that says what it is");
        }
        let is_list = |item: &syn::Item| matches!(item, syn::Item::Mod(_) | syn::Item::Use(_));
        if source.path.ends_with("src/lib.rs") && !source.ast.items.iter().all(is_list) {
            find("a lib.rs holds modules and re-exports only");
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_a_sentence_is_found() {
        assert_eq!(check(&Tree::of("x/src/a.rs", "use std::fmt;\n")).len(), 1);
        assert!(check(&Tree::of("x/src/a.rs", "//! What it is.\nuse std::fmt;\n")).is_empty());
        assert!(check(&Tree::of("x/fuzz_targets/a.rs", "#![no_main]\n//! What it is.\n")).is_empty());
    }

    #[test]
    fn a_library_starts_with_a_list() {
        assert_eq!(
            check(&Tree::of("x/src/lib.rs", "//! What it is.\nfn f() {}\n")).len(),
            1
        );
        assert!(check(&Tree::of("x/src/lib.rs", "//! What it is.\nmod a;\npub use a::B;\n")).is_empty());
    }
}

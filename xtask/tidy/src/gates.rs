//! No feature gate that is always open. Engines older than the previous release are refused, so what that release has needs no gate.

use syn::visit::Visit;

use super::Finding;
use super::source::{Source, Tree};

/// The file that declares the gates.
pub(super) const FEATURES: &str = "storage-engine/api/src/features.rs";

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut gates: Gates = Gates::default();
    let source: Option<&Source> = tree.sources.iter().find(|source| source.path == FEATURES);
    if let Some(source) = source {
        gates.visit_file(&source.ast);
    }
    let (Some(oldest), Some(since)) = (gates.oldest, gates.since) else {
        let what: &str = "tidy needs the number `OLDEST_RULES` and the method `since` in this file";
        return vec![Finding::new(FEATURES, 1, what)];
    };
    let what: &str = "the previous release has this feature: delete its gate, and the code for engines that lack it";
    let open = since.into_iter().filter(|(_, rules)| *rules <= oldest);
    open.map(|(line, _)| Finding::new(FEATURES, line, what)).collect()
}

/// The versions of the rules that the file names.
#[derive(Default)]
struct Gates {
    /// The value of `OLDEST_RULES`.
    oldest: Option<u32>,
    /// The numbers in `since`, each after its line.
    since: Option<Vec<(usize, u32)>>,
}

impl<'ast> Visit<'ast> for Gates {
    fn visit_item_const(&mut self, item: &'ast syn::ItemConst) {
        if item.ident == "OLDEST_RULES" {
            let mut numbers: Numbers = Numbers(Vec::new());
            numbers.visit_expr(&item.expr);
            self.oldest = numbers.0.first().map(|(_, rules)| *rules);
        }
    }

    fn visit_impl_item_fn(&mut self, method: &'ast syn::ImplItemFn) {
        if method.sig.ident == "since" {
            let mut numbers: Numbers = Numbers(Vec::new());
            numbers.visit_block(&method.block);
            self.since = Some(numbers.0);
        }
    }
}

/// Integer literals, each after its line.
struct Numbers(Vec<(usize, u32)>);

impl<'ast> Visit<'ast> for Numbers {
    fn visit_lit_int(&mut self, literal: &'ast syn::LitInt) {
        if let Ok(number) = literal.base10_parse::<u32>() {
            self.0.push((literal.span().start().line, number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINCE: &str = "impl Feature { const fn since(self) -> u32 { match self {\n\
                         Self::A => 12,\n\
                         Self::B | Self::C => 13,\n\
                         Self::D => 14,\n} } }\n";

    fn lines(path: &str, text: &str) -> Vec<usize> {
        Vec::from_iter(check(&Tree::of(path, text)).iter().map(|finding| finding.line))
    }

    #[test]
    fn finds_gates_that_the_previous_release_has() {
        let with_oldest = |rules: u32| lines(FEATURES, &format!("{SINCE}pub const OLDEST_RULES: u32 = {rules};"));
        assert!(with_oldest(11).is_empty());
        assert_eq!(with_oldest(13), [2, 3]);
        assert_eq!(with_oldest(14), [2, 3, 4]);
    }

    #[test]
    fn does_not_pass_if_the_gates_have_moved() {
        assert_eq!(lines(FEATURES, SINCE), [1]);
        assert_eq!(lines(FEATURES, "const OLDEST_RULES: u32 = 13;"), [1]);
        assert_eq!(lines("other.rs", SINCE), [1]);
    }
}

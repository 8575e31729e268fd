//! No decision by the wording of Cairn's own messages, and none by an unknown call, outside the gates and the `compat` modules.

use syn::visit::{self, Visit};

use super::Finding;
use super::gates::FEATURES;
use super::source::{Source, Tree, is_test_only};

const PRODUCT: [&str; 4] = ["cli/src", "csi-driver/src", "operator/src", "storage-engine"];
/// It reads its own models' messages.
const SIMULATOR: &str = "storage-engine/sim";
/// Files that have to read the messages of another program or library.
const FOREIGN: [&str; 6] = [
    "cli/src/kubernetes/migrate/fence.rs",
    "operator/src/cluster/canary.rs",
    "storage-engine/backup/store/src/bucket/client.rs",
    "storage-engine/client/src/engines.rs",
    "storage-engine/engine/src/config/advice.rs",
    "storage-engine/engine/src/keys/kms.rs",
];
const SEARCHES: [&str; 6] = [
    "contains",
    "starts_with",
    "ends_with",
    "strip_prefix",
    "strip_suffix",
    "split_once",
];
/// Variables, fields and methods that hold a message.
const MESSAGES: [&str; 10] = [
    "cause",
    "error",
    "message",
    "problem",
    "reason",
    "remedy",
    "state",
    "to_string",
    "what",
    "why",
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let is_checked = |source: &&Source| {
        let is_compat: bool = source.path.ends_with("/compat.rs") || source.path.contains("/compat/");
        let is_product: bool = PRODUCT.iter().any(|dir| source.is_below(dir)) && !source.is_below(SIMULATOR);
        is_product && !is_compat && !source.is_for_tests()
    };
    tree.sources.iter().filter(is_checked).flat_map(one).collect()
}

fn one(source: &Source) -> Vec<Finding> {
    let mut searches: Searches = Searches(Vec::new());
    if !FOREIGN.contains(&source.path.as_str()) {
        searches.visit_file(&source.ast);
    }
    let wordings = searches
        .0
        .into_iter()
        .map(|line| (line, "a message is searched for words: give it a typed reason"));
    let probes = source
        .names()
        .into_iter()
        .filter(|(_, name)| name.ends_with("Code::Unimplemented") && source.path != FEATURES)
        .map(|(line, _)| (line, "ask for a `Feature`, or put the fallback into `compat`"));
    wordings
        .chain(probes)
        .map(|(line, what)| Finding::new(&source.path, line, what))
        .collect()
}

/// The lines on which a message is searched.
struct Searches(Vec<usize>);

impl<'ast> Visit<'ast> for Searches {
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !is_test_only(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_expr_method_call(&mut self, call: &'ast syn::ExprMethodCall) {
        let receiver: Option<&syn::Ident> = match &*call.receiver {
            syn::Expr::Path(path) => path.path.get_ident(),
            syn::Expr::MethodCall(inner) => Some(&inner.method),
            syn::Expr::Field(syn::ExprField {
                member: syn::Member::Named(name),
                ..
            }) => Some(name),
            _ => None,
        };
        let is_message: bool = receiver.is_some_and(|name| MESSAGES.iter().any(|own| name == own));
        if is_message && SEARCHES.iter().any(|search| call.method == search) {
            self.0.push(call.method.span().start().line);
        }
        visit::visit_expr_method_call(self, call);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_searches_and_probes_but_not_in_compat_modules_or_tests() {
        let bad: &str = "fn f() {\n\
                         error.what.contains(\"--force\");\n\
                         status.message().ends_with(AGAIN);\n\
                         name.starts_with(\"a\");\n\
                         status.code() == Code::Unimplemented;\n}\n\
                         #[cfg(test)]\nmod tests { fn g() { why.contains(\"x\"); } }\n";
        let lines = |path: &str| Vec::from_iter(check(&Tree::of(path, bad)).iter().map(|finding| finding.line));
        assert_eq!(lines("cli/src/x.rs"), [2, 3, 5]);
        assert_eq!(lines(FOREIGN[0]), [5]);
        assert_eq!(lines(FEATURES), [2, 3]);
        assert!(lines("cli/src/compat.rs").is_empty());
    }
}

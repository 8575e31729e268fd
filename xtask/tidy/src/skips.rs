//! A test that returns before its assertions would count as passed, so it has to return through `cairn_skip::skip`.

use syn::visit::{self, Visit};
use syn::{Expr, ItemFn};

use super::Finding;
use super::source::Tree;

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings: Vec<Finding> = Vec::new();
    for source in tree.sources.iter().filter(|source| source.text.contains("return")) {
        let mut returns: Returns = Returns(Vec::new());
        returns.visit_file(&source.ast);
        let what: &str = "this test passes without its assertions: fail, or write `return cairn_skip::skip(REASON)`";
        findings.extend(returns.0.into_iter().map(|line| Finding::new(&source.path, line, what)));
    }
    findings
}

/// The lines at which tests return early.
struct Returns(Vec<usize>);

fn ends_with(path: &syn::Path, name: &str) -> bool {
    path.segments.last().is_some_and(|last| last.ident == name)
}

/// Whether a returned value is `skip(..)`, `Ok(skip(..))` or `Err(..)`.
fn is_reported(value: &Expr) -> bool {
    let Expr::Call(call) = value else { return false };
    let calls = |name: &str| matches!(&*call.func, Expr::Path(function) if ends_with(&function.path, name));
    calls("skip") || calls("Err") || call.args.iter().any(is_reported)
}

impl<'ast> Visit<'ast> for Returns {
    fn visit_item_fn(&mut self, function: &'ast ItemFn) {
        if function
            .attrs
            .iter()
            .any(|attribute| ends_with(attribute.path(), "test"))
        {
            self.visit_block(&function.block);
        }
    }

    fn visit_item(&mut self, item: &'ast syn::Item) {
        if matches!(item, syn::Item::Fn(_) | syn::Item::Mod(_)) {
            visit::visit_item(self, item);
        }
    }

    fn visit_expr(&mut self, expression: &'ast Expr) {
        match expression {
            Expr::Closure(_) | Expr::Async(_) => {}
            Expr::Return(early) if !early.expr.as_deref().is_some_and(is_reported) => {
                self.0.push(early.return_token.span.start().line);
            }
            _ => visit::visit_expr(self, expression),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_tests_that_return_without_saying_so() {
        let found = |body: &str| check(&Tree::of("x.rs", &format!("mod m {{ #[test] fn t() {{ {body} }} }}"))).len();
        for bad in [
            "if a { return; }",
            "let Some(a) = b else { return Ok(()) };",
            "return println!();",
        ] {
            assert_eq!(found(bad), 1, "{bad}");
        }
        for good in [
            "return cairn_skip::skip(a);",
            "return Err(a);",
            "f(|| return);",
            "fn f() { return; }",
        ] {
            assert_eq!(found(good), 0, "{good}");
        }
    }
}

//! The files of the tree, parsed once for all rules.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use cairn_tests::Tool;
use proc_macro2::TokenStream;
use syn::visit::{self, Visit};

/// How a file begins that a program has written: nobody reads it, and its rules are that program's.
const GENERATED: &str = "// @generated";

/// A Rust file.
pub(super) struct Source {
    /// Relative to the root, with slashes.
    pub(super) path: String,
    /// The file's content.
    pub(super) text: String,
    /// All tokens, including those in the arguments of macros, which the syntax tree leaves unparsed.
    pub(super) tokens: TokenStream,
    /// The syntax tree.
    pub(super) ast: syn::File,
}

/// A manifest of a package.
#[derive(Debug)]
pub(super) struct Manifest {
    /// Relative to the root, with slashes.
    pub(super) path: String,
    /// The file's content.
    pub(super) text: String,
}

impl Manifest {
    /// `None` for the manifest of a workspace.
    pub(super) fn package_name(&self) -> Option<&str> {
        let mut lines = self.text.lines().skip_while(|line| line.trim() != "[package]");
        lines.find_map(|line| Some(line.trim().strip_prefix("name = ")?.trim_matches('"')))
    }
}

/// All files that rules look at.
#[derive(Default)]
pub(super) struct Tree {
    /// Rust.
    pub(super) sources: Vec<Source>,
    /// `Cargo.toml`.
    pub(super) manifests: Vec<Manifest>,
    /// The pages for people.
    pub(super) pages: Vec<(String, String)>,
    /// The paths of all files, of whatever kind.
    pub(super) files: BTreeSet<String>,
}

impl Tree {
    /// Reads what git knows or would know: tracked files and new ones that are not ignored.
    pub(super) fn read(root: &Path) -> Result<Self> {
        let args = ["ls-files", "--cached", "--others", "--exclude-standard"];
        let listed = Tool::new("git").args(args).dir(root).ok()?.stdout;
        let mut tree = Self::default();
        for path in listed.lines() {
            tree.files.insert(path.to_owned());
            let is_manifest = path.ends_with("Cargo.toml");
            let is_page = path.ends_with(".md") || path.ends_with("default.toml");
            let is_rust = path.ends_with(".rs");
            // A tracked file may have been removed and not committed yet.
            if !(is_manifest || is_page || is_rust) || !root.join(path).is_file() {
                continue;
            }
            let text = fs::read_to_string(root.join(path)).with_context(|| path.to_owned())?;
            if text.starts_with(GENERATED) {
                continue;
            }
            if is_rust {
                tree.sources.push(Source::parse(path, &text)?);
            } else if is_manifest {
                tree.manifests.push(Manifest {
                    path: path.to_owned(),
                    text,
                });
            } else {
                tree.pages.push((path.to_owned(), text));
            }
        }
        Ok(tree)
    }

    /// The pages that are Markdown, each after its path.
    pub(super) fn markdown(&self) -> impl Iterator<Item = &(String, String)> {
        self.pages.iter().filter(|(path, _)| path.ends_with(".md"))
    }

    /// A tree of pages, for the rules' own tests.
    #[cfg(test)]
    pub(super) fn of_pages(pages: &[(&str, &str)]) -> Self {
        Self {
            pages: Vec::from_iter(pages.iter().map(|&(path, text)| (path.to_owned(), text.to_owned()))),
            ..Self::default()
        }
    }

    /// A tree of one Rust file, for the rules' own tests.
    #[cfg(test)]
    pub(super) fn of(path: &str, text: &str) -> Self {
        Self {
            sources: vec![Source::parse(path, text).unwrap()],
            ..Self::default()
        }
    }
}

impl Source {
    fn parse(path: &str, text: &str) -> Result<Self> {
        let failure = || format!("{path} does not parse");
        let lexed: Result<TokenStream, syn::Error> = text.parse::<TokenStream>().map_err(syn::Error::from);
        let tokens: TokenStream = lexed.with_context(failure)?;
        Ok(Self {
            path: path.to_owned(),
            text: text.to_owned(),
            ast: syn::parse2::<syn::File>(tokens.clone()).with_context(failure)?,
            tokens,
        })
    }

    /// Whether the file belongs to the package in `dir`.
    pub(super) fn is_below(&self, dir: &str) -> bool {
        self.path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
    }

    /// Whether the whole file is there for tests.
    pub(super) fn is_for_tests(&self) -> bool {
        self.path.ends_with("/tests.rs") || self.path.contains("/tests/")
    }

    /// Every path that the file names, with its line and with `use` trees written out, leaving out what is for tests only.
    pub(super) fn names(&self) -> Vec<(usize, String)> {
        let mut names = Names(Vec::new());
        names.visit_file(&self.ast);
        names.0
    }

    /// Whether this is the first file of a library or a program.
    pub(super) fn is_crate_root(&self) -> bool {
        self.path.ends_with("src/lib.rs") || self.path.ends_with("src/main.rs") || self.path.contains("/src/bin/")
    }
}

/// The paths of a file ([`Source::names`]).
struct Names(Vec<(usize, String)>);

impl Names {
    fn flatten(&mut self, prefix: &str, tree: &syn::UseTree) {
        let join = |ident: &syn::Ident| {
            if prefix.is_empty() {
                ident.to_string()
            } else {
                format!("{prefix}::{ident}")
            }
        };
        match tree {
            syn::UseTree::Path(path) => self.flatten(&join(&path.ident), &path.tree),
            syn::UseTree::Name(name) => self.0.push((name.ident.span().start().line, join(&name.ident))),
            syn::UseTree::Rename(name) => self.0.push((name.ident.span().start().line, join(&name.ident))),
            syn::UseTree::Glob(glob) => self
                .0
                .push((glob.star_token.spans[0].start().line, format!("{prefix}::*"))),
            syn::UseTree::Group(group) => group.items.iter().for_each(|item| self.flatten(prefix, item)),
        }
    }
}

impl<'ast> Visit<'ast> for Names {
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !is_test_only(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        if !is_test_only(&item.attrs) {
            self.flatten("", &item.tree);
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let name: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        let line = path
            .segments
            .first()
            .map_or(0, |segment| segment.ident.span().start().line);
        self.0.push((line, name.join("::")));
        visit::visit_path(self, path);
    }
}

/// Whether an item is there for tests only.
pub(super) fn is_test_only(attributes: &[syn::Attribute]) -> bool {
    has_attribute(attributes, "cfg", "test")
}

/// Whether there is an attribute `name(..)` whose arguments contain `word`.
pub(super) fn has_attribute(attributes: &[syn::Attribute], name: &str, word: &str) -> bool {
    let mut lists = attributes.iter().flat_map(|attribute| attribute.meta.require_list());
    lists.any(|list| list.path.is_ident(name) && list.tokens.to_string().contains(word))
}

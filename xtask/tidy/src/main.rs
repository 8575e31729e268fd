//! The rules of style that no compiler checks, each a small module with a bad sample in its tests.
//!
//! | rule | what it keeps |
//! |---|---|
//! | [`lengths`] | files and functions that fit a reader's head |
//! | [`safety`] | `unsafe` in two crates only, and justified there |
//! | [`banned`] | a core without clock, thread, socket or file |
//! | [`direction`] | imports that point one way |
//! | [`modules`] | a core whose modules stand in an order |
//! | [`messages`] | decisions by typed reasons, and not by wording |
//! | [`gates`] | no feature gate that is always open |
//! | [`words`] | nothing left for later |
//! | [`skips`] | tests that cannot pass by returning early |
//! | [`assertions`] | no assertion that never runs |
//! | [`headers`] | every file says what it is |
//! | [`settings`] | every configuration key explained |
//! | [`pages`] | pages that name what exists |
//! | [`anchors`] | links to headings that exist |
//! | [`paths`] | pages that name sources that exist |
//! | [`history`] | earlier versions in the changelog only |
//! | [`dialect`] | pages, comments and identifiers in the field's words |
//! | [`prose`] | pages whose diffs can be read |
#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "the findings are its output")]

mod anchors;
mod assertions;
mod banned;
mod dialect;
mod direction;
mod gates;
mod headers;
mod history;
mod lengths;
mod messages;
mod modules;
mod pages;
mod paths;
mod prose;
mod safety;
mod settings;
mod skips;
mod source;
mod words;

use std::fmt;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, bail};

use source::Tree;

/// Something that breaks a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Finding {
    path: String,
    line: usize,
    what: String,
}

impl Finding {
    fn new(path: &str, line: usize, what: impl Into<String>) -> Self {
        Self {
            path: path.to_owned(),
            line,
            what: what.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}: {}", self.path, self.line, self.what)
    }
}

type Rule = fn(&Tree) -> Vec<Finding>;

const RULES: [Rule; 18] = [
    lengths::check,
    safety::check,
    banned::check,
    direction::check,
    modules::check,
    messages::check,
    gates::check,
    words::check,
    skips::check,
    assertions::check,
    headers::check,
    settings::check,
    pages::check,
    anchors::check,
    paths::check,
    history::check,
    dialect::check,
    prose::check,
];

fn main() -> ExitCode {
    cairn_support::exit_code(run(cairn_support::root()))
}

/// Checks the whole tree below `root` and prints what breaks a rule.
fn run(root: &Path) -> Result<()> {
    let tree = Tree::read(root)?;
    let findings = check(&tree);
    for finding in &findings {
        println!("{finding}");
    }
    if !findings.is_empty() {
        bail!("{} findings", findings.len());
    }
    println!("tidy: {} files hold to the rules", tree.sources.len());
    Ok(())
}

fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings: Vec<Finding> = RULES.iter().flat_map(|rule| rule(tree)).collect();
    findings.sort();
    findings
}

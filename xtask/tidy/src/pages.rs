//! Pages that name what exists: files that they link to, commands, and metrics.

use std::collections::{BTreeMap, BTreeSet};

use syn::Item;

use super::Finding;
use super::source::Tree;

/// Where the arguments of `cairn` are defined, and those of `cargo xtask`.
const COMMANDS: &str = "cli/src/args/";
const XTASK: &str = "xtask/src/main.rs";
/// How metrics begin, and what a counter's name ends with where it is shown.
const METRIC: &str = "cairn_";
const COUNTER: &str = "_total";
/// How lines begin that a merge has left.
const LEFT: [&str; 3] = ["<<<<<<< ", "=======", ">>>>>>> "];

/// Subcommands, by the name of the enum that has them.
type Commands = BTreeMap<String, BTreeSet<String>>;

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let (cairn, xtask) = (commands(tree, COMMANDS), commands(tree, XTASK));
    let lines = tree.sources.iter().flat_map(|source| source.text.lines());
    let known: String =
        Vec::from_iter(lines.filter(|line| !line.starts_with("use ") && line.contains(METRIC))).join("\n");
    let mut findings = Vec::new();
    for (path, text) in tree.markdown() {
        for (line, number) in text.lines().zip(1..) {
            let mut find = |what: String| findings.push(Finding::new(path, number, what));
            if LEFT
                .iter()
                .any(|mark| line == mark.trim_end() || (mark.ends_with(' ') && line.starts_with(mark)))
            {
                find("a merge has left this".to_owned());
            }
            for target in links(line).filter(|target| !is_there(tree, path, target)) {
                find(format!("there is no file {target}"));
            }
            for code in code(line) {
                if let Some(missing) = missing_command(code, &cairn, &xtask) {
                    find(format!("there is no command `{missing}`"));
                }
                for name in metrics(code).filter(|name| !is_metric(&known, name)) {
                    find(format!("there is no metric {name}"));
                }
            }
        }
    }
    findings
}

/// The variants of each enum below `dir` whose name ends with `Command`, as they are typed.
fn commands(tree: &Tree, dir: &str) -> Commands {
    let mut found = Commands::new();
    for source in tree.sources.iter().filter(|source| source.path.starts_with(dir)) {
        for item in &source.ast.items {
            if let Item::Enum(item) = item
                && item.ident.to_string().ends_with("Command")
            {
                let variants = item.variants.iter().map(|variant| typed(&variant.ident.to_string()));
                found.insert(item.ident.to_string(), variants.collect());
            }
        }
    }
    found
}

/// `JoinToken` as `join-token`.
fn typed(variant: &str) -> String {
    let mut word = String::new();
    for letter in variant.chars() {
        if letter.is_uppercase() && !word.is_empty() {
            word.push('-');
        }
        word.push(letter.to_ascii_lowercase());
    }
    word
}

/// What a line has between backticks, and the line itself where it is one of a block of commands.
fn code(line: &str) -> impl Iterator<Item = &str> {
    let is_command = ["cairn ", "cargo xtask "]
        .iter()
        .any(|begin| line.trim_start().starts_with(begin));
    let whole = is_command.then_some(line.trim());
    whole.into_iter().chain(line.split('`').skip(1).step_by(2))
}

/// The command that a text names and that does not exist.
fn missing_command(text: &str, cairn: &Commands, xtask: &Commands) -> Option<String> {
    let is_word =
        |word: &&str| word.chars().all(|letter| letter.is_ascii_lowercase() || letter == '-') && !word.starts_with('-');
    let mut words = text.split_whitespace();
    let (commands, name) = match words.next()? {
        "cairn" => (cairn, "cairn"),
        "cargo" if words.next() == Some("xtask") => (xtask, "cargo xtask"),
        _ => return None,
    };
    let top = words.next().filter(is_word)?;
    if !commands.get("Command")?.contains(top) {
        return Some(format!("{name} {top}"));
    }
    let below = commands
        .iter()
        .find(|(name, _)| name.strip_suffix("Command").is_some_and(|name| typed(name) == top));
    let (Some((_, below)), Some(next)) = (below, words.next().filter(is_word)) else {
        return None;
    };
    (!below.contains(next)).then(|| format!("{name} {top} {next}"))
}

/// What a line links to in this tree.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let targets = line
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split([')', '#']).next());
    targets.filter(|target| !target.is_empty() && !target.contains("://"))
}

/// The path from the root of what a page links to.
pub(super) fn resolve(page: &str, target: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            ".." => drop(parts.pop()),
            "." | "" => {}
            part => parts.push(part),
        }
    }
    parts.join("/")
}

fn is_there(tree: &Tree, page: &str, target: &str) -> bool {
    let path: String = resolve(page, target);
    let is_below = |file: &String| {
        file.strip_prefix(&path)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    tree.files.contains(&path) || tree.files.iter().any(is_below)
}

fn metrics(code: &str) -> impl Iterator<Item = &str> {
    let words = code.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with(METRIC) && word.len() > METRIC.len())
}

/// `known` has the lines of the sources that may name one.
fn is_metric(known: &str, name: &str) -> bool {
    let name = name.strip_suffix(COUNTER).unwrap_or(name);
    known.contains(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_a_page_names_and_nobody_has() {
        let args = "enum Command { Volume(VolumeCommand), Dev }\nenum VolumeCommand { Show, JoinToken }\nconst M: &str = \"cairn_volumes\";";
        let page = |text: &str| {
            let tree = Tree {
                pages: vec![("docs/page.md".to_owned(), text.to_owned())],
                files: ["docs/there.md", "README.md"].map(str::to_owned).into(),
                ..Tree::of("cli/src/args/mod.rs", args)
            };
            check(&tree).into_iter().map(|finding| finding.what).collect::<Vec<_>>()
        };
        let fine = "[a](there.md#x) [b](../README.md) [c](https://x.example)\\n    cairn volume join-token x\\n`cairn dev --dir D` `cairn` `cairn volume NAME` `cairn_volumes_total`";
        assert_eq!(page(&fine.replace("\\n", "\n")), Vec::<String>::new());
        assert_eq!(page("[a](gone.md)"), ["there is no file gone.md"]);
        assert_eq!(
            page("`cairn volume burn x`"),
            ["there is no command `cairn volume burn`"]
        );
        assert_eq!(page("    cairn status"), ["there is no command `cairn status`"]);
        assert_eq!(page("`cairn_moons`"), ["there is no metric cairn_moons"]);
        assert_eq!(page(&format!("{}HEAD", LEFT[0])), ["a merge has left this"]);
    }
}

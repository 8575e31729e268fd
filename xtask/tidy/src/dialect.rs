//! Pages, comments and identifiers use the words that storage engineers search for.
//!
//! The generated references are pages too, so this covers the help texts. String literals and block comments are not searched.

use std::collections::BTreeMap;
use std::ops::Range;

use proc_macro2::{LineColumn, TokenStream, TokenTree};

use super::Finding;
use super::source::{Source, Tree};

/// What not to write, and what to write instead. `docs/start/glossary.md` defines the terms.
const WORDS: [(&[&str], &str); 13] = [
    (&["anew"], "rebuilt, again or regenerated"),
    (&["mend", "mends", "mended", "mending"], "fix or repair"),
    (&["wish", "wishes", "wished"], "spec or request"),
    (&["by itself", "by themselves"], "automatically"),
    (
        &["given up", "gives up", "give up", "gave up", "giving up"],
        "declared lost, abandoned or forced read-only",
    ),
    (&["no room", "make room", "has room"], "free space"),
    (&["requests a second"], "IOPS"),
    (&["fail-over"], "failover"),
    (&["dear", "dearer", "dearest"], "expensive"),
    (&["give way", "gives way", "gave way"], "yields"),
    (&["heed", "heeds", "heeded"], "honours"),
    (&["patience"], "timeout"),
    (&["patient", "patiently"], "with retries or with a timeout"),
];

/// Identifiers that cannot be renamed, each with the folder in which it may appear. Longer ones that contain them are refused.
const FIXED: [(&str, &str); 8] = [
    // A command of the catalogue: `meta.proto` names it, and the simulator's traces print it.
    ("GiveUpDisk", "storage-engine"),
    // A request and an answer between node plugins, which serde sends by these names.
    ("HasGivenUp", "csi-driver/src/node/share"),
    ("GaveUp", "csi-driver/src/node/share"),
    // JSON keys of `cairn disk list` and of `cairn backup collect`.
    ("given_up", "cli"),
    ("given_up", "storage-engine/backup/core"),
    // Flags of `cairn backup collect`, of the operator, and of `cargo xtask kube e2e`.
    ("give_up_after", "cli"),
    ("wishes", "operator"),
    ("anew", "tests/kubernetes/src/e2e"),
];

/// A word in lower case, after the number of its line.
type Word = (usize, String);

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let phrases: Phrases = Phrases::new();
    let mut findings: Vec<Finding> = Vec::new();
    for (path, text) in &tree.pages {
        findings.extend(phrases.find(path, &prose_words((1..).zip(text.lines()))));
    }
    for source in &tree.sources {
        let mut tokens: Tokens = Tokens::default();
        tokens.add(source.tokens.clone());
        let comments = (1..)
            .zip(source.text.lines())
            .filter_map(|(number, line)| tokens.comment(number, line));
        findings.extend(phrases.find(&source.path, &prose_words(comments)));
        for (name, line) in tokens.identifiers.iter().filter(|(name, _)| !is_fixed(source, name)) {
            for mut finding in phrases.find(&source.path, &identifier_words(*line, name)) {
                finding.what = format!("{name} has {}", finding.what);
                findings.push(finding);
            }
        }
    }
    findings
}

fn is_fixed(source: &Source, name: &str) -> bool {
    FIXED.iter().any(|&(fixed, dir)| fixed == name && source.is_below(dir))
}

/// The phrases of [`WORDS`] with their replacements, by their first word.
struct Phrases(BTreeMap<&'static str, Vec<(&'static str, &'static str)>>);

impl Phrases {
    fn new() -> Self {
        let mut all: Self = Self(BTreeMap::new());
        for (phrases, instead) in WORDS {
            for &phrase in phrases {
                let first: &str = phrase.split(' ').next().unwrap_or(phrase);
                all.0.entry(first).or_default().push((phrase, instead));
            }
        }
        all
    }

    /// A phrase may continue on the next line. It is reported where it begins.
    fn find(&self, path: &str, words: &[Word]) -> Vec<Finding> {
        let mut findings: Vec<Finding> = Vec::new();
        for (at, (line, word)) in words.iter().enumerate() {
            let Some(candidates) = self.0.get(word.as_str()) else {
                continue;
            };
            for &(phrase, instead) in candidates {
                let near = words[at..].iter().take_while(|(other, _)| *other <= line + 1);
                let found = near.map(|(_, word)| word.as_str()).take(phrase.split(' ').count());
                if found.eq(phrase.split(' ')) {
                    findings.push(Finding::new(path, *line, format!("\"{phrase}\": write {instead}")));
                }
            }
        }
        findings
    }
}

/// Leaves out code spans, flags and placeholders, which are names that programs rely on.
fn prose_words<'a>(lines: impl Iterator<Item = (usize, &'a str)>) -> Vec<Word> {
    let mut words: Vec<Word> = Vec::new();
    for (number, line) in lines {
        let prose = line.split('`').step_by(2).flat_map(str::split_whitespace);
        for word in prose.filter(|word| !word.starts_with(['-', '<'])) {
            let bare: &str = word.trim_matches(|letter: char| !letter.is_alphanumeric());
            words.push((number, bare.to_lowercase()));
        }
    }
    words
}

/// Splits at underscores, and before the capital that begins a word: `is_NBDServer` has `is`, `nbd` and `server`.
fn identifier_words(line: usize, name: &str) -> Vec<Word> {
    let letters: Vec<char> = name.chars().collect();
    let mut spaced: String = String::new();
    for (at, letter) in letters.iter().enumerate() {
        if letter.is_uppercase() && at > 0 {
            let is_before_lower_case: bool = letters.get(at + 1).is_some_and(|next| next.is_lowercase());
            if is_before_lower_case || !letters[at - 1].is_uppercase() {
                spaced.push('_');
            }
        }
        spaced.push(*letter);
    }
    let words = spaced.split('_').filter(|word| !word.is_empty());
    words.map(|word| (line, word.to_lowercase())).collect()
}

/// What this rule needs of a file's tokens.
#[derive(Default)]
struct Tokens {
    /// Each identifier, with the line of its first use.
    identifiers: BTreeMap<String, usize>,
    /// The literals that contain two slashes. A doc comment is a literal too, which begins at its own slashes.
    literals: Vec<Range<LineColumn>>,
}

impl Tokens {
    fn add(&mut self, stream: TokenStream) {
        for token in stream {
            match token {
                TokenTree::Group(group) => self.add(group.stream()),
                TokenTree::Ident(name) => {
                    let line = || name.span().start().line;
                    self.identifiers.entry(name.to_string()).or_insert_with(line);
                }
                TokenTree::Literal(literal) if literal.to_string().contains("//") => {
                    self.literals.push(literal.span().start()..literal.span().end());
                }
                TokenTree::Literal(_) | TokenTree::Punct(_) => {}
            }
        }
    }

    /// The comment on a line, after the line's number: what follows the first two slashes that are not inside a literal.
    fn comment<'a>(&self, line: usize, text: &'a str) -> Option<(usize, &'a str)> {
        let (at, _): (usize, &str) = text.match_indices("//").find(|&(at, _)| {
            let column: usize = text[..at].chars().count();
            let place: LineColumn = LineColumn { line, column };
            !self
                .literals
                .iter()
                .any(|literal| literal.start < place && place < literal.end)
        })?;
        Some((line, text[at..].trim_start_matches(['/', '!'])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_page(text: &str) -> Vec<String> {
        let tree = Tree::of_pages(&[("docs/internals/page.md", text)]);
        check(&tree).into_iter().map(|finding| finding.what).collect()
    }

    fn lines(path: &str, text: &str) -> Vec<usize> {
        let mut findings = check(&Tree::of(path, text));
        findings.sort();
        findings.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn finds_the_words_in_prose_only() {
        assert_eq!(in_page("Replicas are made anew, by themselves.").len(), 2);
        assert_eq!(in_page("Mend it."), ["\"mend\": write fix or repair"]);
        assert_eq!(in_page("A disk with no room is given up.").len(), 2);
        assert_eq!(
            in_page("It waits patiently before giving up, out of patience.").len(),
            3
        );
        assert!(in_page("We recommend `WishRefused`, `wish` and --wishes <WISHES>.").is_empty());
    }

    #[test]
    fn finds_a_phrase_that_is_wrapped() {
        assert_eq!(in_page("The disk is given\nup.").len(), 1);
        assert!(in_page("A name is given\n\nUp to three.").is_empty());
        assert_eq!(lines("x.rs", "/// It is given\n/// up.\nfn f() {}"), [1]);
    }

    #[test]
    fn finds_the_words_in_every_kind_of_line_comment() {
        let text =
            "//! Anew.\n/// Mend, see http://a.example.\nfn f() {\n// Heed.\ng(\"é://\"); // A wish.\n// `wish`\n}";
        assert_eq!(lines("x.rs", text), [1, 2, 4, 5]);
    }

    #[test]
    fn leaves_string_literals_alone() {
        let text = "fn f() {\ng(\"a wish // anew\");\ng(r#\"\n// mend \" // heed\n\"#);\n}";
        assert!(lines("x.rs", text).is_empty());
    }

    #[test]
    fn finds_the_words_in_identifiers_also_inside_macros() {
        for bad in ["is_given_up", "GiveUpDisk", "has_room", "PATIENCE", "NBDWish", "v2Anew"] {
            assert_eq!(
                lines("x.rs", &format!("fn f() {{\nm!({bad});\n{bad};\n}}")),
                [2],
                "{bad}"
            );
        }
        for good in ["recommend", "has_headroom", "GivenUpload", "AMENDED", "_"] {
            assert!(lines("x.rs", &format!("m!({good});")).is_empty(), "{good}");
        }
        let findings = check(&Tree::of("x.rs", "fn has_room() {}"));
        assert_eq!(findings[0].what, "has_room has \"has room\": write free space");
    }

    #[test]
    fn a_fixed_name_is_allowed_only_as_it_is_and_in_its_folder() {
        assert!(lines("storage-engine/x.rs", "struct GiveUpDisk;").is_empty());
        assert_eq!(lines("storage-engine/x.rs", "struct GiveUpDiskReply;"), [1]);
        assert_eq!(lines("operator/x.rs", "struct GiveUpDisk;"), [1]);
    }

    #[test]
    fn this_file_passes() {
        assert!(lines("dialect.rs", include_str!("dialect.rs")).is_empty());
    }
}

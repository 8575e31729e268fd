//! Nothing left for later, and nothing left lying about.

use super::Finding;
use super::source::Tree;

/// Words that must not stand in a Rust file, written in two parts so that this file may hold them.
const WORDS: [(&str, &str, &str); 6] = [
    ("TO", "DO", "finish it, or describe it where its reader will look"),
    ("FIX", "ME", "mend it"),
    ("to", "do!(", "finish it"),
    ("unimple", "mented!(", "finish it"),
    ("allow(dead", "_code)", "remove what nothing uses"),
    ("db", "g!(", "remove it"),
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (start, end, remedy) in WORDS {
        let word: String = format!("{start}{end}");
        for source in tree.sources.iter().filter(|source| source.text.contains(&word)) {
            let lines = (1..).zip(source.text.lines()).filter(|(_, line)| line.contains(&word));
            findings.extend(lines.map(|(number, _)| Finding::new(&source.path, number, format!("{word}: {remedy}"))));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_was_left_for_later() {
        let text = format!(
            "// {}{}: later\nfn f() {{ {}{}) }}\n",
            "TO", "DO", "unimple", "mented!("
        );
        let lines: Vec<usize> = check(&Tree::of("x.rs", &text))
            .iter()
            .map(|finding| finding.line)
            .collect();
        assert_eq!(lines, [1, 2]);
    }
}

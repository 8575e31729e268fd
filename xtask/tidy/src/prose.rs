//! Prose in lines that are short enough for a diff. Tables, headings, code and generated pages are as long as they are.

use super::Finding;
use super::source::Tree;

const COLUMNS_MAX: usize = 100;

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let written = tree
        .markdown()
        .filter(|(_, text)| !text.contains("Made by `cargo xtask"));
    written
        .flat_map(|(path, text)| {
            too_long(text).map(|line| Finding::new(path, line, format!("wrap this at {COLUMNS_MAX} columns")))
        })
        .collect()
}

fn too_long(text: &str) -> impl Iterator<Item = usize> {
    let mut is_fenced: bool = false;
    text.lines().zip(1..).filter_map(move |(line, number)| {
        is_fenced ^= line.trim_start().starts_with("```");
        let is_prose: bool =
            !is_fenced && !line.starts_with("    ") && !line.trim_start().starts_with(['|', '#', '<', '`', '!']);
        (is_prose && line.chars().count() > COLUMNS_MAX).then_some(number)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_prose_is_too_long() {
        let text: String = "X\n| X\n    X\n```\nX\n```\n- X\nshort".replace('X', &"word ".repeat(21));
        assert_eq!(Vec::from_iter(super::too_long(&text)), [1, 7]);
    }
}

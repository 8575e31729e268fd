//! Compares an output with a page's excerpt of it, in which a line `...` stands for any number of lines.

use super::masks::mask;

const GAP: &str = "...";

pub(super) fn matches(shown: &[String], real: &[String]) -> bool {
    matches_masked(&mask(shown), &mask(real))
}

fn matches_masked(shown: &[String], real: &[String]) -> bool {
    match shown.split_first() {
        None => real.is_empty(),
        Some((line, rest)) if line == GAP => (0..=real.len()).any(|skipped| matches_masked(rest, &real[skipped..])),
        Some((line, rest)) => real.first() == Some(line) && matches_masked(rest, &real[1..]),
    }
}

/// Returns the excerpt of `real` that corresponds to `shown`, or all of `real` if there is none.
pub(super) fn refresh(shown: &[String], real: &[String]) -> Vec<String> {
    let masked: Vec<String> = mask(real);
    let (mut excerpt, mut next): (Vec<String>, usize) = (Vec::new(), 0);
    for part in mask(shown).split(|line| line == GAP) {
        // Reversed, so that the first of equally similar positions wins.
        let best: Option<usize> = (next..=real.len())
            .rev()
            .filter(|start| start + part.len() <= real.len())
            .max_by_key(|start| common_words(part, &masked[*start..]));
        let Some(start) = best else { return real.to_vec() };
        next = start + part.len();
        excerpt.extend_from_slice(&real[start..next]);
        excerpt.push(GAP.to_owned());
    }
    excerpt.pop();
    if matches(&excerpt, real) {
        excerpt
    } else {
        real.to_vec()
    }
}

fn common_words(left: &[String], right: &[String]) -> usize {
    left.iter()
        .zip(right)
        .flat_map(|(left, right)| left.split(' ').zip(right.split(' ')))
        .filter(|(left, right)| left == right)
        .count()
}

#[test]
fn a_changed_word_or_line_is_detected_and_refreshed() {
    let lines = |text: &str| -> Vec<String> { text.split('|').map(str::to_owned).collect() };
    let all: &str = "Volume: data|Health: healthy|Pool: hdd";
    for (stale, fresh) in [
        ("...|Health: degraded|...", "...|Health: healthy|..."),
        ("Volume: data|...|Pool: ssd", "Volume: data|...|Pool: hdd"),
        ("Volume: data|Health: healthy", all),
        ("Health: healthy|...", all),
    ] {
        assert!(!matches(&lines(stale), &lines(all)), "{stale}");
        assert!(matches(&lines(fresh), &lines(all)), "{fresh}");
        assert_eq!(refresh(&lines(stale), &lines(all)), lines(fresh));
    }
}

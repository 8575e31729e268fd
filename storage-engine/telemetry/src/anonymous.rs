//! Anonymises a metrics page for unauthenticated scrapers. Every series stays, so that every alert still fires, but all
//! names except those of nodes are hidden.
//!
//! A volume's name becomes its number, which is the same on every engine and at every scrape, as joins and rates need. That makes its
//! series unique, so their other names become empty. In any other series, each name becomes its rank among the page's names of that label.
//! Unlike a hash, neither can be used to test a guess.

use std::collections::{BTreeMap, BTreeSet};

const VOLUME: &str = "volume";

/// Whether a label's value may be shown: one of Cairn's own words or ids, or a node's name. Unlisted labels are hidden,
/// so a new one reveals nothing.
fn is_public(label: &str, value: &str) -> bool {
    match label {
        "disk" | "le" | "listener" | "node" | "op" | "peer" | "service" | "stage" | "version" => true,
        // A quota for one pool is `capacity/POOL`.
        "resource" => !value.contains('/'),
        _ => false,
    }
}

/// A line of the OpenMetrics text format that has labels.
struct Series<'a> {
    metric: &'a str,
    /// The labels' names and values. The values are still escaped.
    labels: Vec<(&'a str, &'a str)>,
    value: &'a str,
}

impl<'a> Series<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (metric, mut rest): (&str, &str) = line.split_once('{')?;
        let mut labels: Vec<(&str, &str)> = Vec::new();
        while !rest.starts_with('}') {
            let (label, after): (&str, &str) = rest.split_once("=\"")?;
            let mut is_escaped = false;
            let end: usize = after.find(|next: char| {
                let is_end: bool = next == '"' && !is_escaped;
                is_escaped = next == '\\' && !is_escaped;
                is_end
            })?;
            labels.push((label, &after[..end]));
            rest = after[end + 1..].trim_start_matches(',');
        }
        Some(Self {
            metric,
            labels,
            value: &rest[1..],
        })
    }

    fn volume(&self) -> Option<&'a str> {
        self.labels
            .iter()
            .find(|(label, _)| *label == VOLUME)
            .map(|(_, name)| *name)
    }
}

/// Replaces the names in a metrics page by numbers. A line is left out if its labels cannot be parsed, or if
/// `number_of` does not know its volume.
pub fn without_names(page: &str, number_of: impl Fn(&str) -> Option<u64>) -> String {
    let mut names: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for series in page
        .lines()
        .filter_map(Series::parse)
        .filter(|series| series.volume().is_none())
    {
        for (label, name) in series
            .labels
            .into_iter()
            .filter(|(label, name)| !is_public(label, name))
        {
            names.entry(label).or_default().insert(name);
        }
    }
    let ranks: BTreeMap<(&str, &str), usize> = names
        .iter()
        .flat_map(|(label, names)| names.iter().map(|name| (*label, *name)).zip(1..))
        .collect();
    let rewrite = |line: &str| {
        if line.starts_with('#') || !line.contains('{') {
            return Some(format!("{line}\n"));
        }
        let series: Series<'_> = Series::parse(line)?;
        let number: Option<u64> = match series.volume() {
            Some(name) => Some(number_of(name)?),
            None => None,
        };
        let shown = series
            .labels
            .iter()
            .map(|&(label, name)| match (number, ranks.get(&(label, name))) {
                _ if is_public(label, name) => format!("{label}=\"{name}\""),
                (Some(number), _) if label == VOLUME => format!("{label}=\"hidden-{number}\""),
                (None, Some(rank)) => format!("{label}=\"hidden-{rank}\""),
                _ => format!("{label}=\"\""),
            });
        Some(format!(
            "{}{{{}}}{}\n",
            series.metric,
            Vec::from_iter(shown).join(","),
            series.value
        ))
    };
    page.lines().filter_map(rewrite).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_stay_distinct_and_joinable_without_their_names() {
        let page = r#"# HELP used {a}
used{tenant="zoo",resource="bytes"} 1
used{tenant="a\",b=\\",resource="bytes"} 2
limit{tenant="zoo",resource="bytes"} 3
limit{tenant="zoo",resource="capacity/zoo-pool"} 5
info{volume="zoo-db",claim="zoo/db",tenant="zoo",zone="east"} 1
requests{volume="zoo-db",op="read"} 6
requests{volume="gone",op="read"} 7
up{path="/mnt/zoo",disk="d"} 1
torn{tenant="zoo
plain 4
# EOF
"#;
        let expected = r#"# HELP used {a}
used{tenant="hidden-2",resource="bytes"} 1
used{tenant="hidden-1",resource="bytes"} 2
limit{tenant="hidden-2",resource="bytes"} 3
limit{tenant="hidden-2",resource="hidden-1"} 5
info{volume="hidden-17",claim="",tenant="",zone=""} 1
requests{volume="hidden-17",op="read"} 6
up{path="hidden-1",disk="d"} 1
plain 4
# EOF
"#;
        assert_eq!(without_names(page, |name| (name == "zoo-db").then_some(17)), expected);
    }
}

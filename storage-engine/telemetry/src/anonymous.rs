//! A page of metrics for a scraper without authority: every series, so that every alert still fires, but no tenant's names.
//!
//! A series of a volume is unique without those labels, and gets empty values. In any other, each name becomes its rank among the page's
//! names of that label. Unlike a hash, a rank cannot be used to test a guess.

use std::collections::{BTreeMap, BTreeSet};

/// The labels whose values tenants choose, or that name them.
const NAMING: [&str; 6] = ["claim", "class", "copy", "namespace", "schedule", "tenant"];

/// A line of the OpenMetrics text format that has labels.
struct Series<'a> {
    metric: &'a str,
    /// The values are still escaped.
    labels: Vec<(&'a str, &'a str)>,
    value: &'a str,
}

impl<'a> Series<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (metric, mut rest): (&str, &str) = line.split_once('{')?;
        let mut labels: Vec<(&str, &str)> = Vec::new();
        while !rest.starts_with('}') {
            let (label, after): (&str, &str) = rest.split_once("=\"")?;
            let mut is_escaped: bool = false;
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

    fn is_of_volume(&self) -> bool {
        self.labels.iter().any(|(label, _)| *label == "volume")
    }
}

/// See the module. A line whose labels cannot be read is left out.
pub fn without_names(page: &str) -> String {
    let mut names: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for series in page
        .lines()
        .filter_map(Series::parse)
        .filter(|series| !series.is_of_volume())
    {
        for (label, name) in series.labels.into_iter().filter(|(label, _)| NAMING.contains(label)) {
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
        let shown = series
            .labels
            .iter()
            .map(|&(label, name)| match ranks.get(&(label, name)) {
                _ if !NAMING.contains(&label) => format!("{label}=\"{name}\""),
                Some(rank) if !series.is_of_volume() => format!("{label}=\"hidden-{rank}\""),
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
info{volume="pvc-1",claim="zoo/db",tenant="zoo",zone="east"} 1
torn{tenant="zoo
plain 4
# EOF
"#;
        let expected = r#"# HELP used {a}
used{tenant="hidden-2",resource="bytes"} 1
used{tenant="hidden-1",resource="bytes"} 2
limit{tenant="hidden-2",resource="bytes"} 3
info{volume="pvc-1",claim="",tenant="",zone="east"} 1
plain 4
# EOF
"#;
        assert_eq!(without_names(page), expected);
    }
}

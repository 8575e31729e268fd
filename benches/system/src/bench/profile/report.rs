//! The results of a profile: a table for each section, and the keys that have limits.

use cairn_support::table;
use serde_json::{Map, Value, json};

use super::caps::Profile;
use super::{BULK, BULK_OF_THREE};
use crate::bench::report::System;

/// Stands for a figure. A text cannot be mistaken for a small number, as `null` can.
const UNFINISHED: &str = "did not finish";
const ELECTIONS: &str = "elections";

/// A key, its profile and section, the figure whose worst value it is, and its limit.
const KEYS: [(&str, Profile, &str, &str, f64); 6] = [
    ("link_unused_percent", Profile::Lan, "bulk", "unused_percent", 10.0),
    ("sent_per_written", Profile::Lan, "bulk", "sent_per_written", 2.15),
    ("sent_per_missed", Profile::Lan, "restart", "sent_per_missed", 1.2),
    ("neighbour_added_ms", Profile::Lan, "neighbour", "added_ms", 25.0),
    (
        "rebuild_unused_percent",
        Profile::Cloud,
        "rebuild",
        "unused_percent",
        20.0,
    ),
    (
        "rebuild_sent_per_data",
        Profile::Cloud,
        "busy-rebuild",
        "sent_per_data",
        2.5,
    ),
];

/// One case of a section. If it did not finish, its figures are those at its time limit.
pub(super) struct Row {
    case: String,
    is_finished: bool,
    figures: Vec<(&'static str, f64)>,
}

impl Row {
    pub(super) fn new(case: impl Into<String>, is_finished: bool) -> Self {
        Self {
            case: case.into(),
            is_finished,
            figures: Vec::new(),
        }
    }

    pub(super) fn with(mut self, name: &'static str, value: f64) -> Self {
        self.figures.push((name, (value * 1e3).round() / 1e3));
        self
    }

    /// Adds the elections between two sums of terms.
    pub(super) fn with_elections(self, before: u64, after: u64) -> Self {
        self.with(ELECTIONS, after.abs_diff(before) as f64)
    }

    fn figure(&self, name: &str) -> Option<f64> {
        self.figures
            .iter()
            .find(|(own, _)| *own == name)
            .map(|(_, value)| *value)
    }
}

/// What a section measured on one system.
pub(super) struct Outcome {
    pub(super) section: &'static str,
    pub(super) system: System,
    pub(super) rows: Vec<Row>,
    /// What ended it early, or was wrong with the data.
    pub(super) error: Option<String>,
}

impl Outcome {
    pub(super) fn is_finished(&self) -> bool {
        self.error.is_none() && self.rows.iter().all(|row| row.is_finished)
    }

    pub(super) fn print(&self) {
        let mut head: Vec<&str> = vec![self.section];
        for (name, _) in self.rows.iter().flat_map(|row| &row.figures) {
            if !head.contains(name) {
                head.push(name);
            }
        }
        let cells = |row: &Row| {
            let case: String = if row.is_finished {
                row.case.clone()
            } else {
                format!("{} ({UNFINISHED})", row.case)
            };
            let cell = |name: &&str| row.figure(name).map(|value| value.to_string()).unwrap_or_default();
            Vec::from_iter(std::iter::once(case).chain(head[1..].iter().map(cell)))
        };
        if !self.rows.is_empty() {
            table::print(&head, &Vec::from_iter(self.rows.iter().map(cells)));
        }
        match &self.error {
            Some(error) => println!("{UNFINISHED}: {error}\n"),
            None if self.system == System::Cairn => println!("no I/O error, and no wrong byte\n"),
            None => println!(),
        }
    }

    fn json_rows(&self) -> Vec<Value> {
        let (section, system): (&str, &str) = (self.section, self.system.name());
        let measured = |row: &Row| {
            let mut object: Value =
                json!({"section": section, "system": system, "case": row.case, "finished": row.is_finished});
            for (name, value) in &row.figures {
                object[*name] = json!(value);
            }
            object
        };
        let failed = |error: &String| json!({"section": section, "system": system, "finished": false, "error": error});
        self.rows
            .iter()
            .map(measured)
            .chain(self.error.iter().map(failed))
            .collect()
    }
}

/// A figure that has a limit. It has no value if its section did not finish.
struct Key {
    name: &'static str,
    value: Option<f64>,
    limit: f64,
    /// The limit is a minimum, not a maximum.
    is_minimum: bool,
}

/// The least ratio of the bulk rates with two replicas and with three.
fn rate_over_three(two: &Outcome, three: &Outcome) -> Key {
    let ratio = |(two, three): (&Row, &Row)| Some(two.figure("mib_per_s")? / three.figure("mib_per_s")?);
    let least: Option<f64> = two.rows.iter().zip(&three.rows).filter_map(ratio).reduce(f64::min);
    Key {
        name: "rate_over_three_replicas",
        value: least
            .filter(|_| two.is_finished() && three.is_finished())
            .map(|least| (least * 1e3).round() / 1e3),
        limit: 1.7,
        is_minimum: true,
    }
}

/// The profile's keys, as far as their sections were run.
fn keys(profile: Profile, outcomes: &[Outcome]) -> Vec<Key> {
    let own: Vec<&Outcome> = outcomes
        .iter()
        .filter(|outcome| outcome.system == System::Cairn)
        .collect();
    let of = |section: &str| own.iter().find(|outcome| outcome.section == section);
    let mut keys: Vec<Key> = Vec::new();
    for (name, _, section, figure, limit) in KEYS.into_iter().filter(|key| key.1 == profile) {
        if let Some(outcome) = of(section) {
            let worst: Option<f64> = outcome
                .rows
                .iter()
                .filter_map(|row| row.figure(figure))
                .reduce(f64::max);
            keys.push(Key {
                name,
                value: worst.filter(|_| outcome.is_finished()),
                // With a witness, the leader sends one copy less.
                limit: if name == "sent_per_written" && of(BULK_OF_THREE).is_some() {
                    1.15
                } else {
                    limit
                },
                is_minimum: false,
            });
        }
    }
    if let Some((two, three)) = of(BULK).zip(of(BULK_OF_THREE)).filter(|_| profile == Profile::Lan) {
        keys.push(rate_over_three(two, three));
    }
    let counts: Vec<f64> = own
        .iter()
        .flat_map(|outcome| &outcome.rows)
        .filter_map(|row| row.figure(ELECTIONS))
        .collect();
    if !counts.is_empty() {
        let is_complete: bool = own.iter().all(|outcome| outcome.error.is_none());
        keys.push(Key {
            name: "needless_elections",
            value: is_complete.then(|| counts.iter().sum()),
            limit: 0.0,
            is_minimum: false,
        });
    }
    keys
}

pub(super) fn print_keys(profile: Profile, outcomes: &[Outcome]) {
    let cells = |key: &Key| {
        let holds: bool = key.value.is_some_and(|value| {
            if key.is_minimum {
                value >= key.limit
            } else {
                value <= key.limit
            }
        });
        vec![
            key.name.to_owned(),
            key.value
                .map_or_else(|| UNFINISHED.to_owned(), |value| value.to_string()),
            format!("at {} {}", if key.is_minimum { "least" } else { "most" }, key.limit),
            if holds { "yes" } else { "NO" }.to_owned(),
        ]
    };
    let rows: Vec<Vec<String>> = keys(profile, outcomes).iter().map(cells).collect();
    if !rows.is_empty() {
        table::print(&["key", "measured", "limit", "holds"], &rows);
    }
}

/// An object with the keys, and with all rows under `rows`.
pub(super) fn json(profile: Profile, outcomes: &[Outcome]) -> Value {
    let entry = |key: &Key| {
        (
            key.name.to_owned(),
            key.value.map_or_else(|| UNFINISHED.into(), Value::from),
        )
    };
    let mut object: Map<String, Value> = keys(profile, outcomes).iter().map(entry).collect();
    object.insert(
        "rows".to_owned(),
        outcomes.iter().flat_map(Outcome::json_rows).collect(),
    );
    Value::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restart(is_finished: bool, error: Option<&str>) -> Value {
        let row = |ratio: f64| {
            Row::new("case", is_finished)
                .with("sent_per_missed", ratio)
                .with_elections(4, 5)
        };
        let outcome: Outcome = Outcome {
            section: "restart",
            system: System::Cairn,
            rows: vec![row(1.5), row(1.0)],
            error: error.map(str::to_owned),
        };
        json(Profile::Lan, &[outcome])
    }

    #[test]
    fn a_key_is_the_worst_of_its_rows() {
        let report: Value = restart(true, None);
        assert_eq!(report["sent_per_missed"], 1.5);
        assert_eq!(report["needless_elections"], 2.0);
        assert!(report.get("sent_per_written").is_none());
    }

    #[test]
    fn a_timeout_or_wrong_data_leaves_no_number() {
        assert_eq!(restart(false, None)["sent_per_missed"], UNFINISHED);
        assert_eq!(restart(true, Some("wrong data"))["sent_per_missed"], UNFINISHED);
    }
}

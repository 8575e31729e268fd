//! Benchmark results, as a table and as JSON.

use cairn_support::table;
use cairn_tests::fio::Figures;
use serde_json::{Value, json};

use super::{State, workload};

/// What was measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum System {
    /// A file on the same filesystem.
    Raw,
    /// A volume of three replicas.
    Cairn,
    /// The same, of the build that `--before` names.
    Before,
    /// A volume of two replicas and a witness.
    Witness,
    /// An image of three replicas.
    Ceph,
    /// A volume of three replicas.
    Longhorn,
}

impl System {
    /// All but the raw disk.
    pub(super) const REPLICATED: [Self; 3] = [Self::Cairn, Self::Ceph, Self::Longhorn];

    /// As it stands in the table and the JSON.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Cairn => "cairn",
            Self::Before => "before",
            Self::Witness => "witness",
            Self::Ceph => "ceph",
            Self::Longhorn => "longhorn",
        }
    }
}

/// The state that ageing has left a system in. What a system does not have is `None`.
#[derive(Debug, Clone, Copy, Default, serde::Serialize)]
pub(super) struct Age {
    pub(super) volume_bytes: u64,
    /// Bytes of random 4 KiB writes, relative to the volume's size.
    pub(super) random_writes_percent: u64,
    /// Of each disk's capacity.
    pub(super) full_percent: Option<f64>,
    /// Of each disk's raw size.
    pub(super) device_percent: Option<f64>,
    /// For each disk.
    pub(super) cache_bytes: Option<u64>,
    /// How many times the block map exceeds that cache.
    pub(super) map_over_cache: Option<f64>,
    /// The speed of the machine's disk, around the system's turn.
    pub(super) raw_iops_before: f64,
    pub(super) raw_iops_after: f64,
}

/// The columns of [`ages`].
pub(super) const AGE_HEAD: [&str; 8] = [
    "system",
    "data, MiB",
    "random writes",
    "capacity used",
    "device used",
    "cache, KiB",
    "map / cache",
    "raw IOPS",
];

/// A line for each system that was aged.
pub(super) fn ages(rows: &[Row]) -> Vec<Vec<String>> {
    let percent = |percent: Option<f64>| percent.map_or_else(String::new, |percent| format!("{percent:.0}%"));
    let line = |system: System| {
        let age: Age = rows.iter().filter(|row| row.system == system).find_map(|row| row.age)?;
        Some(vec![
            system.name().to_owned(),
            (age.volume_bytes >> 20).to_string(),
            format!("{}%", age.random_writes_percent),
            percent(age.full_percent),
            percent(age.device_percent),
            age.cache_bytes
                .map_or_else(String::new, |bytes| (bytes >> 10).to_string()),
            age.map_over_cache
                .map_or_else(String::new, |times| format!("{times:.1}")),
            format!("{:.0} / {:.0}", age.raw_iops_before, age.raw_iops_after),
        ])
    };
    System::REPLICATED
        .into_iter()
        .chain([System::Before])
        .filter_map(line)
        .collect()
}

/// What the device did for each byte that a client has read, or that a replica has stored.
#[derive(Debug, Clone, Copy, serde::Serialize)]
pub(super) struct Traffic {
    pub(super) written_per_byte: f64,
    pub(super) read_per_byte: f64,
    pub(super) ios_per_mib: f64,
}

/// The columns of [`aged_details`].
pub(super) const DETAILS_HEAD: [&str; 9] = [
    "workload",
    "system",
    "MiB/s",
    "until idle",
    "written",
    "read",
    "I/Os per MiB",
    "p99, ms",
    "longest, ms",
];

/// A line for each row that has the device's counts.
pub(super) fn aged_details(rows: &[Row]) -> Vec<Vec<String>> {
    let line = |row: &Row| {
        let traffic: Traffic = row.traffic?;
        Some(vec![
            row.workload.to_owned(),
            row.system.name().to_owned(),
            format!("{:.1}", row.figures.mib_per_s),
            row.settled_mib_per_s
                .map_or_else(String::new, |rate| format!("{rate:.1}")),
            format!("{:.2}", traffic.written_per_byte),
            format!("{:.2}", traffic.read_per_byte),
            format!("{:.0}", traffic.ios_per_mib),
            format!("{:.1}", row.figures.p99_us / 1000.0),
            format!("{:.0}", row.figures.longest_us / 1000.0),
        ])
    };
    rows.iter().filter_map(line).collect()
}

/// Prints [`aged_details`].
pub(super) fn print_aged(rows: &[Row]) {
    table::print(&DETAILS_HEAD, &aged_details(rows));
}

/// One measurement.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) workload: &'static str,
    pub(super) system: System,
    /// `None` on fresh disks.
    pub(super) age: Option<Age>,
    pub(super) figures: Figures,
    /// Only on aged disks, for a client that is alone.
    pub(super) traffic: Option<Traffic>,
    /// The rate with the time that the device stayed busy afterwards, where the row began with an idle one.
    pub(super) settled_mib_per_s: Option<f64>,
    pub(super) cpu_us_per_io: f64,
    pub(super) load_average: f64,
    /// IOPS and median latency of every round, in order.
    rounds: Vec<(f64, f64)>,
}

impl Row {
    /// A row; `cpu_us` is what all its servers used during the measurement.
    pub(super) fn new(
        workload: &'static str,
        system: System,
        figures: &Figures,
        cpu_us: u64,
        load_average: f64,
    ) -> Self {
        let cpu_us_per_io = if system == System::Raw {
            0.0
        } else {
            cpu_us as f64 / figures.requests.max(1) as f64
        };
        Self {
            workload,
            system,
            age: None,
            figures: *figures,
            traffic: None,
            settled_mib_per_s: None,
            cpu_us_per_io,
            load_average,
            rounds: vec![(figures.iops, figures.p50_us)],
        }
    }

    /// The round with the median of the median latencies, which remembers the others; of an even number the slower one.
    /// A round has a row for each client, and the first decides.
    pub(super) fn median(mut rounds: Vec<Vec<Self>>) -> Vec<Self> {
        let all: Vec<Vec<(f64, f64)>> = (0..rounds.first().map_or(0, Vec::len))
            .map(|client| rounds.iter().flat_map(|rows| rows[client].rounds.clone()).collect())
            .collect();
        rounds.sort_by(|a, b| a[0].figures.p50_us.total_cmp(&b[0].figures.p50_us));
        let middle: usize = rounds.len() / 2;
        let rows: Vec<Self> = rounds.into_iter().nth(middle).unwrap_or_default();
        rows.into_iter()
            .zip(all)
            .map(|(row, rounds)| Self { rounds, ..row })
            .collect()
    }

    /// Loads that ran one after the other, as one. The latencies are those of the median part, but for the longest.
    pub(super) fn together(parts: Vec<Self>) -> Self {
        let sum = |of: fn(&Self) -> f64| parts.iter().map(of).sum::<f64>();
        let seconds: f64 = sum(|part| part.figures.requests as f64 / part.figures.iops);
        let cpu_us: f64 = sum(|part| part.figures.requests as f64 * part.cpu_us_per_io);
        let longest_us: f64 = parts.iter().map(|part| part.figures.longest_us).fold(0.0, f64::max);
        let requests: u64 = parts.iter().map(|part| part.figures.requests).sum();
        let bytes: u64 = parts.iter().map(|part| part.figures.bytes).sum();
        let median: Self = Self::median(parts.into_iter().map(|part| vec![part]).collect()).remove(0);
        Self {
            figures: Figures {
                iops: requests as f64 / seconds,
                mib_per_s: bytes as f64 / f64::from(1 << 20) / seconds,
                longest_us,
                bytes,
                requests,
                ..median.figures
            },
            cpu_us_per_io: cpu_us / requests as f64,
            ..median
        }
    }

    /// With the system, it identifies the row.
    fn name(&self) -> String {
        format!("{}{}", self.workload, if self.age.is_some() { "-aged" } else { "" })
    }

    /// Of an aged row, its IOPS over those of the same system on fresh disks.
    fn over_fresh(&self, rows: &[Self]) -> Option<f64> {
        let fresh: &Self = self.age.and(find(rows, self.workload, (self.system, State::Fresh)))?;
        Some(self.figures.iops / fresh.figures.iops)
    }

    fn json(&self, rows: &[Self]) -> Value {
        json!({
            "system": self.system.name(),
            "workload": self.name(),
            "age": self.age,
            "aged_over_fresh": self.over_fresh(rows),
            "iops": round(self.figures.iops),
            "mib_per_s": round(self.figures.mib_per_s),
            "settled_mib_per_s": self.settled_mib_per_s.map(round),
            "device": self.traffic,
            "p50_us": round(self.figures.p50_us),
            "p99_us": round(self.figures.p99_us),
            "longest_us": round(self.figures.longest_us),
            "cpu_us_per_io": round(self.cpu_us_per_io),
            "load_average": self.load_average,
            "rounds": self.rounds.iter().map(|(iops, p50_us)| json!({
                "iops": round(*iops),
                "p50_us": round(*p50_us),
            })).collect::<Vec<_>>(),
        })
    }

    /// The least and the greatest median latency of all rounds.
    fn span(&self) -> String {
        let of = |pick: fn(f64, f64) -> f64| self.rounds.iter().map(|round| round.1).reduce(pick).unwrap_or_default();
        format!("{:.0}-{:.0}", of(f64::min), of(f64::max))
    }

    fn cells(&self, rows: &[Self]) -> Vec<String> {
        let raw: Option<&Self> =
            find(rows, self.workload, (System::Raw, State::Fresh)).filter(|_| self.system != System::Raw);
        let ratio = |own: f64, raw: Option<f64>| match raw {
            Some(raw) if raw > 0.0 => format!("{:.2}", own / raw),
            _ => String::new(),
        };
        let cpu = match self.system {
            System::Raw => String::new(),
            System::Cairn | System::Before | System::Witness | System::Ceph | System::Longhorn => {
                format!("{:.1}", self.cpu_us_per_io)
            }
        };
        vec![
            self.name(),
            self.system.name().to_owned(),
            format!("{:.0}", self.figures.iops),
            format!("{:.1}", self.figures.mib_per_s),
            ratio(self.figures.iops, raw.map(|raw| raw.figures.iops)),
            self.over_fresh(rows)
                .map_or_else(String::new, |ratio| format!("{ratio:.2}")),
            format!("{:.0}", self.figures.p50_us),
            format!("{:.0}", self.figures.p99_us),
            format!("{:.0}", self.figures.longest_us / 1000.0),
            ratio(self.figures.p50_us, raw.map(|raw| raw.figures.p50_us)),
            self.span(),
            cpu,
            format!("{:.2}", self.load_average),
        ]
    }
}

/// The row of a workload on a system in a state, if it was measured.
pub(super) fn find<'a>(rows: &'a [Row], workload: &str, (system, state): (System, State)) -> Option<&'a Row> {
    rows.iter()
        .find(|row| row.workload == workload && row.system == system && row.age.is_some() == (state == State::Aged))
}

/// Fresh rows first, and the systems of each workload together.
pub(super) fn sort(rows: &mut [Row]) {
    rows.sort_by_key(|row| {
        (
            row.age.is_some(),
            workload::names().take_while(|name| *name != row.workload).count(),
        )
    });
}

/// Prints all rows, with their ratios to raw.
pub(super) fn print(rows: &[Row], rounds: u32) {
    let cells: Vec<Vec<String>> = rows.iter().map(|row| row.cells(rows)).collect();
    println!();
    let head = [
        "workload",
        "system",
        "IOPS",
        "MiB/s",
        "x raw",
        "aged/fresh",
        "p50 us",
        "p99 us",
        "longest ms",
        "x raw",
        "p50 of rounds",
        "CPU us/IO",
        "load average",
    ];
    table::print(&head, &cells);
    println!(
        "\nraw: a pre-written file, O_DIRECT, io_uring, O_DSYNC for writes. cairn: three replicas on this machine, over\n\
         the NBD unix socket of the leader. x raw: the figure over raw's. CPU: all servers together. Each row is the round with\n\
         the median of the p50 of {rounds}. On fresh disks the systems take turns; on aged disks each runs alone."
    );
    let ages: Vec<Vec<String>> = ages(rows);
    if !ages.is_empty() {
        println!("\nthe aged disks");
        table::print(&AGE_HEAD, &ages);
        println!("\nwhat the device did for each byte of a client and replica");
        print_aged(rows);
    }
}

/// The rows as a JSON array.
pub(super) fn json(rows: &[Row]) -> Value {
    rows.iter().map(|row| row.json(rows)).collect()
}

/// Rounds to one decimal, as in the tables and the JSON.
pub(super) fn round(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(p50_us: f64) -> Row {
        let figures = Figures {
            iops: 1e6 / p50_us,
            mib_per_s: 1.0,
            p50_us,
            p99_us: 2.0 * p50_us,
            longest_us: 3.0 * p50_us,
            bytes: 4096,
            requests: 1,
            errors: 0,
            began_unix_ms: 0,
        };
        Row::new("randwrite-4k-qd1", System::Cairn, &figures, 100, 0.5)
    }

    #[test]
    fn the_median_round_counts_and_the_others_are_remembered() {
        let rounds: [[f64; 2]; 3] = [[900.0, 20.0], [400.0, 10.0], [500.0, 30.0]];
        let median: Vec<Row> = Row::median(rounds.map(|clients| clients.map(row).into()).into());
        assert_eq!(median[0].json(&[])["p50_us"], 500.0);
        assert_eq!(median[1].json(&[])["p50_us"], 30.0, "both clients are of one round");
        assert_eq!(median[0].span(), "400-900");
        assert_eq!(median[0].json(&[])["rounds"][0]["p50_us"], 900.0);
        assert!(Row::median(Vec::new()).is_empty());
    }

    #[test]
    fn parts_count_by_their_time() {
        let whole: Row = Row::together([100.0, 200.0, 1200.0].map(row).into());
        assert_eq!(whole.figures.iops.round(), 2000.0);
        assert_eq!((whole.figures.p50_us, whole.figures.longest_us), (200.0, 3600.0));
        assert_eq!(whole.figures.bytes, 3 * 4096);
    }

    #[test]
    fn an_aged_row_has_its_own_name_and_is_compared_with_its_own_system() {
        let rows: [Row; 3] = [
            Row {
                age: Some(Age::default()),
                ..row(400.0)
            },
            Row {
                system: System::Ceph,
                ..row(800.0)
            },
            row(100.0),
        ];
        assert_eq!(rows[0].json(&rows)["workload"], "randwrite-4k-qd1-aged");
        assert_eq!(rows[0].json(&rows)["aged_over_fresh"], 0.25);
        assert_eq!(rows[2].json(&rows)["workload"], "randwrite-4k-qd1");
        assert!(rows[2].json(&rows)["aged_over_fresh"].is_null());
    }
}

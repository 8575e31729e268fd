//! What the demo found out, as a table and as JSON.

use std::time::Duration;

use cairn_support::table;
use cairn_tests::fio::Figures;
use serde_json::{Value, json};

/// All figures of a run.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Which build the engines are of.
    pub(super) build: &'static str,
    /// Blocks of 4 KiB that were read back and compared with what was written.
    pub(super) blocks_verified: u64,
    /// Those that were wrong. Must be zero.
    pub(super) mismatches: u64,
    /// By workload: fio's figures, and the CPU time of all engines for one request, in microseconds.
    pub(super) speed: Vec<(&'static str, Figures, f64)>,
    /// Bytes written to each disk over bytes accepted, at queue depth 32, by engine.
    pub(super) write_amplification: Vec<(String, f64)>,
    /// Stalls by event: the JSON key's stem, what happened, the longest wait of a request, the longest silence.
    pub(super) stalls: Vec<Stall>,
    /// How long the restart after the loss of all engines took, until the volume served.
    pub(super) recovery: Duration,
}

/// What the client felt at an event.
#[derive(Debug)]
pub(super) struct Stall {
    /// The stem of the key in the JSON.
    pub(super) key: &'static str,
    /// The event in words.
    pub(super) event: String,
    /// The longest that any request waited.
    pub(super) wait: Duration,
    /// The longest time without any reply.
    pub(super) silence: Duration,
}

impl Report {
    /// Prints the table.
    pub(super) fn print(&self) {
        println!();
        let speed = |(name, figures, cpu_us): &(&str, Figures, f64)| {
            vec![
                (*name).to_owned(),
                format!("{:.0}", figures.iops),
                format!("{:.1}", figures.mib_per_s),
                format!("{:.0}", figures.p50_us),
                format!("{:.0}", figures.p99_us),
                format!("{cpu_us:.1}"),
            ]
        };
        let rows: Vec<_> = self.speed.iter().map(speed).collect();
        table::print(
            &[
                &format!("fio, 3 replicas, {} build", self.build),
                "IOPS",
                "MiB/s",
                "p50 us",
                "p99 us",
                "engine CPU us",
            ],
            &rows,
        );
        println!();
        let stall = |stall: &Stall| vec![stall.event.clone(), ms(stall.wait), ms(stall.silence)];
        let rows: Vec<_> = self.stalls.iter().map(stall).collect();
        table::print(
            &["event during verified writes", "longest wait ms", "longest silence ms"],
            &rows,
        );
        println!();
        let mut rows = Vec::new();
        for (engine, ratio) in &self.write_amplification {
            rows.push(vec![
                format!("bytes written per byte accepted, engine {engine}, 4K qd32"),
                format!("{ratio:.2}"),
            ]);
        }
        rows.push(vec![
            "all engines killed and started: seconds to serve".to_owned(),
            format!("{:.1}", self.recovery.as_secs_f64()),
        ]);
        rows.push(vec!["blocks verified".to_owned(), self.blocks_verified.to_string()]);
        rows.push(vec!["mismatches".to_owned(), self.mismatches.to_string()]);
        table::print(&["result", ""], &rows);
    }

    /// The figures as one JSON object.
    pub(super) fn json(&self) -> Value {
        let amplifications = self.write_amplification.iter().map(|(_, ratio)| *ratio);
        let worst_amplification: f64 = amplifications.fold(0.0, f64::max);
        let mut object: Value = json!({
            "build": self.build,
            "blocks_verified": self.blocks_verified,
            "mismatches": self.mismatches,
            "write_amplification_qd32": round(worst_amplification),
            "recovery_ms": millis(self.recovery),
        });
        for stall in &self.stalls {
            object[format!("{}_stall_ms", stall.key)] = json!(millis(stall.wait));
            object[format!("{}_silence_ms", stall.key)] = json!(millis(stall.silence));
        }
        for (name, figures, cpu_us) in &self.speed {
            let stem = name.replace('-', "_");
            object[format!("{stem}_cpu_us")] = json!(round(*cpu_us));
            object[format!("{stem}_iops")] = json!(round(figures.iops));
            object[format!("{stem}_mib_per_s")] = json!(round(figures.mib_per_s));
            object[format!("{stem}_p50_us")] = json!(round(figures.p50_us));
            object[format!("{stem}_p99_us")] = json!(round(figures.p99_us));
        }
        object
    }
}

fn ms(duration: Duration) -> String {
    format!("{:.1}", duration.as_secs_f64() * 1000.0)
}

fn millis(duration: Duration) -> f64 {
    round(duration.as_secs_f64() * 1000.0)
}

fn round(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

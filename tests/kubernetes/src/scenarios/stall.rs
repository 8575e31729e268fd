//! Evidence for a pod that has stopped writing, to tell a stalled device from a starved test.
//!
//! A stalled device has requests in flight and completes none, and its pod waits in the kernel. A starved test has neither: it shows high
//! pressure and a slow API server. All nodes share this machine's kernel, so its `/proc` and `/sys` cover them.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use cairn_tests::Tool;

use crate::cluster::entries;

/// For how long devices are watched.
const WATCH: Duration = Duration::from_secs(10);
/// Tasks whose stacks are shown.
const TASKS_MAX: usize = 20;

/// The share of the last ten seconds, in percent, for which tasks of a starved machine have waited.
const STARVED_PRESSURE: f64 = 50.0;
/// An API server that takes so long is starved.
const STARVED_ANSWER: Duration = Duration::from_secs(2);
const STALLED: &str = "STALLED";

/// A block device's counters.
#[derive(Clone, Copy)]
struct Requests {
    completed: u64,
    in_flight: u64,
}

/// Collects the evidence, which takes [`WATCH`]. What cannot be read is left out.
pub(crate) fn describe(kubectl: &Path) -> String {
    let mut report: String = String::from("pressure on the machine:\n");
    for resource in ["cpu", "io", "memory"] {
        for line in read(&Path::new("/proc/pressure").join(resource)).lines() {
            let _ = writeln!(report, "  {resource} {line}");
        }
    }
    let asked: Instant = Instant::now();
    let pods: String = Tool::new(kubectl)
        .args(["get", "pods", "--all-namespaces", "-o", "wide", "--request-timeout=30s"])
        .run()
        .map_or_else(|error| format!("{error:#}"), |ran| ran.text());
    let answer: Duration = asked.elapsed();
    let devices: String = devices();
    let conclusion: &str = conclude(&report, answer, &devices);
    let _ = writeln!(report, "the API server answered in {answer:.1?}:\n{pods}");
    let _ = write!(report, "devices with requests in flight:\n{devices}");
    let _ = write!(report, "tasks that wait in the kernel:\n{}", waiting_tasks());
    report + "conclusion: " + conclusion
}

fn conclude(pressure: &str, answer: Duration, devices: &str) -> &'static str {
    let mut shares = pressure
        .split(' ')
        .filter_map(|word| word.strip_prefix("avg10=")?.parse::<f64>().ok());
    let is_starved: bool = answer >= STARVED_ANSWER || shares.any(|share| share >= STARVED_PRESSURE);
    match (devices.contains(STALLED), is_starved) {
        (true, true) => "a device is stalled, and the test is starved",
        (true, false) => "a device is stalled, although the test is not starved",
        (false, true) => "the test is starved, and no device is stalled",
        (false, false) => "no device is stalled, and the test is not starved: see the pods",
    }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Reads a device's `stat` file. Reads, writes, discards and flushes are counted apart there.
fn requests(stat: &str) -> Option<Requests> {
    let fields: Vec<u64> = stat.split_whitespace().map_while(|field| field.parse().ok()).collect();
    Some(Requests {
        completed: [0, 4, 11, 15].iter().filter_map(|place| fields.get(*place)).sum(),
        in_flight: *fields.get(8)?,
    })
}

fn verdict(before: Requests, after: Requests) -> Option<String> {
    let completed: u64 = after.completed.saturating_sub(before.completed);
    match (before.in_flight, after.in_flight, completed) {
        (_, 0, _) => None,
        (1.., waiting, 0) => Some(format!("{STALLED}: {waiting} in flight, the oldest for over {WATCH:?}")),
        (_, waiting, _) => Some(format!("{waiting} in flight, {completed} completed in {WATCH:?}")),
    }
}

fn devices() -> String {
    let count = |device: &Path| requests(&read(&device.join("stat")));
    let before: Vec<(Requests, PathBuf)> = entries(Path::new("/sys/block"))
        .filter_map(|device| Some((count(&device)?, device)))
        .collect();
    sleep(WATCH);
    let line = |(before, device): &(Requests, PathBuf)| {
        let verdict: String = verdict(*before, count(device)?)?;
        let backing: String = read(&device.join("loop/backing_file"));
        Some(format!("  {} {}: {verdict}\n", device.display(), backing.trim()))
    };
    before.iter().filter_map(line).collect()
}

fn waiting_tasks() -> String {
    let with_stack = |task: PathBuf| {
        let (name, stack): (String, String) = (read(&task.join("comm")), read(&task.join("stack")));
        format!("  {} {name}{}", task.display(), stack.replace("[<0>]", "   "))
    };
    entries(Path::new("/proc"))
        .flat_map(|process| entries(&process.join("task")))
        .filter(|task| read(&task.join("status")).contains("\nState:\tD"))
        .take(TASKS_MAX)
        .map(with_stack)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_device_that_completes_nothing_is_stalled() {
        let at = |writes: u64, in_flight: u64| {
            requests(&format!("  7 0 56 1 {writes} 0 800 9 {in_flight} 10 10 0 0 0 0 3 1\n")).unwrap()
        };
        let is_stalled = |before, after| verdict(before, after).map(|words| words.starts_with("STALLED"));
        assert_eq!(is_stalled(at(100, 2), at(100, 3)), Some(true));
        assert_eq!(is_stalled(at(100, 2), at(101, 2)), Some(false));
        assert_eq!(is_stalled(at(100, 0), at(100, 1)), Some(false));
        assert_eq!(is_stalled(at(100, 0), at(100, 0)), None);
    }

    #[test]
    fn pressure_or_a_slow_api_server_means_starved() {
        let [calm, busy] = ["3.00", "81.50"].map(|share| format!("  cpu some avg10={share} avg60=99.00 total=7\n"));
        let (fast, slow): (Duration, Duration) = (Duration::from_millis(80), Duration::from_secs(5));
        for (pressure, answer, devices, expected) in [
            (&calm, fast, "", "no device is stalled"),
            (&busy, fast, "", "the test is starved"),
            (&calm, slow, "", "the test is starved"),
            (
                &calm,
                fast,
                "  loop3: STALLED: 2 in flight",
                "a device is stalled, although",
            ),
        ] {
            assert!(
                conclude(pressure, answer, devices).starts_with(expected),
                "{pressure} {answer:?}"
            );
        }
    }

    #[test]
    fn the_report_has_what_kubectl_said() {
        assert!(describe(Path::new("echo")).contains("get pods --all-namespaces"));
    }
}

//! The end of a run: a table of the steps, the most expensive of them, and the count of tests.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Counts, Report, Step, times};
use crate::table;

/// How many of the most expensive steps the summary names.
const MOST_EXPENSIVE: usize = 5;

/// Fails if a step did.
pub(super) fn print(steps: &[Step], elapsed: Duration) -> Result<()> {
    println!();
    let head: [&str; 5] = ["step", "result", "tests", "elapsed s", "CPU s"];
    table::print(&head, &Vec::from_iter(steps.iter().map(row)));
    println!("\nthe dearest steps, by CPU time:");
    for step in most_expensive(steps) {
        println!("  {}: {}", step.name, times(step.elapsed, step.cpu));
    }
    let cpu: Duration = steps.iter().map(|step| step.cpu).sum();
    println!(
        "in all: {:.1} minutes elapsed, {:.1} CPU minutes",
        elapsed.as_secs_f64() / 60.0,
        cpu.as_secs_f64() / 60.0
    );
    for step in steps {
        match &step.result {
            Ok(Report::Passed) if step.counts.skipped > 0 => {
                println!(
                    "note: {}: {} skipped for a missing prerequisite; see SKIPPED above",
                    step.name, step.counts.skipped
                );
            }
            Ok(Report::Passed) => {}
            Ok(Report::Skipped(reason)) => println!("note: {} was skipped: {reason}", step.name),
            Err(error) => println!(
                "failed: {}: {}",
                step.name,
                format!("{error:#}").lines().next().unwrap_or_default()
            ),
        }
    }
    let total: Counts = total(steps);
    let skipped: String = if total.skipped > 0 {
        format!(", {} skipped", total.skipped)
    } else {
        String::new()
    };
    println!("{} passed, {} failed{skipped}", total.passed, total.failed);
    ensure!(total.failed == 0, "not everything passed");
    Ok(())
}

fn most_expensive(steps: &[Step]) -> Vec<&Step> {
    let mut sorted: Vec<&Step> = steps.iter().collect();
    sorted.sort_by_key(|step| Reverse(step.cpu));
    sorted.truncate(MOST_EXPENSIVE);
    sorted
}

fn total(steps: &[Step]) -> Counts {
    let mut total: Counts = Counts::default();
    for step in steps {
        total.passed += step.counts.passed;
        total.failed += step.counts.failed;
        total.skipped += step.counts.skipped;
        match step.result {
            Ok(Report::Passed) => total.passed += 1,
            Ok(Report::Skipped(_)) => {}
            // A step whose tests failed is told by its tests; one that failed otherwise counts itself.
            Err(_) => total.failed += u64::from(step.counts.failed == 0),
        }
    }
    total
}

fn row(step: &Step) -> Vec<String> {
    let result: &str = match step.result {
        Ok(Report::Passed) => "passed",
        Ok(Report::Skipped(_)) => "skipped",
        Err(_) => "FAILED",
    };
    let tests: String = match step.counts {
        Counts {
            passed: 0, failed: 0, ..
        } => String::new(),
        Counts { passed, failed: 0, .. } => passed.to_string(),
        Counts { passed, failed, .. } => format!("{failed} of {} failed", passed + failed),
    };
    let seconds = |time: Duration| format!("{:.1}", time.as_secs_f64());
    vec![
        step.name.clone(),
        result.to_owned(),
        tests,
        seconds(step.elapsed),
        seconds(step.cpu),
    ]
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn step(cpu_s: u64, (passed, failed): (u64, u64), result: Result<Report>) -> Step {
        Step {
            incomplete: Vec::new(),
            name: cpu_s.to_string(),
            elapsed: Duration::ZERO,
            cpu: Duration::from_secs(cpu_s),
            counts: Counts {
                passed,
                failed,
                skipped: 0,
            },
            result,
        }
    }

    #[test]
    fn counts_tests_and_steps_once() {
        let steps: [Step; 4] = [
            step(0, (4, 0), Ok(Report::Passed)),
            step(0, (1, 2), Err(anyhow!("two tests failed"))),
            step(0, (0, 0), Err(anyhow!("no tests, but failed"))),
            step(0, (0, 0), Ok(Report::Skipped("no network".to_owned()))),
        ];
        assert_eq!(
            total(&steps),
            Counts {
                passed: 6,
                failed: 3,
                skipped: 0
            }
        );
        assert!(print(&steps, Duration::ZERO).is_err());
    }

    #[test]
    fn names_the_five_most_expensive_steps() {
        let steps: [Step; 7] = [3, 9, 1, 7, 5, 2, 8].map(|cpu_s| step(cpu_s, (0, 0), Ok(Report::Passed)));
        assert!(
            most_expensive(&steps)
                .iter()
                .map(|step| &step.name)
                .eq(["9", "8", "7", "5", "3"])
        );
    }
}

//! libiscsi's test suite, over an optimized and a forwarded path.

use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::Tool;
use cairn_tests::command::Ran;

use crate::target::{export, with_portals};

const TESTS_MIN: usize = 230;
const SKIPPED_MAX: usize = 35;

#[test]
fn no_test_of_libiscsi_fails_and_few_are_skipped() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let target: String = export(cluster, "disk", &["--multipath"])?;
        let ran: Ran = Tool::new("iscsi-test-cu")
            .args(["--dataloss", "--test=ALL"])
            .args([0, 1].map(|engine| cluster.engines[engine].iscsi_url("", &target)))
            .timeout(Duration::from_secs(1200))
            .run()?;
        let (mut all, mut skipped, mut failed): (usize, Vec<String>, Vec<String>) = (0, Vec::new(), Vec::new());
        for suite in ran.stdout.split("Suite: ").skip(1) {
            for test in suite.split("  Test: ").skip(1) {
                let name: String = [suite, test]
                    .map(|text| text.split_whitespace().next().unwrap_or_default())
                    .join(".");
                all += 1;
                // The summary counts a skipped test as passed.
                if !test.contains("passed") {
                    failed.push(format!("{name}: {test:.1500}"));
                } else if test.contains("[SKIPPED]") {
                    skipped.push(name);
                }
            }
        }
        println!(
            "{all} tests, {} failed, {} skipped: {skipped:?}",
            failed.len(),
            skipped.len()
        );
        ensure!(
            failed.is_empty() && ran.code == Some(0),
            "{}\n{}",
            failed.join("\n"),
            ran.stderr
        );
        ensure!(all >= TESTS_MIN && skipped.len() <= SKIPPED_MAX);
        Ok(())
    })
}

//! What happens to the cluster during the trial.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};

use super::clients::Span;
use crate::bench::profile::network::{CLIENT, SPARE};
use crate::bench::profile::testbed::{SETUP_LIMIT, Testbed};

const UNDISTURBED_TIME: Duration = Duration::from_secs(8);
/// How long a restarted engine stays down, as while its pod is replaced.
const DOWN_TIME: Duration = Duration::from_secs(3);
const CATCH_UP_LIMIT: Duration = Duration::from_secs(90);
/// The rebuild shares its link with the bulk copy.
const REBUILD_LIMIT: Duration = Duration::from_secs(240);

#[derive(Debug, Clone, Copy)]
enum Step {
    Undisturbed,
    Restart(usize),
    Lose(usize),
}

const ONE_RELEASE: [Step; 6] = [
    Step::Undisturbed,
    Step::Restart(SPARE),
    Step::Restart(2),
    Step::Restart(CLIENT),
    Step::Restart(1),
    Step::Lose(2),
];
/// The leader is upgraded first, and a node is lost next, so that the rebuild is between releases too.
const UPGRADE: [Step; 5] = [
    Step::Undisturbed,
    Step::Restart(CLIENT),
    Step::Lose(2),
    Step::Restart(1),
    Step::Restart(SPARE),
];

/// A step that was taken.
pub(super) struct Taken {
    pub(super) name: String,
    pub(super) span: Span,
    /// The time from the engine's start or loss until all volumes were healthy, or why they were not.
    pub(super) healthy_after: Result<Duration>,
}

/// Takes the steps, up to the first that fails.
pub(super) fn take_all(bed: &mut Testbed<'_>) -> Vec<Taken> {
    let (steps, verb): (&[Step], &str) = match bed.setup.before {
        Some(_) => (&UPGRADE, "upgrade"),
        None => (&ONE_RELEASE, "restart"),
    };
    let mut taken: Vec<Taken> = Vec::new();
    for &step in steps {
        let start: SystemTime = SystemTime::now();
        let (name, healthy_after): (String, Result<Duration>) = match step {
            Step::Undisturbed => {
                thread::sleep(UNDISTURBED_TIME);
                ("no fault".to_owned(), recover(bed, Instant::now(), CATCH_UP_LIMIT))
            }
            Step::Restart(node) => (format!("{verb} {}", bed.name(node)), restart(bed, node)),
            Step::Lose(node) => (format!("lose {}", bed.name(node)), lose(bed, node)),
        };
        let has_failed: bool = healthy_after.is_err();
        taken.push(Taken {
            name,
            span: start..SystemTime::now(),
            healthy_after,
        });
        if has_failed {
            break;
        }
    }
    taken
}

/// Follows the manual's procedure for an upgrade.
fn restart(bed: &mut Testbed<'_>, node: usize) -> Result<Duration> {
    let timeout: String = format!("--timeout={}s", CATCH_UP_LIMIT.as_secs());
    bed.cairn().args(["node", "drain", &bed.name(node), &timeout]).ok()?;
    bed.stop(node)?;
    // Its clients could only wait, and the pause would be measured as their stall.
    if node != CLIENT {
        thread::sleep(DOWN_TIME);
    }
    bed.upgrade(node);
    let start: Instant = Instant::now();
    bed.cluster.engines[node].start()?;
    bed.cluster.engines[node].wait_ready(SETUP_LIMIT)?;
    bed.cairn().args(["node", "return", &bed.name(node)]).ok()?;
    recover(bed, start, CATCH_UP_LIMIT)
}

fn lose(bed: &mut Testbed<'_>, node: usize) -> Result<Duration> {
    let start: Instant = Instant::now();
    bed.lose(node)?;
    recover(bed, start, REBUILD_LIMIT)
}

fn recover(bed: &Testbed<'_>, start: Instant, limit: Duration) -> Result<Duration> {
    ensure!(
        bed.status.await_healthy(&bed.members, start + limit)?,
        "the volumes are not healthy after {limit:?}"
    );
    Ok(start.elapsed())
}

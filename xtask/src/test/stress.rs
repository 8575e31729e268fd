//! `cargo xtask test --stress`: finds tests whose verdict depends on the machine's speed.

use std::num::NonZero;

use anyhow::{Result, ensure};
use cairn_support::KillOnDrop;
use cairn_tests::Tool;

use super::check::Check;
use super::runner::Runner;

/// Starts a process that keeps one CPU busy at normal priority.
fn start_hog() -> Result<KillOnDrop> {
    let hog: Tool = Tool::new("setpriv").args(["--pdeathsig", "KILL", "sh", "-c", "while :; do :; done"]);
    hog.start().map(KillOnDrop)
}

/// Stops after the first round with a failure, whose logs the next round would overwrite.
pub(super) fn run(runner: &mut Runner, checks: &[&Check], rounds: NonZero<u32>) -> Result<()> {
    let real: Vec<&Check> = super::select(checks, Check::is_real);
    ensure!(
        !real.is_empty(),
        "none of these parts runs real processes: leave out --stress"
    );
    runner.prepare(&real);
    let count: usize = std::thread::available_parallelism()?.get().div_ceil(2);
    let _hogs: Vec<KillOnDrop> = (0..count).map(|_| start_hog()).collect::<Result<_>>()?;
    for round in 1..=rounds.get() {
        if runner.steps.ended().iter().any(|step| step.result.is_err()) {
            break;
        }
        println!("\nround {round} of {rounds}, with a hog for every second CPU");
        runner.run(&real)?;
    }
    Ok(())
}

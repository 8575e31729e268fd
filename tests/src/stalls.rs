//! `cairn` commands on a machine on which any engine may stand still for seconds.
//!
//! An engine that misses a probe for 1 s is unreachable, and a disk that takes 3 s is unresponsive. A command that needs either is then
//! rightly refused, which says nothing about what a test is after. Only such a refusal is repeated: any other answer is final.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::command::{Ran, Tool};
use crate::wait;

/// For how long refusals may blame a stall.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The words with which they do.
const SIGNS: [&str; 12] = [
    "has no leader now",
    "has no quorum, and needs one",
    "does not answer",
    "no answer to pings",
    "no answer within 1 s",
    "too few replicas answer",
    "unresponsive",
    "a disk that responds",
    "no healthy disk",
    "it needs a healthy disk",
    "the meta group has no leader",
    "the meta group has no quorum",
];

/// Runs a command until it ends without blaming a stall, or `is_expected`.
pub fn answer(command: impl Fn() -> Tool, is_expected: impl Fn(&Ran) -> bool) -> Result<Ran> {
    wait::until("no engine is stalled", TIMEOUT, || {
        let ran: Ran = command().run()?;
        let said: String = ran.text();
        let is_stalled: bool = ran.code != Some(0) && SIGNS.iter().any(|sign| said.contains(sign));
        ensure!(!is_stalled || is_expected(&ran), "`{}`: {said}", ran.line);
        Ok(ran)
    })
}

/// Runs a command that must succeed.
pub fn ok(command: impl Fn() -> Tool) -> Result<Ran> {
    let ran: Ran = answer(command, |_| false)?;
    ensure!(
        ran.code == Some(0),
        "`{}` exited with {:?}\n{}",
        ran.line,
        ran.code,
        ran.text()
    );
    Ok(ran)
}

/// Runs a command that must be refused with these words.
pub fn refused(words: &str, command: impl Fn() -> Tool) -> Result<Ran> {
    let is_refused = |ran: &Ran| ran.code != Some(0) && ran.text().contains(words);
    let ran: Ran = answer(command, is_refused)?;
    ran.failed_with(words).map(|()| ran)
}

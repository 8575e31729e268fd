//! What last caught each seeded fault: a seed, or a scenario that was written for a fault which few seeds catch.
//!
//! The seeds only shorten the search. A change to scenario generation makes them stale, and the search then continues from its first seed.

use Known::{File, Seed};

pub(crate) enum Known {
    Seed(u64),
    /// Among the kept scenarios.
    File(&'static str),
}

/// `None` for the faults that one of the first seeds catches.
pub(crate) fn of(mutant: &str) -> Option<Known> {
    Some(match mutant {
        "anchor-lands-late" => File("anchor-under-way"),
        "never-renewed" => File("away-while-rewritten"),
        "scrub-unchecked" => File("rot-that-nobody-reads"),
        "tail-payload-unchecked" => File("torn-payload"),
        "writes-outlive-client" => File("client-leaves-its-writes"),
        "commit-one-too-far" => File("minority-keeps-writing"),
        "votes-after-restart" => File("restart-within-lease"),
        "damage-taken-for-torn" => File("rotten-header-then-restart"),
        "reads-before-own-term" => File("reads-at-new-leader"),
        "state-forgets-trims" => File("trimmed-while-away"),
        "epoch-unchecked" => File("former-holder-writes-on"),
        "freed-before-durable" => File("checkpoints-while-collecting"),
        "reads-pass-acknowledged" => File("reads-at-slow-leader"),
        "empty-append-joined" => File("link-breaks-while-paused"),
        "installed-before-checkpoint" => File("restart-after-state"),
        "resends-under-same-epoch" => File("writes-sent-twice"),
        "x" => Seed(1),
        _ => return None,
    })
}

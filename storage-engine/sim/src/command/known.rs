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
        "reads-pass-acknowledged" => File("reads-at-slow-leader"),
        "empty-append-joined" => File("link-breaks-while-paused"),
        "installed-before-checkpoint" => File("restart-after-state"),
        "resends-under-same-epoch" => File("writes-sent-twice"),
        "gateway-ignores-window" => File("bulk-behind-a-gateway"),
        "payload-not-retained" => File("writers-on-a-capped-link"),
        "scrub-ignores-clients" => File("scrub-beside-a-database"),
        "skips-trimmed-leaf" => File("few-changes-while-away"),
        "hibernating-looks-live" => File("follower-off-while-idle"),
        "attaches-during-revert" => File("forced-attachment-in-revert"),
        "reads-without-lease" => File("leader-cut-off-with-readers"),
        "scrub-skips-anchors" => File("corrupt-anchors"),
        "scrub-skips-pages" => File("corrupt-pages"),
        "scrub-skips-unused" => File("unreadable-segment-headers"),
        "leads-before-durable" => File("sole-voter-with-a-learner"),
        "witness-forgets-trims" => File("trimmed-beside-a-witness"),
        "flatten-overwrites-newer" => File("written-while-flattened"),
        "reused-under-discard" => File("segments-reused-under-discards"),
        "loss-pins-segment" => File("lost-blocks-on-full-disks"),
        "beat-of-other-session" => File("replica-dropped-silently"),
        "wakes-unannounced" => File("replica-dropped-while-idle"),
        "numbers-go-on"
        | "old-catalogue-taken"
        | "old-members-kept"
        | "returned-unheard"
        | "unknown-taken-for-deleted" => File("meta-salvaged-twice"),
        "return-ignored" => File("lost-node-returns"),
        "number-left-unused" => File("moves-cancelled-early"),
        "switch-unannounced" => File("moves-cancelled-late"),
        "mirrored-omits-new-replica" => File("replaced-beside-a-witness"),
        "placeholder-not-listed" | "placeholder-taken-for-torn" => File("revert-to-a-lost-block"),
        "lease-from-arrival" => File("answers-ever-later"),
        "edges-before-attachment" => File("unaligned-writers-take-turns"),
        "renews-beside-witness" => File("witness-feeds-a-full-replica"),
        "missing-taken-for-hole" => Seed(3),
        "heals-next-block" => Seed(4),
        "repair-unchecked" | "removal-not-listed" | "loss-stops-copies" | "loss-not-stored" | "loss-never-retried" => {
            Seed(5)
        }
        "lease-kept-in-hibernation" | "cut-by-request" | "lookup-skips-patch" => Seed(7),
        "unreadable-taken-for-end" | "cut-untold" | "cut-one-too-far" => Seed(8),
        "cut-forgets-members" | "salvage-drops-tail" | "permits-add-up" => Seed(9),
        "open-head-freed" => Seed(10),
        "writers-never-slowed" => Seed(11),
        "moved-into-head" => Seed(12),
        "mirrored-omits-leader" => Seed(13),
        "lost-without-vote" => Seed(15),
        "cancelled-while-switching" => Seed(20),
        "received-payload-unchecked" => Seed(23),
        "outage-is-loss" | "balance-overshoots" => Seed(25),
        "disk-removed-early" | "permit-counts-laggards" | "retired-with-replicas" => Seed(30),
        "late-purge-hits" => Seed(36),
        "renewal-awaits-demotion" => Seed(98),
        "revert-ignores-witness" => Seed(1440),
        _ => return None,
    })
}

//! The verdict of each state on each operation. The manual's page on volume states is generated from it.

use super::Verdict::{self, Force, Idle, No, Wait, Wake, Yes};
use super::{Access, Content, Life, Operation, Role};

pub(super) struct Row {
    pub(super) verdicts: [Verdict; Operation::ALL.len()],
    /// The words that complete "it is" in a refusal.
    pub(super) what: &'static str,
    /// How a user ends the state. `VOLUME` stands for the name.
    pub(super) exit: &'static str,
}

macro_rules! table {
    ($($part:ident { $($value:ident [$($verdict:ident)*] $what:literal $exit:literal)* })*) => {
        $(impl $part {
            pub(super) const fn row(self) -> Row {
                match self { $(Self::$value => Row { verdicts: [$($verdict),*], what: $what, exit: $exit }),* }
            }
        })*

        #[cfg(test)]
        pub(super) const ROWS: &[Row] = &[$($($part::$value.row()),*),*];
    };
}

table! {
    //                 Attach Share  Export Change Snap   Clone  Revert Sleep  Join   Round  Delete Disk   Undel  Rewrap Repair Salv   Demote Promot Release
    Life {
        Creating      [Yes    Yes    Yes    Yes    Yes    Yes    Yes    No     Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes]
            "being created" "wait for that"
        Live          [Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes]
            "live" ""
        Retained      [No     No     No     No     No     No     No     No     No     No     No     Yes    Yes    Yes    Yes    Yes    No     No     No]
            "deleted" "run `cairn volume undelete VOLUME` while it is in the bin"
        Deleting      [No     No     No     No     No     No     No     No     No     No     Yes    Yes    No     No     No     No     No     Wait   No]
            "being deleted" "its name is free once that has ended"
    }
    Content {
        Complete      [Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes]
            "complete" ""
        Flattening    [Yes    Yes    Yes    Yes    Yes    Yes    No     No     Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes]
            "still being flattened" "wait for that"
        Asleep        [Wake   Wake   Wake   Yes    No     No     No     No     No     No     Yes    No     Yes    Yes    Yes    Yes    No     No     Yes]
            "asleep in a backup" "use it, or run `cairn volume wake VOLUME`"
        Waking        [Yes    Yes    Yes    Yes    No     No     No     No     No     No     Yes    Yes    Yes    Yes    Yes    Yes    No     No     Yes]
            "waking up, and still being restored" "run `cairn volume wake VOLUME` to complete that"
        Restoring     [Yes    Yes    Yes    Yes    No     No     No     No     No     No     Yes    Yes    Yes    Yes    Yes    Yes    No     No     Yes]
            "being restored from a backup" "wait for that, or ask for the same restore again if it was interrupted"
        Reverting     [No     No     No     Yes    Yes    Yes    No     No     Yes    Yes    Force  No     Yes    Yes    Yes    Yes    No     No     Yes]
            "in the middle of a revert" "wait for that, or run `cairn volume revert VOLUME --cancel`"
        ApplyingRound [No     No     No     Yes    Wait   Wait   No     No     No     Yes    Force  No     Yes    Yes    Yes    Yes    No     Yes    Yes]
            "in the middle of a round of its copy"
            "let `cairn copy run` complete that, or go back to the last complete round with `cairn copy release VOLUME`"
        WithoutRound  [No     No     No     Yes    Wait   Force  No     No     No     Yes    Force  No     Yes    Yes    Yes    Yes    No     Yes    Yes]
            "without a complete round of its copy, and may hold half of one" "let `cairn copy run` apply one"
        KeyLost       [No     No     No     Yes    No     No     No     No     No     No     Yes    Yes    Yes    No     No     Yes    No     No     Yes]
            "possibly encrypted with a key that a salvage has lost"
            "read it with `cairn disk export`, or restore a backup, and then delete it"
    }
    Role {
        None          [Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes]
            "in no copy" ""
        Primary       [Yes    Yes    Yes    Yes    Yes    Yes    Yes    No     No     Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes]
            "part of a copy" "remove it from that with `cairn copy set --remove VOLUME`, or run `cairn copy release VOLUME`"
        Standby       [No     No     No     Yes    Yes    Yes    No     No     No     Yes    Force  Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes]
            "fenced by its copy" "run `cairn copy promote`, or `cairn copy release VOLUME`"
    }
    Access {
        Free          [Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes]
            "detached" ""
        Exclusive     [Idle   Idle   Idle   Yes    Yes    Yes    Idle   No     Yes    Yes    Idle   Yes    Yes    Yes    Yes    Yes    Idle   Yes    Yes]
            "attached" "disconnect its client, or run `cairn volume detach VOLUME`"
        Shared        [Idle   Yes    Idle   Yes    Yes    Yes    Idle   No     Yes    Yes    Idle   Yes    Yes    Yes    Yes    Yes    Idle   Yes    Yes]
            "shared" "detach its clients with `cairn volume detach VOLUME --client NAME`"
        Exported      [Idle   Idle   Yes    Yes    Yes    Yes    Idle   No     Yes    Yes    Idle   Yes    Yes    Yes    Yes    Yes    Idle   Yes    Yes]
            "exported over iSCSI" "run `cairn volume unexport VOLUME`"
        Fenced        [No     No     No     Yes    Yes    Yes    No     No     No     Yes    Force  Yes    Yes    Yes    Yes    Yes    Yes    Yes    Yes]
            "fenced, after leaving its copy or while falling asleep"
            "retry in a minute, or run `cairn copy release VOLUME`"
        Reserved      [No     No     No     Yes    Wait   Wait   Yes    No     Yes    Wait   Force  Yes    Yes    Yes    Yes    Yes    No     Yes    Yes]
            "being reverted together with other volumes"
            "wait for that, delete its WorkloadRollback or VolumeRevert, or run `cairn volume revert VOLUME --cancel`"
    }
}

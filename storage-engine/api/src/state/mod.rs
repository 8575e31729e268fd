//! The state of a volume, and the operations that it admits (`docs/internals/volume-model.md`).
//!
//! A state has four independent parts. Each value of each part has a row in `table`, with a verdict for every operation, and the
//! strictest of the four verdicts counts. A new value or operation does not compile until all its cells are decided.

mod message;
mod table;
#[cfg(test)]
mod tests;

use tonic::Status;

use self::table::Row;
use crate::reason::Reason;

/// Where a volume is between its creation and its deletion.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Life {
    /// Some replica is not created yet.
    Creating,
    /// All replicas are created.
    #[default]
    Live,
    /// Deleted, and retained for the bin, its snapshots or its clones.
    Retained,
    /// Its replicas are being dropped.
    Deleting,
}

/// Where a volume's data is, and whether it is of one instant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Content {
    /// The replicas have all of the volume's data.
    #[default]
    Complete,
    /// A clone that still reads from its source.
    Flattening,
    /// The data is archived, and only a backup has it.
    Asleep,
    /// The data is being recalled from the backup that the volume slept in.
    Waking,
    /// The data is being restored from a backup.
    Restoring,
    /// A snapshot is being written back, so it is a mixture of two instants.
    Reverting,
    /// A copy's worker is writing a round, so it is a mixture of two rounds.
    ApplyingRound,
    /// A round is being applied, and no snapshot has a complete round. A forced clone is the last resort for the data.
    WithoutRound,
    /// A salvage has found it only on the disks. It may be ciphertext, for which the catalogue has no key.
    KeyLost,
}

/// A volume's role in a copy, which is asynchronous replication to another cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Role {
    /// It is in no copy.
    #[default]
    None,
    /// A member that is open to clients.
    Primary,
    /// A member that is fenced: a standby, or a primary that was demoted or has lost its lease.
    Standby,
}

/// Who may write to a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Access {
    /// No client has the volume attached.
    #[default]
    Free,
    /// One node or client has the volume attached.
    Exclusive,
    /// It has a shared attachment.
    Shared,
    /// It is exported over iSCSI.
    Exported,
    /// Only a worker can write, and nobody can read.
    Fenced,
    /// No client may attach it until other volumes are reverted, too.
    Reserved,
}

/// The state of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct State {
    /// The volume's stage between creation and deletion.
    pub life: Life,
    /// The condition of its data.
    pub content: Content,
    /// The volume's role in a copy.
    pub role: Role,
    /// Who may write to the volume.
    pub access: Access,
}

macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident $verb:literal,)*) => {
        /// An operation on a volume, which its state admits or refuses.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Operation { $($(#[$doc])* $name),* }

        impl Operation {
            /// In the order of the table's columns.
            const ALL: &[Self] = &[$(Self::$name),*];

            /// The words that complete "the volume cannot" in a refusal.
            const fn verb(self) -> &'static str {
                match self { $(Self::$name => $verb),* }
            }
        }
    };
}

operations! {
    /// An exclusive attachment.
    Attach "be attached",
    /// A shared attachment.
    Share "be shared",
    /// An iSCSI export.
    Export "be exported",
    /// A change of its size, settings or placement.
    Change "be changed",
    /// A snapshot for a user or a backup.
    Snapshot "get a snapshot",
    /// A clone of its present content.
    Clone "be cloned",
    /// A revert to a snapshot or a recovery point.
    Revert "be reverted",
    /// Archiving the volume in a backup, which frees its space.
    Sleep "sleep",
    /// Its enrolment in a copy.
    JoinCopy "join a copy",
    /// A snapshot that a copy takes for itself.
    Round "take part in a round",
    /// A deletion that is not forced.
    Delete "be deleted",
    /// Reading its present content from a disk, without an engine.
    DiskExport "be read from a disk",
    /// Its return from the bin.
    Undelete "be undeleted",
    /// Wrapping its data key with another master key.
    Rewrap "be rewrapped",
    /// Replacing its lost blocks from a backup.
    Repair "be repaired",
    /// A forced quorum of one replica.
    Salvage "be salvaged",
    /// The first half of a planned failover, on the primary.
    Demote "be demoted",
    /// Making its cluster the primary of its copy.
    Promote "be promoted",
    /// Taking the volume out of its copy without access to the bucket.
    Release "be released",
}

/// A state's verdict on an operation, from the most to the least permissive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verdict {
    /// It is allowed.
    Yes,
    /// It is allowed, and wakes the volume.
    Wake,
    /// It needs the present clients to be gone. That is decided when the attachment changes, and a dry run overlooks it.
    Idle,
    /// The state is brief, so the caller tries again.
    Wait,
    /// It is refused unless it is forced.
    Force,
    /// It is refused.
    No,
}

/// An operation that a state does not admit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// [`Verdict::Wait`] or stricter.
    pub verdict: Verdict,
    /// Names the volume, the state and the way out of it.
    pub message: String,
}

impl State {
    /// Decides whether the volume of this name admits an operation.
    pub fn admit(self, operation: Operation, volume: &str) -> Result<Verdict, Refusal> {
        let of = |row: &Row| row.verdicts[operation as usize];
        let stricter = |first: Row, next: Row| if of(&next) > of(&first) { next } else { first };
        let others: [Row; 3] = [self.content.row(), self.role.row(), self.access.row()];
        let row: Row = others.into_iter().fold(self.life.row(), stricter);
        let verdict: Verdict = of(&row);
        let alternative: &str = match verdict {
            Verdict::Yes | Verdict::Wake | Verdict::Idle => return Ok(verdict),
            Verdict::Force => ", or repeat this with --force",
            Verdict::Wait | Verdict::No => "",
        };
        let (verb, exit): (&str, String) = (operation.verb(), row.exit.replace("VOLUME", volume));
        Err(Refusal {
            verdict,
            message: format!(
                "volume '{volume}' cannot {verb}, since it is {}: {exit}{alternative}",
                row.what
            ),
        })
    }
}

impl From<Refusal> for Status {
    fn from(Refusal { verdict, message }: Refusal) -> Self {
        match verdict {
            Verdict::Wait => Self::unavailable(message),
            Verdict::Force => Reason::NeedsForce.refusal(message),
            Verdict::Yes | Verdict::Wake | Verdict::Idle | Verdict::No => Self::failed_precondition(message),
        }
    }
}

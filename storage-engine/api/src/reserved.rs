//! The owners of snapshots, and the names that workers reserve for their snapshots and backups.
//!
//! Repositories record these names, and workers of every release find their snapshots by them. So the name is what stores the owner.

use crate::ids::GroupId;

/// The start of the names of backups that sleeping volumes depend on.
pub const ASLEEP: &str = "asleep.";
/// The start of the name of an [`Owner::Diverged`] snapshot.
pub const DIVERGED_PREFIX: &str = "diverged-";
/// The end of the name of an [`Owner::PartialRound`] snapshot.
pub const PARTIAL: &str = ".partial";

/// Stands for the master key of a volume whose data key a salvage has lost. It is no valid name, so no real key has it.
pub const LOST_KEY: &str = "(lost)";

/// For whom a snapshot was taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// A user, directly or as the undo snapshot of a revert.
    User,
    /// A backup, which keeps it as the base of the next one.
    Backup,
    /// A copy, for a complete round.
    Round,
    /// A copy, before and while it writes a round.
    PartialRound,
    /// A user, whose writes a copy has preserved before it replaced them.
    Diverged,
}

impl Owner {
    /// The owner of the snapshot of this name.
    pub fn of(snapshot: &str) -> Self {
        let is_hash =
            |part: &str, digits: usize| part.len() == digits && part.bytes().all(|byte| byte.is_ascii_hexdigit());
        match Vec::from_iter(snapshot.split('-'))[..] {
            ["backup", repository, name] if is_hash(repository, 8) && is_hash(name, 16) => Self::Backup,
            ["copy", epoch, sequence, id]
                if epoch.parse::<u64>().and(sequence.parse::<u64>()).is_ok()
                    && is_hash(id.trim_end_matches(PARTIAL), 16) =>
            {
                if id.ends_with(PARTIAL) {
                    Self::PartialRound
                } else {
                    Self::Round
                }
            }
            ["diverged", epoch, id] if epoch.parse::<u64>().is_ok() && is_hash(id, 8) => Self::Diverged,
            // Stored by a build before 0.1.0. A date is more likely a user's.
            ["diverged", id] if is_hash(id, 8) && !matches!(id.parse(), Ok(20_000_101..=20_991_231_u32)) => {
                Self::Diverged
            }
            _ => Self::User,
        }
    }

    /// Whether a worker deletes the snapshot once it no longer needs it. The catalogue's commands depend on this.
    pub const fn is_worker(self) -> bool {
        match self {
            Self::Backup | Self::Round | Self::PartialRound => true,
            Self::User | Self::Diverged => false,
        }
    }
}

/// The volume's former id and its attachment epoch, from a backup named `asleep.CLUSTER.GENERATION.VOLUME.GENERATION.EPOCH`.
pub fn parse_asleep(backup: &str) -> Option<(GroupId, u64)> {
    let mut parts = backup.strip_prefix(ASLEEP)?.split('.');
    Some((GroupId(parts.nth(2)?.parse().ok()?), parts.nth(1)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_forms_are_reserved() {
        for (name, owner) in [
            ("copy-1-2-0123456789abcdef", Owner::Round),
            ("copy-3-4-0123456789abcdef.partial", Owner::PartialRound),
            ("backup-0123abcd-0123456789abcdef", Owner::Backup),
            ("diverged-3-0123abcd", Owner::Diverged),
            ("diverged-0123abcd", Owner::Diverged),
            ("diverged-20270103", Owner::User),
            ("diverged-db-20270103", Owner::User),
            ("diverged-branch", Owner::User),
            ("copy-of-last-monday", Owner::User),
            ("backup-2027-01", Owner::User),
        ] {
            assert_eq!(Owner::of(name), owner, "{name}");
        }
    }
}

//! What a replica count means: 1, 3 and 5 are data replicas, and 2 is two data replicas and a witness (`docs/internals/witness.md`).
//!
//! No command names a member's kind. A new member gets the kind that its volume lacks for its count, and a successor that of the member
//! which it replaces. So stored commands mean the same with and without witnesses.

pub use cairn_api::labels::WITNESS_POOL;
use cairn_core::event::{Member, MemberKind};

/// The replica count that comes with a witness.
pub const WITNESS_COUNT: usize = 2;

/// How many members of each kind a group has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shape {
    /// The number of data replicas.
    pub data: usize,
    /// The number of witnesses.
    pub witnesses: usize,
}

impl Shape {
    /// Counts these members by kind.
    pub fn of(members: &[Member]) -> Self {
        let witnesses: usize = members.iter().filter(|member| member.is_witness()).count();
        Self {
            data: members.len() - witnesses,
            witnesses,
        }
    }

    /// The members that a volume with this replica count should have.
    pub const fn wanted(count: usize) -> Self {
        Self {
            data: count,
            witnesses: (count == WITNESS_COUNT) as usize,
        }
    }

    /// The total number of members.
    pub const fn members(self) -> usize {
        self.data + self.witnesses
    }

    /// Whether the group has a witness now, or will with this replica count.
    pub const fn involves_witness(self, count: usize) -> bool {
        self.witnesses > 0 || count == WITNESS_COUNT
    }

    /// Whether the count needs another member of this kind.
    pub const fn lacks(self, kind: MemberKind, count: usize) -> bool {
        match kind {
            MemberKind::Data => self.data < count,
            MemberKind::Witness => self.witnesses < Self::wanted(count).witnesses,
        }
    }

    /// The kinds of `more` new members on the way to a replica count. Data replicas come first.
    pub fn next_kinds(self, count: usize, more: usize) -> impl Iterator<Item = MemberKind> {
        let witness_at: Option<usize> = self
            .lacks(MemberKind::Witness, count)
            .then(|| count.saturating_sub(self.data));
        (0..more).map(move |place| match witness_at == Some(place) {
            true => MemberKind::Witness,
            false => MemberKind::Data,
        })
    }
}

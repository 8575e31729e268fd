//! The states that a step meets. They name the cells of the coverage table.

use std::collections::BTreeSet;

use super::{Cluster, Content, Holder, Model, Origin, Role, Volume};
use crate::step::Operation::*;
use crate::step::{Name, Step};

/// A volume is in several of these at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    Absent,
    Binned,
    Kept,
    Whole,
    Asleep,
    Waking,
    Woken,
    Restoring,
    Cloned,
    Encrypted,
    Replicated,
    Snapshots,
    Attached,
    Exported,
    Primary,
    Demoted,
    Standby,
    MidRound,
    AtQuota,
    FullLabels,
}

impl State {
    pub(crate) const ALL: [Self; 20] = [
        Self::Absent,
        Self::Binned,
        Self::Kept,
        Self::Whole,
        Self::Asleep,
        Self::Waking,
        Self::Woken,
        Self::Restoring,
        Self::Cloned,
        Self::Encrypted,
        Self::Replicated,
        Self::Snapshots,
        Self::Attached,
        Self::Exported,
        Self::Primary,
        Self::Demoted,
        Self::Standby,
        Self::MidRound,
        Self::AtQuota,
        Self::FullLabels,
    ];

    fn holds(self, cluster: &Cluster, volume: &Volume) -> bool {
        match self {
            Self::Absent | Self::Binned | Self::Kept => false,
            Self::MidRound => volume.content == Content::MidRound,
            Self::Whole => volume.content == Content::Whole,
            Self::Asleep => volume.content == Content::Asleep,
            Self::Waking => volume.content == Content::Waking,
            Self::Woken => volume.content == Content::Whole && volume.has_slept,
            Self::Restoring => volume.content == Content::Restoring,
            Self::Cloned => matches!(volume.origin, Origin::Cloned(..)),
            Self::Encrypted => volume.data.is_encrypted,
            Self::Replicated => volume.replicas > 1,
            Self::Snapshots => !volume.snapshots.is_empty(),
            Self::Attached => volume.holder == Holder::Client,
            Self::Exported => volume.is_exported,
            Self::Primary => volume.role == Role::Primary && volume.holder != Holder::Fence,
            Self::Demoted => volume.role == Role::Primary && volume.holder == Holder::Fence,
            Self::Standby => volume.role == Role::Standby,
            Self::AtQuota => cluster.limits(volume),
            Self::FullLabels => volume.data.has_full_labels,
        }
    }
}

impl Model {
    /// Those of all volumes that the step acts on.
    pub(crate) fn states(&self, step: &Step) -> BTreeSet<State> {
        let cluster: &Cluster = self.at(step.site);
        let names: Vec<Name> = match (step.operation, &self.copy) {
            (operation, Some(copy)) if operation.is_of_copy() => copy.members.iter().copied().collect(),
            (CopyCreate | CopySet, _) => step.members(),
            (Restore | RestoreNoWait, _) => vec![step.other],
            (EmptyBin | Collect | SetQuota | DeleteQuota | Restart | Serve | RemoveTarget, _) => {
                crate::step::VOLUMES.into()
            }
            _ => vec![step.volume],
        };
        let mut states: BTreeSet<State> = BTreeSet::new();
        for name in names {
            let binned: Option<&Volume> = cluster.binned(name).next_back().map(|(_, volume)| volume);
            let live: Option<&Volume> = cluster.volumes.get(name);
            states.extend(
                binned
                    .map(|_| State::Binned)
                    .or(live.is_none().then_some(State::Absent)),
            );
            states.extend(cluster.is_kept(name).then_some(State::Kept));
            let subject: Option<&Volume> = match step.operation {
                Undelete | UndeleteAs => binned.or(live),
                _ => live,
            };
            let holds = |state: &State| subject.is_some_and(|volume| state.holds(cluster, volume));
            states.extend(State::ALL.into_iter().filter(holds));
        }
        states
    }
}

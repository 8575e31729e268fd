//! Records the replicas that differ from their volume's leader: [`crate::Command::SetAside`]. Only a salvage ends that.
//!
//! The first report wins. A replica that is set aside may lead for a moment, and find the others different. Its word does not count, so
//! the version that clients have seen stays in service.

use cairn_api::ids::{GroupId, ReplicaId};
use cairn_core::event::Difference;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome};
use crate::records::VolumeRecord;

/// Decides on [`crate::Command::SetAside`]. A report that is late changes nothing.
pub(crate) fn set_aside(catalogue: &Catalogue, group: GroupId, by: ReplicaId, difference: &Difference) -> Decision {
    let volume = catalogue.volumes.get(&group);
    let Some(mut volume) = volume.filter(|volume| volume.is_news(by, difference)).cloned() else {
        return Ok((Outcome::Done, Vec::new()));
    };
    let set_aside: &mut Vec<ReplicaId> = &mut volume.member_changes.set_aside;
    set_aside.extend(&difference.set_aside);
    set_aside.sort_unstable();
    set_aside.dedup();
    Ok((Outcome::Done, vec![Change::Volume(volume)]))
}

impl VolumeRecord {
    /// The difference between its replicas, as their cores are told. A salvage that is under way has put an end to it for them.
    pub fn difference(&self) -> Option<Difference> {
        let changes = &self.member_changes;
        (!changes.set_aside.is_empty() && !changes.is_salvaging()).then(|| Difference {
            generation: changes.generation(),
            set_aside: changes.set_aside.clone(),
        })
    }

    /// Whether what the leader `by` has found counts, and is not recorded yet.
    pub fn is_news(&self, by: ReplicaId, found: &Difference) -> bool {
        let changes = &self.member_changes;
        !self.deleting
            && !changes.is_salvaging()
            && changes.generation() == found.generation
            && !changes.set_aside.contains(&by)
            && found.set_aside.iter().any(|own| !changes.set_aside.contains(own))
    }
}

//! Short sequences in which two features meet. A landing replays them, since few seeds would not reach them.

use crate::step::Operation::{self, *};
use crate::step::Site::{East, West};
use crate::step::{Site, Step};

/// What has to hold, and the steps that check it, after the volume `v` was created and written in the west.
#[rustfmt::skip]
pub(crate) const EXAMPLES: &[(&str, &[(Site, Operation)])] = &[
    ("an exhausted quota is a problem",
        &[(West, SetTenant), (West, SetQuota)]),
    ("a copy refuses a volume that is not fully restored",
        &[(West, Sleep), (West, Attach), (West, CopyCreate)]),
    ("`volume unexport` leaves a volume asleep",
        &[(West, Sleep), (West, Unexport)]),
    ("an iSCSI export ends before a round replaces the content",
        &[(West, CopyCreate), (West, Round), (West, Export), (East, ForcePromote), (East, Write), (East, Round), (West, Round)]),
    ("an exported volume comes back from the bin detached",
        &[(West, Export), (West, DeleteForce), (West, Undelete)]),
    ("a revert is not repeated after a write",
        &[(West, Snapshot), (West, Revert), (West, Write), (West, Revert)]),
    ("the dry run of a revert knows a fence",
        &[(West, Snapshot), (West, CopyCreate), (West, Round), (East, Round), (West, Demote), (West, Revert)]),
    ("`volume create --keep-existing` knows a volume that has slept",
        &[(West, Sleep), (West, Wake), (West, Create)]),
    ("a name in use is a conflict",
        &[(West, Create), (West, Snapshot), (West, Clone), (West, Write), (West, Snapshot), (West, Clone)]),
    ("the name of a copy is a conflict, too",
        &[(West, CopyCreate), (West, CopyCreate)]),
    ("the dry run of a revert knows a quota",
        &[(West, Snapshot), (West, SetTenant), (West, SetQuota), (West, Revert)]),
    ("a standby has all settings, and fails over at its quota",
        &[(West, ProtectBin), (West, SetTenant), (West, CopyCreate), (West, Round), (East, Round), (West, SetQuota), (West, Demote), (West, Promote)]),
    ("half a round gets no snapshot, and a release undoes it",
        &[(West, CopyCreate), (West, Round), (East, Round), (West, Write), (West, Round), (East, StalledRound), (East, Snapshot), (East, Release)]),
    ("only the snapshots that were deleted with a volume come back with it",
        &[(West, Snapshot), (West, DeleteSnapshot), (West, Delete), (West, Undelete)]),
    ("a former primary that is created again from its own round has its settings",
        &[(West, Limit), (West, CopyCreate), (West, Round), (East, ForcePromote), (West, DeleteNow), (West, ForcePromote)]),
    ("the worker that fences the former primary of a deleted copy does not exit like a refusal",
        &[(West, CopyCreate), (West, Round), (East, ForcePromote), (East, CopyDelete), (West, Round)]),
    ("an encrypted primary is not demoted in favour of an unencrypted standby",
        &[(West, CopyCreate), (West, Round), (East, Round), (West, DeleteNow), (West, CreateEncrypted), (West, CopySet), (West, Demote)]),
    ("a volume with a witness is reverted, cloned, put to sleep and salvaged",
        &[(East, CreateReplicated), (East, Write), (East, Snapshot), (East, Write), (East, Revert), (East, Clone), (East, Sleep), (East, Wake), (East, Salvage)]),
    ("a volume gets a witness, moves, and comes back from the bin",
        &[(East, Create), (East, Write), (East, Replicas), (East, Resize), (East, Move), (East, DeleteForce), (East, Undelete), (East, DiskExport)]),
];

pub(crate) fn steps(example: &[(Site, Operation)]) -> Vec<Step> {
    let all = [(West, Create), (West, Write)].iter().chain(example);
    let step = |(index, &(site, operation)): (u32, &(Site, Operation))| match operation {
        Write => Step::new(site, operation, "v", 7 * index),
        Clone => Step::new(site, operation, "v", 0).to("w"),
        // With --keep-existing.
        Create if example.contains(&(West, Wake)) => Step::new(site, operation, "v", 1),
        // With two replicas.
        CreateReplicated | Replicas => Step::new(site, operation, "v", 5),
        // Without a lease, which a forced promotion would wait for.
        CopyCreate if example.contains(&(East, ForcePromote)) => Step::new(site, operation, "v", 1),
        _ => Step::new(site, operation, "v", 0),
    };
    (0..).zip(all).map(step).collect()
}

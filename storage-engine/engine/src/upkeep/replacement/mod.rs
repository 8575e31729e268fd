//! Replacing replicas: what the leader of a group does for that, what each engine does on its own disks, and who succeeds what was lost.

pub(super) mod leader;
pub(super) mod local;
pub(super) mod successors;

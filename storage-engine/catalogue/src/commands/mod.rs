//! What each command does to the catalogue, by what it is about. Each file knows those above it in this table only.
//!
//! | file | what |
//! |---|---|
//! | [`nodes`] | the founding of a cluster, its nodes and their disks |
//! | [`settings`] | a volume's size and limits |
//! | [`encryption`] | a volume's keys |
//! | [`drains`] | nodes that are to be away |
//! | [`policy`] | where a volume belongs, and its labels |
//! | [`deletion`] | the end of volumes, and what must stay for clones |
//! | [`snapshots`] | snapshots of one volume |
//! | [`group_snapshots`] | snapshots of several volumes at one instant |
//! | [`clones`] | volumes that begin as another one is |
//! | [`volumes`] | making volumes, and their replicas' reports |
//! | [`replicas`] | more replicas of a volume, or fewer |
//! | [`moves`] | one replica goes to another disk |
//! | [`replacement`] | disks that others replace |
//! | [`lost_disks`] | disks that are gone with their machine |

pub mod clones;
pub(crate) mod deletion;
pub(crate) mod drains;
pub mod encryption;
pub(crate) mod group_snapshots;
pub(crate) mod lost_disks;
pub(crate) mod moves;
pub(crate) mod nodes;
pub(crate) mod policy;
pub(crate) mod replacement;
pub(crate) mod replicas;
pub(crate) mod settings;
pub(crate) mod snapshots;
pub mod volumes;

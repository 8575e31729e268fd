//! The implementation of each catalogue command, by subject. A file imports only those above it in this table.
//!
//! | file | subject |
//! |---|---|
//! | [`nodes`] | bootstrapping a cluster; its nodes and their disks |
//! | [`settings`] | a volume's size and I/O limits |
//! | [`encryption`] | a volume's keys |
//! | [`drains`] | drain requests and approvals |
//! | [`policy`] | a volume's placement policy and labels |
//! | [`sharing`] | shared attachments and iSCSI exports |
//! | [`deletion`] | deleting volumes, and retaining what clones still need |
//! | [`salvage`] | continuing from one surviving replica of a volume |
//! | [`snapshots`] | snapshots of one volume |
//! | [`differences`] | replicas that differ, and the snapshot that keeps their versions |
//! | [`bin`] | deleting so that it can be undone |
//! | [`history`] | recovery points and reverts |
//! | [`update`] | changing several settings at once |
//! | [`group_snapshots`] | crash-consistent snapshots of several volumes |
//! | [`clones`] | volumes that start with the content of a volume, snapshot or backup |
//! | [`volumes`] | creating volumes, and the reports about their replicas |
//! | [`requests`] | telling a retry from another request for the same name |
//! | [`replicas`] | changing the number of replicas |
//! | [`moves`] | moving one replica to another disk |
//! | [`cancellation`] | cancelling additional replicas, a pool move or a disk replacement |
//! | [`corrections`] | correcting a salvaged catalogue from the replicas' state |
//! | [`replacement`] | replacing one disk with another |
//! | [`lost_disks`] | disks that are declared lost without a replacement disk |
//! | [`departures`] | how nodes have left; disks that are emptied and removed |

pub(crate) mod bin;
pub(crate) mod cancellation;
pub mod clones;
pub(crate) mod corrections;
pub(crate) mod deletion;
pub(crate) mod departures;
pub(crate) mod differences;
pub(crate) mod drains;
pub mod encryption;
pub(crate) mod group_snapshots;
pub(crate) mod history;
pub(crate) mod lost_disks;
pub(crate) mod moves;
pub(crate) mod nodes;
pub(crate) mod policy;
pub(crate) mod rebuilds;
pub(crate) mod replacement;
pub(crate) mod replicas;
pub mod requests;
pub(crate) mod salvage;
pub(crate) mod settings;
pub(crate) mod sharing;
pub(crate) mod snapshots;
pub mod terms;
pub(crate) mod tiers;
pub mod update;
pub(crate) mod usage;
pub mod volumes;

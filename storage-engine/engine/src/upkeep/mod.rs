//! This engine's part in the cluster: how it becomes a member ([`init`], [`join`]), how it keeps in line with the catalogue
//! ([`reconcile`], [`addresses`]), how volumes grow ([`expand`]), how
//! gateways hear of that ([`tell`]), and how replicas move: engines watch each other ([`silence`]), the meta leader plans ([`planner`]), disks
//! make and drop ([`replicas`]), and the leader of each group changes its members ([`members`]).

mod addresses;
mod catalogue_log;
mod clones;
mod expand;
pub(crate) mod hold;
pub mod init;
pub mod join;
mod leaderships;
mod members;
pub mod openings;
mod planner;
pub mod reconcile;
mod replicas;
mod resolve;
mod sampling;
mod silence;
mod snapshots;
mod tell;
pub(crate) mod together;
mod watch;

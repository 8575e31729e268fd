//! Cluster membership and the reconciliation loops. An engine becomes a member ([`init`], [`join`]), follows the catalogue ([`sync`],
//! [`addresses`]), expands volumes ([`expand`]), and notifies gateways of changes ([`gateway_updates`]).
//!
//! Moving replicas takes four parts: engines monitor each other ([`failure_detector`]), the meta leader plans ([`planner`]), disks create
//! and drop replicas ([`replicas`]), and each group's leader changes its membership ([`members`]). A former replica is first
//! asked for lost blocks ([`donors`], [`repairs`]).

mod addresses;
mod backing_devices;
mod bin;
mod bin_holdings;
mod catalogue_log;
mod clones;
mod copy_leases;
mod core_settings;
mod disk_health;
mod disk_release;
mod donors;
mod error;
mod expand;
mod failure_detector;
mod gateway_updates;
pub(crate) mod group_snapshots;
pub mod init;
pub mod join;
mod leaderships;
mod map_caches;
mod members;
mod metering;
mod old_engines;
pub mod openings;
mod own_report;
mod planner;
pub(crate) mod points;
mod portals;
mod refound;
mod registration;
pub(crate) mod repairs;
mod replicas;
mod resolve;
mod sampling;
mod snapshots;
mod stalls;
mod standings;
pub mod sync;
mod task;
pub(crate) mod tiers;
pub(crate) mod write_barrier;

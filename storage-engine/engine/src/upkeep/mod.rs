//! This engine's part in the cluster: how it becomes a member ([`init`], [`join`]), how it keeps in line with the catalogue
//! ([`reconcile`], [`addresses`]), how volumes grow ([`expand`]), how
//! gateways hear of that ([`tell`]), and how replicas are replaced ([`replacement`]).

mod addresses;
mod clones;
mod expand;
pub(crate) mod hold;
pub mod init;
pub mod join;
pub mod openings;
pub mod reconcile;
mod replacement;
mod resolve;
mod snapshots;
mod tell;
pub(crate) mod together;
mod watch;

//! Keeps one object from failing a list or a watch of all objects of its kind.
//!
//! The API server accepts more than our types can hold, and kube decodes a list as a whole. So every reply passes through
//! [`transport`] first. That covers all methods of `Api`, all watchers and all controllers, provided that their client is
//! from [`client`]. A test refuses any other.
//!
//! | module | what it does |
//! |---|---|
//! | [`repair`], [`times`] | fix times and deep nesting in objects of any kind; no pod or PVC is ever left out |
//! | [`resources`] | decodes Cairn's resources one by one, and leaves out those that stay unreadable |
//! | [`report`] | reports unreadable resources in their status |
//! | [`controller`] | runs a controller in which no object or namespace holds up another |

mod controller;
#[cfg(test)]
pub(crate) mod extremes;
mod repair;
mod report;
mod resources;
#[cfg(test)]
mod tests;
mod times;
mod transport;

use std::fmt::Debug;

use kube::api::{Api, ListParams};
use kube::{Client, Config};
use serde::de::DeserializeOwned;

pub(crate) use self::controller::{control, drive, log};
pub(crate) use crate::binding::get;

/// Creates a client of the API server that filters unreadable objects. All clients must come from here.
pub(crate) fn client(config: Config) -> kube::Result<Client> {
    Client::try_from(config).map(transport::around)
}

/// All objects, without the resources that [`resources`] leaves out.
pub(crate) async fn list<K: Clone + Debug + DeserializeOwned>(api: &Api<K>) -> kube::Result<Vec<K>> {
    Ok(api.list(&ListParams::default()).await?.items)
}

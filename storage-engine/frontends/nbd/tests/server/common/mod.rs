//! What the tests of this crate share: a device, a client of our own, and servers for clients of others.

pub mod blocking;
pub mod certificates;
pub mod chaos;
pub mod client;
pub mod device;
pub mod server;

//! The accept loop of every program: no client's connections can lock another client out, on any port.
//!
//! [`serve`] accepts, and enforces a listener's [`Limits`]. [`http`] and [`grpc`] serve those protocols on its connections.
#![forbid(unsafe_code)]

mod accept;
pub mod descriptors;
pub mod grpc;
pub mod http;
mod log_limit;
mod slots;
#[cfg(test)]
mod tests;

pub use accept::{Listener, serve, serve_counting};
pub use log_limit::RateLimit;
pub use slots::{BURST_MAX, Busy, Limits, Slot};

//! The runtime support of the control API's generated client and server.
//!
//! Tonic's own generator instantiates all of tonic's framing for each pair of messages, in every crate that makes or serves the call.
//! With a hundred calls that is a third of the engine's code. Here a unary call is encoded to bytes first, so the framing exists once,
//! and the code of each message is compiled in this crate only. The few streaming calls use tonic's typed streams. The bytes on the wire
//! are the same either way.

mod client;
mod codec;
mod server;
#[cfg(test)]
mod tests;

pub(crate) use client::Caller;
pub use client::{Interceptor, Reply};
pub(crate) use server::{Answer, Limits};

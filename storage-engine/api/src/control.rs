//! The control API: client, server and messages, generated from `proto/control.proto` by `cargo xtask proto`.
#![allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    reason = "generated from proto/control.proto"
)]
#![allow(clippy::all, clippy::pedantic, reason = "generated from proto/control.proto")]

include!("generated/cairn.control.v1.rs");

impl Volume {
    /// The nodes or clients that have it attached: its writer, or all that share it.
    pub fn attached(&self) -> &[String] {
        match self.shared_with.as_slice() {
            [] if !self.attached_to.is_empty() && self.iscsi_target.is_empty() => {
                std::slice::from_ref(&self.attached_to)
            }
            sharers => sharers,
        }
    }

    /// Whether this is one of them.
    pub fn is_attached_to(&self, name: &str) -> bool {
        self.attached().iter().any(|own| own == name)
    }
}

//! The protocols that the kubelet and the sidecars speak, generated: `cargo xtask proto`.
#![allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    dead_code,
    reason = "generated from other projects' definitions"
)]
#![allow(clippy::all, clippy::pedantic, reason = "generated from other projects' definitions")]

/// The Container Storage Interface.
pub(crate) mod csi {
    include!("generated/csi.v1.rs");
}

/// The kubelet's plugin registration protocol.
pub(crate) mod registration {
    include!("generated/pluginregistration.rs");
}

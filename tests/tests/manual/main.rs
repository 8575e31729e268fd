//! The manual's commands without Kubernetes, typed into a shell as they are printed.
#![forbid(unsafe_code)]

mod local;
mod machine;
mod standalone;

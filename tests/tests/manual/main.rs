//! The manual's commands without Kubernetes, typed into a shell as they are printed.
//!
//! The outputs in `console` blocks are compared with the real ones. With `CAIRN_UPDATE=1`, the tests rewrite stale outputs instead. Then
//! review the diff, replace lines that vary between runs with `...`, and run the tests again.
#![forbid(unsafe_code)]

mod coverage;
mod example;
mod excerpt;
mod local;
mod machine;
mod masks;
mod nodes;
mod site;
mod standalone;
mod transcript;
mod volumes;

//! The messages between `cairn migrate` and `cairn copy`: one line of JSON each.

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pass {
    /// A pass during which the source may change.
    Live,
    /// The final pass: the source is idle, and the target must equal it afterwards.
    Last,
    /// A final pass that compares every file again, instead of trusting earlier passes.
    LastOfAll,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// The current step, the bytes done, and the bytes in total.
    Progress(String, u64, u64),
    /// The pass has ended, with this many bytes verified.
    Done(u64),
    Failed(String),
    /// The source has something that the target cannot store.
    Unsupported(String),
}

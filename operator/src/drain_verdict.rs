//! The decision whether a node may go offline.

/// What is decided about a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// Nothing of any volume is there.
    Free,
    /// Nobody wants it to go; who might is to ask first.
    Held,
    /// It may go now.
    Permitted,
    /// It is the only node, and may restart whenever somebody wants it to.
    Alone,
    /// It leaves for good, and still has replicas: what the engines say of them.
    Emptying(String),
    /// It has to wait, for this reason.
    Refused(String),
}

impl Verdict {
    /// Whether a drain has to wait.
    pub(crate) const fn blocks(&self) -> bool {
        !matches!(self, Self::Free | Self::Permitted | Self::Alone)
    }
}

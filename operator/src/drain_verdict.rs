//! The decision whether a node may go offline.

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The node has no replicas, and needs no guard.
    Free,
    /// The node is not leaving, and its guard blocks any drain until that is approved.
    Held,
    /// The node has drain approval, and may go offline now.
    Permitted,
    /// The node is the cluster's only one, and may restart at any time.
    Alone,
    /// The node is leaving permanently and still has replicas. The text is the engines' progress report.
    Emptying(String),
    /// The drain has to wait, for this reason.
    Refused(String),
}

impl Verdict {
    /// Whether a drain has to wait.
    pub(crate) const fn blocks(&self) -> bool {
        !matches!(self, Self::Free | Self::Permitted | Self::Alone)
    }
}

//! The catalogue's records of former nodes: whether each was lost, removed or retired.

use std::collections::BTreeMap;

use cairn_api::ids::{DiskId, NodeId};

/// How a node has left.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// It was declared lost by a timeout, and nobody has acknowledged that. It is used again if it returns.
    Lost,
    /// Somebody removed it. It is used again if it returns.
    Removed,
    /// It was retired, and stays out until somebody adds it.
    Retired,
}

impl Fate {
    /// As the control API says it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Removed => "removed",
            Self::Retired => "retired",
        }
    }

    /// Its number in records.
    pub const fn code(self) -> u32 {
        match self {
            Self::Lost => 1,
            Self::Removed => 2,
            Self::Retired => 3,
        }
    }

    /// The one of that number.
    pub const fn from_code(code: u32) -> Option<Self> {
        match code {
            1 => Some(Self::Lost),
            2 => Some(Self::Removed),
            3 => Some(Self::Retired),
            _ => None,
        }
    }
}

/// A node that has left, or was about to. While the node itself has a record with a disk in service, this means nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FormerNode {
    /// Its id.
    pub id: NodeId,
    /// Its name, which another node may have by now.
    pub name: String,
    /// How it has left.
    pub fate: Fate,
    /// The paths of its whole disks.
    pub disks: BTreeMap<DiskId, String>,
    /// The holders of the drains that retired it.
    pub retired_by: Vec<String>,
}

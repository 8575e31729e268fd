//! A keeper's plan: its configuration and attachment, stored in a file that outlives the process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::attach::Attachment;
use crate::kind::Kind;
use crate::sector::SectorSize;

const FILE: &str = "plan.json";

/// All that a keeper needs to serve one volume on this node, also after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) volume: String,
    /// The name under which the engines know this node.
    pub(crate) client: String,
    /// The addresses of the engines' control API.
    pub(crate) engines: Vec<String>,
    /// Where the engine takes NBD connections.
    pub(crate) nbd_socket: PathBuf,
    pub(crate) kind: Kind,
    /// Plans that builds before 0.1.0 stored on a node have none.
    #[serde(default)]
    pub(crate) sector_size: SectorSize,
    /// A unique id of this staging of the volume. It is part of the names of kernel objects that may outlive the
    /// keeper.
    pub(crate) instance: String,
    pub(crate) attachment: Attachment,
    /// The attachment generation that was requested last. It is above that of `attachment` while the request's outcome
    /// is unknown.
    pub(crate) asked_generation: u64,
}

impl Plan {
    /// Reads the plan in a volume's folder.
    pub(crate) fn load(dir: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs::read(dir.join(FILE))?)?)
    }

    /// Writes the plan atomically.
    pub(crate) fn save(&self, dir: &Path) -> io::Result<()> {
        let new = dir.join("plan.new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_all()?;
        fs::rename(new, dir.join(FILE))
    }

    /// The name that identifies the plan's device: its FUSE file, its NBD backend identifier, or the source of its ublk
    /// tag.
    pub(crate) fn file_name(&self) -> String {
        format!("cairn-{}", self.instance)
    }
}

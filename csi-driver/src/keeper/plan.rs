//! A keeper's plan: its configuration and attachment, stored in a file that outlives the process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::attach::Attachment;
use crate::kind::Kind;
use crate::sector::SectorSize;

const FILE: &str = "plan.json";

/// A volume that this node uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) volume: String,
    /// This node, as engines know their clients.
    pub(crate) client: String,
    /// Where the control API is.
    pub(crate) engines: Vec<String>,
    /// Where the engine takes NBD connections.
    pub(crate) nbd_socket: PathBuf,
    pub(crate) kind: Kind,
    /// Plans that builds before 0.1.0 stored on a node have none.
    #[serde(default)]
    pub(crate) sector_size: SectorSize,
    /// Tells this use of the volume from every other, in the names of what the kernel may keep.
    pub(crate) instance: String,
    pub(crate) attachment: Attachment,
    /// The generation that was asked for last. Above the attachment's if nobody knows what became of that.
    pub(crate) asked_generation: u64,
}

impl Plan {
    /// Reads the plan in a volume's folder.
    pub(crate) fn load(dir: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs::read(dir.join(FILE))?)?)
    }

    /// Writes the plan, whole or not at all.
    pub(crate) fn save(&self, dir: &Path) -> io::Result<()> {
        let new = dir.join("plan.new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_all()?;
        fs::rename(new, dir.join(FILE))
    }

    /// The name of the volume's file, if it is one.
    pub(crate) fn file_name(&self) -> String {
        format!("cairn-{}", self.instance)
    }
}

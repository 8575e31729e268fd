//! The names and encodings of a repository's objects.

pub(crate) mod compression;
mod extent;
mod keys;
mod lost;
mod names;
mod origin;
mod records;

pub(crate) use extent::{BLOCK, Extent, Frame, Hash, Place, is_zero, runs};
pub use extent::{BLOCK_BYTES, CHUNK_BLOCKS, Run};
pub(crate) use keys::{Cipher, Header};
pub use keys::{Digest, RecoveryKey, RepositoryKey};
pub use lost::Lost;
pub(crate) use names::ObjectId;
pub use names::{BackupId, HEADER, Id, check_name};
pub use origin::Origin;
pub use records::{Figures, Manifest, Subject};
pub(crate) use records::{Footer, Generation, Layer, PackUse, SessionRecord, TOMBSTONE};

/// The format version that is written, and the newest that can be read.
pub const VERSION: u8 = 1;

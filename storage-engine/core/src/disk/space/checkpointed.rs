//! Where the table and the directory of the last durable checkpoint are, so that they can be scrubbed.

use cairn_format::directory::{Directory, DirectoryChunk};

use super::head::ChunkPlace;

/// What a start would read of the last durable checkpoint.
#[derive(Default)]
pub(crate) struct CheckpointChunks {
    /// Each with the generation of the checkpoint that wrote it, in ascending order.
    pub(crate) chunks: Vec<(u64, ChunkPlace)>,
    /// One is damaged, and no checkpoint has begun since.
    pub(crate) is_damaged: bool,
}

impl CheckpointChunks {
    /// A checkpoint is durable, or was loaded.
    pub(crate) fn set(&mut self, generation: u64, table: &[ChunkPlace], directory: Option<&Directory>) {
        let listed = directory.iter().flat_map(|directory| &directory.chunks);
        let listed = listed.map(
            |&DirectoryChunk {
                 generation,
                 block,
                 blocks,
                 ..
             }| (generation, ChunkPlace { block, blocks }),
        );
        self.chunks = listed.chain(table.iter().map(|place| (generation, *place))).collect();
        self.chunks.sort_unstable();
    }
}

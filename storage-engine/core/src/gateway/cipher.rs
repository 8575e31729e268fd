//! Volume encryption: converts between clients' plaintext and the ciphertext in the parts sent to the leader.
//!
//! - No layer below this one sees plaintext. A part carries ciphertext and the ciphertext's checksums. It is encrypted once and kept
//!   until the reply, so a resend has the same bytes.
//! - A block's tweak is its number in the volume, never its position in a request, because reads and writes of it may be split
//!   differently.
//! - Only the data in a reply is decrypted. Holes, trimmed blocks and zeroed blocks arrive as unencrypted zeros, which decryption would
//!   turn into noise.
//! - The partial blocks of an unaligned write are decrypted, merged with the new data, and then encrypted.
//!
//! Each direction is one pass from one buffer into another, the only copy that encryption adds. A write's plaintext is released as soon
//! as its parts are made.

use std::sync::Arc;

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp};
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_crypto::VolumeCipher;
use cairn_format::peer::BlockPiece;

use super::PartKind;
use super::plan::RequestPiece;
use crate::disk::DiskContext;
use crate::memory::Memory;
use crate::mutation::{Seeded, mutated};

/// Encrypts a volume's writes and decrypts its reads. For an unencrypted volume it passes data through.
#[derive(Clone)]
pub(super) struct Seal {
    cipher: Option<Arc<VolumeCipher>>,
    memory: Arc<dyn Memory>,
    seeded: Seeded,
}

impl Seal {
    pub(super) fn new(cipher: Option<Arc<VolumeCipher>>, context: &DiskContext) -> Self {
        Self {
            cipher,
            memory: Arc::clone(&context.memory),
            seeded: context.seeded,
        }
    }

    pub(super) fn is_plain(&self) -> bool {
        self.cipher.is_none()
    }

    /// Encrypts whole blocks, of which the first is `lba`.
    pub(super) fn seal(&self, lba: Lba, plain: &Bytes) -> Bytes {
        let Some(cipher) = &self.cipher else {
            return plain.clone();
        };
        let first = self.tweak(lba);
        self.memory
            .filled(plain.len(), &mut |out| cipher.encrypt(first, plain, out))
    }

    /// Encrypts the blocks of an unaligned write, after they were merged with their old content.
    pub(super) fn seal_merged(&self, lba: Lba, plain: &Bytes) -> Bytes {
        if mutated!(self.seeded, UnalignedInClear) {
            return plain.clone();
        }
        self.seal(lba, plain)
    }

    /// Decrypts the data in the reply to a read that starts at block `first`.
    pub(super) fn open(&self, first: Lba, pieces: Vec<BlockPiece>) -> Result<Vec<BlockPiece>, BlockError> {
        if self.is_plain() {
            return Ok(pieces);
        }
        let mut lba = first;
        let mut opened = Vec::with_capacity(pieces.len());
        for piece in pieces {
            let piece = self.noisy(piece);
            let BlockPiece::Data(secret) = piece else {
                lba = lba.advance(blocks_of(&piece));
                opened.push(piece);
                continue;
            };
            if !(secret.len() as u64).is_multiple_of(BLOCK_BYTES) {
                let reason = format!(
                    "the leader answered {} bytes from {lba} on: no whole blocks",
                    secret.len()
                );
                return Err(BlockError::Io(reason));
            }
            let plain: Bytes = self.open_blocks(lba, secret);
            lba = lba.advance(plain.len() as u64 / BLOCK_BYTES);
            opened.push(BlockPiece::Data(plain));
        }
        Ok(opened)
    }

    /// Decrypts whole blocks, of which the first is `lba`.
    pub(super) fn open_blocks(&self, lba: Lba, stored: Bytes) -> Bytes {
        let Some(cipher) = &self.cipher else { return stored };
        self.memory
            .filled(stored.len(), &mut |out| cipher.decrypt(self.tweak(lba), &stored, out))
    }

    /// Decrypts the old content of a block that an unaligned write covers in part.
    pub(super) fn open_edge(&self, block: u64, pieces: Vec<BlockPiece>) -> Result<Vec<BlockPiece>, BlockError> {
        if mutated!(self.seeded, EdgesInCipher) {
            return Ok(pieces);
        }
        self.open(Lba(block), pieces)
    }

    /// Frees a write's plaintext once its parts are encrypted. It would otherwise be kept until the reply.
    pub(super) fn forget_plaintext(&self, op: &mut BlockOp) {
        if let (BlockOp::Write { data, .. }, false) = (op, self.is_plain()) {
            *data = Bytes::new();
        }
    }

    /// Leaves a resent part unchanged, except that the seeded bug `ReencryptedOnResend` encrypts it again.
    pub(super) fn send_again(&self, piece: &mut PartKind) {
        if let PartKind::Blocks(RequestPiece::Write {
            lba,
            block_crcs,
            payload,
        }) = piece
            && mutated!(self.seeded, ReencryptedOnResend)
        {
            *payload = self.seal(*lba, payload);
            *block_crcs = cairn_format::checksum::block_crcs(payload);
        }
    }

    fn tweak(&self, lba: Lba) -> Lba {
        if mutated!(self.seeded, TweakFromRequest) {
            return Lba(0);
        }
        lba
    }

    /// The seeded bug `HoleDecrypted`, which treats holes as data to decrypt.
    fn noisy(&self, piece: BlockPiece) -> BlockPiece {
        match piece {
            BlockPiece::Zeros(blocks) if mutated!(self.seeded, HoleDecrypted) => {
                BlockPiece::Data(vec![0; blocks as usize * usize::try_from(BLOCK_BYTES).unwrap_or(0)].into())
            }
            piece => piece,
        }
    }
}

fn blocks_of(piece: &BlockPiece) -> u64 {
    match piece {
        BlockPiece::Zeros(blocks) => u64::from(*blocks),
        BlockPiece::Data(data) => data.len() as u64 / BLOCK_BYTES,
    }
}

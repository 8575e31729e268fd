//! A digest of the content of a volume and its snapshots. It is equal on equal replicas, wherever their disks store the data and
//! however far they have merged deleted snapshots.

use super::leaf::{Content, LEAF_SLOTS};
use super::view::View;
use super::{BlockMap, leaf::Piece};

/// A run of slots without data that have the same kind and birth index.
#[derive(Clone, Copy, PartialEq, Eq)]
struct DigestRow {
    lba: u64,
    blocks: u64,
    birth: u64,
    kind: u8,
}

#[derive(Default)]
struct Digest {
    crc: u32,
    row: Option<DigestRow>,
}

impl Digest {
    fn add(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.crc = crc32c::crc32c_append(self.crc, &number.to_le_bytes());
        }
    }

    fn end_row(&mut self) {
        if let Some(row) = self.row.take() {
            self.add(&[row.lba, row.blocks, row.birth, u64::from(row.kind)]);
        }
    }

    fn piece(&mut self, lba: u64, piece: &Piece<'_>) {
        let kind = match piece.content {
            Content::Hole => return,
            Content::Data { crcs, .. } => {
                self.end_row();
                for (lba, crc) in (lba..).zip(crcs) {
                    self.add(&[lba, piece.birth, u64::from(*crc)]);
                }
                return;
            }
            Content::Zero => 1,
            Content::Trimmed => 2,
        };
        let blocks = piece.slots as u64;
        match &mut self.row {
            Some(row) if (row.birth, row.kind) == (piece.birth, kind) && row.lba + row.blocks == lba => {
                row.blocks += blocks;
            }
            _ => {
                self.end_row();
                self.row = Some(DigestRow {
                    lba,
                    blocks,
                    birth: piece.birth,
                    kind,
                });
            }
        }
    }
}

impl View<'_> {
    /// CRC32C over the address, birth and checksum of every block with data, and over every row of zeros, in order.
    pub fn digest(self) -> u32 {
        self.digest_from(0)
    }

    /// Like [`Self::digest`], but ignores tombstones below `filled_blocks`. They hide no base, and changes from a
    /// witness may leave one in place of a hole.
    fn digest_from(self, filled_blocks: u64) -> u32 {
        let mut digest = Digest::default();
        for span in self.spans(0..self.size_blocks().next_multiple_of(LEAF_SLOTS)) {
            let mut piece: Piece<'_> = span.piece;
            let lba: u64 = match piece.content {
                Content::Trimmed => span.lba.max(filled_blocks),
                _ => span.lba,
            };
            piece.slots = piece
                .slots
                .saturating_sub(usize::try_from(lba - span.lba).unwrap_or(usize::MAX));
            if piece.slots > 0 {
                digest.piece(lba, &piece);
            }
        }
        digest.end_row();
        digest.crc
    }
}

impl BlockMap {
    /// The digest of the live volume, extended by the id, index and digest of every snapshot.
    pub fn digest(&self) -> u32 {
        let mut digest = Digest {
            crc: self.now().digest_from(self.filled_blocks()),
            row: None,
        };
        for snapshot in self.snapshots() {
            let view = self
                .snapshot(snapshot.id)
                .map_or(0, |view| view.digest_from(self.filled_blocks()));
            digest.add(&[snapshot.id.get(), snapshot.at.get(), u64::from(view)]);
        }
        digest.crc
    }
}

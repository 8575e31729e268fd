//! The content of a volume. Each written block names its write and its address, so a block in the wrong place is seen.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

pub(crate) const BLOCK: u32 = 4096;
/// The size of a new volume, and of one that was expanded, in blocks.
pub(crate) const SMALL: u32 = 64;
pub(crate) const LARGE: u32 = 128;
/// Begins each line that was written to an encrypted volume. It must be on no disk.
pub(crate) const SECRET: &str = "top-secret";
const PUBLIC: &str = "public";
/// Stands for a block that no write has.
const GARBAGE: u32 = u32::MAX;

/// The number of the last write to each block that is not zero.
pub(crate) type Writes = BTreeMap<u32, u32>;

/// A size, and what was written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Image {
    pub(crate) blocks: u32,
    pub(crate) written: Writes,
}

/// The blocks of the write or trim with this number. Some are beyond the end of a small volume.
pub(crate) const fn blocks_of(number: u32) -> Range<u32> {
    let first: u32 = if number % 7 == 6 { LARGE - 2 } else { number % 7 };
    first..first + 2
}

pub(crate) const fn kind(is_secret: bool) -> &'static str {
    if is_secret { SECRET } else { PUBLIC }
}

/// One line, repeated.
pub(crate) fn block(is_secret: bool, number: u32, address: u32) -> Vec<u8> {
    let line: String = format!("{} {number} {address}\n", kind(is_secret));
    line.bytes().cycle().take(BLOCK as usize).collect()
}

impl Image {
    pub(crate) const fn empty() -> Self {
        Self {
            blocks: SMALL,
            written: BTreeMap::new(),
        }
    }

    pub(crate) fn parse(bytes: &[u8]) -> Self {
        let number = |address: u32, found: &[u8]| -> Option<u32> {
            let number: u32 = str::from_utf8(found).ok()?.split(' ').nth(1)?.parse().ok()?;
            let is_it = |is_secret: bool| found == block(is_secret, number, address);
            (is_it(false) || is_it(true)).then_some(number)
        };
        let zeros: [u8; BLOCK as usize] = [0; BLOCK as usize];
        let mut image: Self = Self {
            blocks: 0,
            ..Self::empty()
        };
        for (address, found) in (0..).zip(bytes.chunks(BLOCK as usize)) {
            image.blocks += 1;
            if found != zeros {
                image.written.insert(address, number(address, found).unwrap_or(GARBAGE));
            }
        }
        image
    }

    /// Takes another's content. A volume never shrinks.
    pub(crate) fn overwrite(&mut self, with: &Self) {
        self.blocks = self.blocks.max(with.blocks);
        self.written.clone_from(&with.written);
    }
}

/// As the script's function `content` prints it.
impl fmt::Display for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} blocks", self.blocks)?;
        self.written
            .iter()
            .try_for_each(|(address, number)| write!(f, " {address}:{number}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_that_is_misplaced_or_torn_is_garbage() {
        let mut torn: Vec<u8> = block(false, 9, 3);
        torn[2048..].fill(0);
        let bytes: Vec<u8> = [block(true, 7, 0), vec![0; 4096], block(false, 8, 5), torn].concat();
        assert_eq!(
            Image::parse(&bytes).to_string(),
            format!("4 blocks 0:7 2:{GARBAGE} 3:{GARBAGE}")
        );
    }
}

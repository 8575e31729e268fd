//! The extents that turn one backup into another. Neither need descend from the other.
//!
//! The layers that both backups share are read only for blocks that the old backup overrides and the new one does not.

use crate::error::Result;
use crate::format::{Extent, Layer, runs};
use crate::layers::View;
use crate::repository::Repository;
use crate::restore::WINDOW_BLOCKS;

pub(super) struct Difference<'a> {
    old: View<'a>,
    new: View<'a>,
    shared: View<'a>,
}

fn mask<'a>(extents: impl IntoIterator<Item = &'a Extent>) -> u64 {
    extents.into_iter().fold(0, |mask, extent| mask | extent.run.mask())
}

/// Whether two extents have the same content wherever they overlap.
fn agree(one: &Extent, other: &Extent) -> bool {
    let origin = |extent: &Extent| {
        extent
            .place
            .map(|place| (place.frame, extent.run.block.wrapping_sub(place.skip.into())))
    };
    origin(one) == origin(other)
}

impl<'a> Difference<'a> {
    pub(super) fn new(repository: &'a Repository, old: &[Layer], new: &[Layer]) -> Self {
        let count: usize = old
            .iter()
            .rev()
            .zip(new.iter().rev())
            .take_while(|(old, new)| old == new)
            .count();
        let (new, shared): (&[Layer], &[Layer]) = new.split_at(new.len() - count);
        Self {
            old: View::above(repository, &old[..old.len() - count], shared),
            new: View::above(repository, new, shared),
            shared: View::new(repository, shared),
        }
    }

    pub(super) fn peek(&mut self) -> Result<Option<u64>> {
        Ok(self.old.peek()?.into_iter().chain(self.new.peek()?).min())
    }

    /// Returns the next batch of extents from `chunk` on, and advances `chunk` past them.
    pub(super) fn window(&mut self, chunk: &mut u64) -> Result<Vec<Extent>> {
        let (mut window, mut blocks): (Vec<Extent>, u64) = (Vec::new(), 0);
        while blocks < WINDOW_BLOCKS
            && let Some(next) = self.peek()?
        {
            *chunk = next.max(*chunk) + 1;
            let extents: Vec<Extent> = self.take(*chunk - 1)?;
            blocks += u64::from(mask(&extents).count_ones());
            window.extend(extents);
        }
        Ok(window)
    }

    fn take(&mut self, chunk: u64) -> Result<Vec<Extent>> {
        let (old, mut new): (Vec<Extent>, Vec<Extent>) = (self.old.take(chunk)?, self.new.take(chunk)?);
        let uncovered: u64 = mask(&old) & !mask(&new);
        if uncovered != 0 {
            new.extend(
                self.shared
                    .take(chunk)?
                    .into_iter()
                    .flat_map(|extent| extent.without(!uncovered)),
            );
            new.extend(runs(chunk, uncovered & !mask(&new)).map(Extent::zeros));
        }
        Ok(new
            .into_iter()
            .flat_map(|extent| extent.without(mask(old.iter().filter(|before| agree(before, &extent)))))
            .collect())
    }
}

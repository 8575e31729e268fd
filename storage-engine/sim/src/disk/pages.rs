//! The pages of a simulated disk. Most are never written, so they are kept in chunks that are allocated on demand.

use bytes::Bytes;

const CHUNK_PAGES: usize = 256;

#[derive(Clone, Default)]
pub(super) struct Pages(Vec<Option<Box<[Option<Bytes>]>>>);

fn place_of(page: u64) -> (usize, usize) {
    let page: usize = usize::try_from(page).unwrap();
    (page / CHUNK_PAGES, page % CHUNK_PAGES)
}

impl Pages {
    /// `None` if the page was never written.
    pub(super) fn get(&self, page: u64) -> Option<&Bytes> {
        let (chunk, within): (usize, usize) = place_of(page);
        self.0.get(chunk)?.as_ref()?[within].as_ref()
    }

    /// The pages that were written, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        let chunks = (0..).step_by(CHUNK_PAGES).zip(&self.0);
        let pages = chunks.flat_map(|(first, chunk)| (first..).zip(chunk.iter().flatten()));
        pages.filter_map(|(page, bytes)| Some((page, bytes.as_ref()?)))
    }

    pub(super) fn set(&mut self, page: u64, bytes: Bytes) {
        let (chunk, within): (usize, usize) = place_of(page);
        if self.0.len() <= chunk {
            self.0.resize(chunk + 1, None);
        }
        self.0[chunk].get_or_insert_with(|| vec![None; CHUNK_PAGES].into())[within] = Some(bytes);
    }
}

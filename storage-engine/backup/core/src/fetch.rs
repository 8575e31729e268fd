//! Reads the data of extents in pack order: each frame once, and nearby frames in one request.

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::format::{BLOCK, Cipher, Extent, Frame, Place, Run, compression};
use crate::repository::Repository;
use crate::store::{Span, pipelined};

/// The size of the longest range request. `REQUESTS_AHEAD` more are in flight while one is decoded.
const REQUEST_BYTES: u32 = 4 << 20;
const REQUESTS_AHEAD: usize = 6;
/// Reading an unneeded gap of up to this size is cheaper than another request.
const GAP_BYTES_MAX: u32 = 512 << 10;

/// Downloads the extents that are not zeros, and passes each one's data to `visit`.
pub(crate) fn fetch(
    repository: &Repository,
    extents: &[Extent],
    mut visit: impl FnMut(Run, Bytes) -> Result<()>,
) -> Result<()> {
    let mut wanted: Vec<(Place, Run)> = extents
        .iter()
        .filter_map(|extent| Some((extent.place?, extent.run)))
        .collect();
    wanted.sort_unstable_by_key(|(place, run)| (*place, run.block));
    let are_near = |before: Frame, after: Frame| {
        before.pack == after.pack
            && before.offset / REQUEST_BYTES == after.offset / REQUEST_BYTES
            && after.offset <= before.offset + before.bytes + GAP_BYTES_MAX
    };
    let requests = wanted
        .chunk_by(|before, after| are_near(before.0.frame, after.0.frame))
        .map(|group| {
            let (first, last): (Frame, Frame) = (group[0].0.frame, group[group.len() - 1].0.frame);
            let span = Span::At(first.offset.into(), (last.offset + last.bytes - first.offset).into());
            (group, repository.store.read(&first.pack.pack(), span))
        });
    for (group, read) in pipelined(requests, REQUESTS_AHEAD) {
        let first: Frame = group[0].0.frame;
        let key: String = first.pack.pack();
        let bytes: Bytes = read?.unwrap_or_default();
        let cipher: Cipher = repository.key.pack_cipher(&key)?;
        for users in group.chunk_by(|before, after| before.0.frame == after.0.frame) {
            let frame: Frame = users[0].0.frame;
            let decode = |bytes: &[u8], offset: u32| {
                let sealed: &[u8] = bytes.get(offset as usize..)?.get(..frame.bytes as usize)?;
                compression::decompress_within(&cipher.open(frame.offset, sealed)?, 64 * BLOCK)
            };
            let plain: Bytes = match decode(&bytes, frame.offset - first.offset) {
                Some(plain) => plain.into(),
                // Reread the frame: a single bad response does not prove that the pack is corrupt.
                None => {
                    let span = Span::At(frame.offset.into(), frame.bytes.into());
                    let again: Option<Bytes> = repository.store.read(&key, span).wait()?;
                    decode(&again.ok_or_else(|| Error::missing(&key))?, 0)
                        .ok_or_else(|| Error::altered(&key))?
                        .into()
                }
            };
            for (place, run) in users {
                let start: usize = usize::from(place.skip) * BLOCK;
                let data: &[u8] = plain
                    .get(start..start + run.bytes())
                    .ok_or_else(|| Error::altered(&key))?;
                // Copy a part, so that a caller who keeps a few blocks does not keep the whole frame in memory.
                visit(
                    *run,
                    if data.len() == plain.len() {
                        plain.clone()
                    } else {
                        Bytes::copy_from_slice(data)
                    },
                )?;
            }
        }
    }
    Ok(())
}

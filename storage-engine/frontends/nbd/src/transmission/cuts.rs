//! Long writes that go to the device in pieces, because the driver has no memory for the whole payload.
//!
//! Each piece is a request of its own to the device. The client gets one reply, after the last piece has arrived and all have
//! completed; it is the first error, if there was one. If the connection ends before that, some pieces are written and the write is
//! not acknowledged, as after a crash.

use cairn_api::block::{BlockError, BlockReply, Tag};

use super::in_flight::InFlight;

type Outcome = Result<BlockReply, BlockError>;

/// A write that was cut, and has no reply yet.
#[derive(Debug)]
struct CutWrite {
    /// The write as the client sent it.
    whole: InFlight,
    /// The pieces that are at the device.
    pieces: Vec<Tag>,
    /// Whether a piece has yet to be received.
    is_arriving: bool,
    failure: Option<BlockError>,
}

/// The cut writes of a connection.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    /// In order of arrival, so only the last can be incomplete.
    writes: Vec<CutWrite>,
    /// The payload that follows the piece that is being received.
    rest_bytes: u64,
}

impl Cuts {
    pub(super) const fn rest_bytes(&self) -> u64 {
        self.rest_bytes
    }

    fn arriving(&self) -> Option<&CutWrite> {
        self.writes.last().filter(|write| write.is_arriving)
    }

    /// Shortens the write or piece that is being received to its first `bytes`.
    pub(super) fn cut(&mut self, write: &mut InFlight, bytes: u64) {
        if self.arriving().is_none() {
            self.writes.push(CutWrite {
                whole: *write,
                pieces: Vec::new(),
                is_arriving: true,
                failure: None,
            });
        }
        self.rest_bytes += write.effect_bytes - bytes;
        *write = write.with_range(write.request.offset, bytes);
    }

    /// Records that a payload has gone to the device. Returns the rest of its write, if any has yet to be received.
    pub(super) fn started(&mut self, piece: &InFlight, tag: Tag) -> Option<InFlight> {
        let write: &mut CutWrite = self.writes.last_mut().filter(|write| write.is_arriving)?;
        write.pieces.push(tag);
        let rest_bytes: u64 = std::mem::take(&mut self.rest_bytes);
        write.is_arriving = rest_bytes > 0;
        (rest_bytes > 0).then(|| piece.with_range(piece.request.offset + piece.effect_bytes, rest_bytes))
    }

    /// Takes any completion. Returns the client's request and its outcome, unless other pieces of it are outstanding.
    pub(super) fn completed(&mut self, tag: Tag, work: InFlight, outcome: Outcome) -> Option<(InFlight, Outcome)> {
        let Some(place) = self.writes.iter().position(|write| write.pieces.contains(&tag)) else {
            return Some((work, outcome));
        };
        let write: &mut CutWrite = &mut self.writes[place];
        write.pieces.retain(|piece| *piece != tag);
        write.failure = write.failure.take().or(outcome.err());
        if write.is_arriving || !write.pieces.is_empty() {
            return None;
        }
        let CutWrite { whole, failure, .. } = self.writes.remove(place);
        Some((whole, failure.map_or(Ok(BlockReply::Done), Err)))
    }

    /// The request with which another process can finish the write that is being received, once its earlier pieces have completed.
    /// `None` if the reply to that would be wrong: a piece has failed, or the reply must echo the original offset.
    pub(super) fn remainder(&self, piece: &InFlight, echoes_offset: bool) -> Option<InFlight> {
        let Some(write) = self.arriving() else {
            return Some(*piece);
        };
        let offset: u64 = piece.request.offset;
        let is_faithful: bool = write.failure.is_none() && (!echoes_offset || offset == write.whole.request.offset);
        is_faithful.then(|| piece.with_range(offset, piece.effect_bytes + self.rest_bytes))
    }
}

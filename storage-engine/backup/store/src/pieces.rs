//! Writes a file in pieces, each of which is flushed, so that a slow directory shows progress and is not taken for a hung one.
//!
//! A flush costs a seek or a round trip. So the pieces follow the directory's speed: they grow until each object has only one, and
//! shrink while one takes a notable part of the timeout.

use std::fs::File;
use std::io::{self, Write as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cairn_backup_core::store::OBJECT_BYTES_MAX;

use crate::watchdog::Progress;

/// The size of the first piece, and of the smallest. With a timeout of 15 s, two uploads need 70 KiB/s together.
pub(crate) const PIECE_BYTES_MIN: usize = 512 << 10;
/// A piece takes at most this part of the timeout, unless the directory has just become slower.
const PARTS: u32 = 16;

/// The size of one directory's pieces.
pub(crate) struct Pieces {
    bytes: AtomicUsize,
    time_max: Duration,
}

impl Pieces {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            bytes: AtomicUsize::new(PIECE_BYTES_MIN),
            time_max: timeout / PARTS,
        }
    }

    /// Writes and flushes all of `content`.
    pub(crate) fn write(&self, file: &mut File, mut content: &[u8], progress: &Progress) -> io::Result<()> {
        loop {
            let (piece, rest): (&[u8], &[u8]) = content.split_at(content.len().min(self.bytes.load(Ordering::Relaxed)));
            let begun: Instant = Instant::now();
            file.write_all(piece)?;
            file.sync_all()?;
            self.adapt(piece.len(), begun.elapsed());
            progress.note()?;
            if rest.is_empty() {
                return Ok(());
            }
            content = rest;
        }
    }

    fn adapt(&self, bytes: usize, time: Duration) {
        if time > self.time_max {
            self.bytes
                .fetch_min((bytes / 4).max(PIECE_BYTES_MIN), Ordering::Relaxed);
        } else if time < self.time_max / 2 {
            self.bytes
                .fetch_max((bytes * 2).min(OBJECT_BYTES_MAX), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_directory_flushes_each_object_once_and_a_slow_one_within_the_timeout() {
        let timeout = Duration::from_secs(15);
        let pieces = Pieces::new(timeout);
        let settle = |bytes_per_s: f64| {
            let mut last = (0, Duration::ZERO);
            for _ in 0..10 {
                let bytes = pieces.bytes.load(Ordering::Relaxed);
                last = (bytes, Duration::from_secs_f64(bytes as f64 / bytes_per_s));
                pieces.adapt(last.0, last.1);
            }
            last
        };
        assert!(settle(100e3).1 < timeout);
        assert_eq!(settle(100e6).0, OBJECT_BYTES_MAX);
        assert!(settle(5e6).1 <= timeout / PARTS);
    }
}

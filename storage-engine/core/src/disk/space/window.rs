//! The lengths at which a checkpoint truncates the log. Truncation keeps half of such a length.
//!
//! Recovery reads the whole log, except for the payload of long frames, so the log should be short. But a follower that
//! finds its missing entries in the log is spared a state transfer. So the log has a *usual* length, and may be longer
//! while a follower lacks its older part.

use cairn_format::frame::FRAME_HEADER_BYTES_MAX;
use cairn_format::superblock::Geometry;

use crate::disk::DiskContext;
use crate::log::recovery::LONG_FRAME_BYTES;

/// The target for how much of the log recovery has to read.
const START_BYTES: u64 = 768 << 20;
const SEGMENTS_MIN: u32 = 4;
const SEGMENTS_MAX: u32 = 256;

impl DiskContext {
    /// The log's maximum length in segments: the configured one, or else 1/32 of the disk.
    pub(crate) fn window_segments_max(&self) -> usize {
        let set: Option<u32> = self.config.limits.space.window_segments_max;
        set.unwrap_or((self.config.geometry.segment_count / 32).clamp(SEGMENTS_MIN, SEGMENTS_MAX))
            .max(2) as usize
    }

    pub(crate) fn window_segments_usual(&self) -> usize {
        let max: usize = self.window_segments_max();
        if max as u64 * self.config.geometry.segment_size <= START_BYTES {
            return max;
        }
        max.min(affordable(&self.config.geometry, self.log.frame_bytes_mean()) as usize)
    }
}

/// How many segments of frames of `frame_bytes` recovery can read within its target.
fn affordable(geometry: &Geometry, frame_bytes: u64) -> u32 {
    let log_bytes: u64 = match frame_bytes {
        LONG_FRAME_BYTES.. => frame_bytes * (START_BYTES / FRAME_HEADER_BYTES_MAX as u64),
        _ => START_BYTES,
    };
    u32::try_from(log_bytes / geometry.segment_size)
        .unwrap_or(u32::MAX)
        .max(SEGMENTS_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_of_long_frames_may_be_longer() {
        let geometry: Geometry = Geometry::for_device(30 << 40, 64 << 20).unwrap();
        assert_eq!(
            [8 << 10, 64 << 10, 256 << 10, 1 << 20].map(|bytes| affordable(&geometry, bytes)),
            [12, 12, 48, 192]
        );
    }
}

//! The receiver's side of flow control: divides this disk's buffers for peers among the peers that send payload
//! (`docs/internals/flow-control.md`).
//!
//! A grant is sent only while a peer's share is less than the usual window, and lapses unless it is repeated. So an idle disk sends none,
//! and a lost one does no lasting harm. It also announces that this core serves state transfers as streams.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_format::peer::{PeerMessage, WindowGrant};

use super::LIGHT_BYTES_MAX;
use crate::disk::DiskContext;
use crate::time::Timestamp;

/// A grant is repeated at this interval.
const REPEAT_AFTER: Duration = Duration::from_millis(500);
/// For this long a grant is valid, and a peer counts as a sender.
const LAPSES_AFTER: Duration = Duration::from_secs(2);
/// Shorter messages do not make a peer a sender. A peer that fills its window sends longer ones, and light peers should
/// not shrink its share.
const COUNTED_BYTES_MIN: usize = 32 << 10;

#[derive(Debug, Default)]
pub(crate) struct Grants {
    /// When each peer last sent payload.
    senders: BTreeMap<DiskId, Timestamp>,
    due: Timestamp,
}

impl DiskContext {
    /// Records that a peer has sent `bytes` of payload in one frame.
    pub(super) fn note_payload(&mut self, from: DiskId, bytes: usize) {
        if bytes >= COUNTED_BYTES_MIN && self.grants.senders.insert(from, self.now).is_none() {
            self.grants.due = self.now;
        }
    }

    fn granted_bytes(&self) -> usize {
        (self.config.limits.receive_bytes_max / self.grants.senders.len().max(1)).max(LIGHT_BYTES_MAX)
    }

    pub(crate) fn send_grant(&mut self, to: DiskId) {
        let grant = WindowGrant {
            window_bytes: self.granted_bytes() as u64,
            wants_answer: false,
        };
        self.send(to, PeerMessage::Grant(grant));
    }

    pub(crate) fn take_grant(&mut self, from: DiskId, grant: &WindowGrant) {
        if let Some(link) = self.links.up.get_mut(&from) {
            let bytes: usize = usize::try_from(grant.window_bytes).unwrap_or(usize::MAX);
            (link.grant, link.serves_streams) = (Some((bytes, self.now.after(LAPSES_AFTER))), true);
        }
        if grant.wants_answer {
            self.send_grant(from);
        }
    }

    pub(crate) fn tick_grants(&mut self) {
        if self.grants.senders.is_empty() || self.now < self.grants.due {
            return;
        }
        self.grants.due = self.now.after(REPEAT_AFTER);
        self.grants.senders.retain(|_, at| self.now.since(*at) < LAPSES_AFTER);
        if self.granted_bytes() < self.window_bytes_max() {
            for disk in Vec::from_iter(self.grants.senders.keys().copied()) {
                self.send_grant(disk);
            }
        }
    }
}

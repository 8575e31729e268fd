//! Takes memory back from clients that have stalled or gone. It runs about once a second, so requests pay nothing for it.
//!
//! - **A client that is slow** to send a payload or to read its replies has those bytes moved to the stalled part of the
//!   [shares](crate::shares). It notices nothing, and may pause for as long as it likes.
//! - **If the stalled part is full**, the bytes stay in the share of the client's volume, as those of a blocked volume do. Only if
//!   another connection waits for that share is a client disconnected, after it has moved no byte for [`SILENCE_MAX`]. So other
//!   volumes' clients cannot cost a suspended VM its disk.
//! - **A client that hangs up** while nothing is received from it is disconnected. Its unread requests would be discarded anyway.
//!   One that has closed only its sending side gets [`SILENCE_MAX`]: it may wait for its replies, with its notice still unread.
//! - **The writes of a closed connection** stay charged to its volume for as long as the core keeps them, so that reconnecting
//!   gains nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::event::{DeviceId, Event};
use cairn_core::time::Timestamp;

use super::{Receiver, Stream, Streams};
use crate::context::Context;
use crate::shares::{AccountId, Holding};
use crate::socket;

/// The shortest time between two sweeps. An idle thread is not woken for them.
const PERIOD: Duration = Duration::from_millis(500);
/// A payload or a send that takes this long counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Linux's timeout for a block request: a client that has been silent for longer has failed its own users already.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The writes that a closed connection has left with the core.
pub(super) struct Departed {
    pub(super) group: GroupId,
    pub(super) device: DeviceId,
    pub(super) writes: Holding,
}

impl Streams {
    /// Sweeps, if that is due. `write_bytes_of` tells how much payload the core keeps for a device.
    pub(crate) fn sweep(&mut self, context: &mut Context, write_bytes_of: impl Fn(GroupId, DeviceId) -> u64) {
        if context.now < self.sweep_at {
            return;
        }
        self.sweep_at = context.now.after(PERIOD);
        for mut departed in std::mem::take(&mut self.departed) {
            // Until the core has seen the close, it may not have seen all of the requests either.
            let is_close = |event: &Event| matches!(event, Event::CloseDevice(device) if *device == departed.device);
            if !context.events.iter().any(is_close) {
                let bytes: u64 = write_bytes_of(departed.group, departed.device).min(departed.writes.bytes());
                context.writes.set(&mut departed.writes, bytes);
            }
            if departed.writes.bytes() == 0 {
                context.writes.leave(departed.writes);
            } else {
                self.departed.push(departed);
            }
        }
        let mut ended: Vec<DeviceId> = Vec::new();
        let mut silent_writers: BTreeMap<DeviceId, AccountId> = BTreeMap::new();
        let mut silent_readers: BTreeMap<DeviceId, AccountId> = BTreeMap::new();
        for (device, stream) in &mut self.streams {
            if stream.has_hung_up(context.now) {
                ended.push(*device);
                continue;
            }
            let is_silent: bool = context.now.since(stream.moved_at) >= SILENCE_MAX;
            if !stream.set_payload_aside(context) && is_silent {
                silent_writers.insert(*device, stream.meter.writes.account());
            }
            if !stream.set_replies_aside(context) && is_silent {
                silent_readers.insert(*device, stream.meter.reads.account());
            }
        }
        let writers: Vec<DeviceId> = obstacles(&silent_writers, &self.starved_writers);
        let readers: Vec<DeviceId> = obstacles(&silent_readers, &self.starved_readers);
        for device in writers.into_iter().chain(readers) {
            tracing::warn!(
                volume = self.streams[&device].info.name,
                "a client that has stopped in the middle of a transfer is disconnected: other clients of its volume wait for its memory"
            );
            ended.push(device);
        }
        for device in ended {
            self.close(context, device);
        }
    }
}

/// The silent connections for whose account a connection waits that is not silent itself.
fn obstacles(silent: &BTreeMap<DeviceId, AccountId>, starved: &BTreeMap<DeviceId, AccountId>) -> Vec<DeviceId> {
    let is_awaited = |account: AccountId| {
        let mut waiting = starved.iter();
        waiting.any(|(device, own)| *own == account && !silent.contains_key(device))
    };
    let awaited = silent.iter().filter(|(_, account)| is_awaited(**account));
    awaited.map(|(device, _)| *device).collect()
}

impl Stream {
    /// Whether the client has gone without notice while no receive was pending, which would have reported that.
    fn has_hung_up(&self, now: Timestamp) -> bool {
        let silence: Duration = now.since(self.moved_at);
        matches!(self.receiver, Receiver::Idle(_))
            && silence >= STALLED_AFTER
            && !self.session.has_announced_disconnect()
            && socket::has_peer_left(&self.file)
            && (silence >= SILENCE_MAX || socket::is_disconnected(&self.file))
    }

    /// Moves a payload that has waited too long for the client to the stalled part. False if it does not fit.
    fn set_payload_aside(&mut self, context: &mut Context) -> bool {
        match self.meter.arriving {
            Some(payload) if context.now.since(payload.since) >= STALLED_AFTER => {
                context.writes.set_aside(&mut self.meter.writes, payload.bytes)
            }
            _ => true,
        }
    }

    /// Moves replies that have waited too long for the client to the stalled part. False if they do not fit.
    fn set_replies_aside(&mut self, context: &mut Context) -> bool {
        let is_late: bool = self.output_bytes > 0 && context.now.since(self.send_began_at) >= STALLED_AFTER;
        let bytes: u64 = self.unsent_bytes();
        !is_late || context.reads.set_aside(&mut self.meter.reads, bytes)
    }
}

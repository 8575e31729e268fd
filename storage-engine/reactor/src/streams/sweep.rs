//! Takes memory back from clients that have stalled or gone. It runs about once a second, so requests pay nothing for it.
//!
//! - **A client that is slow** to send a payload or to read its replies has those bytes moved to the stalled part of the
//!   [shares](crate::shares). It notices nothing, and may pause for as long as it likes.
//! - **If they do not fit**, because the part is full and has another connection of the same volume, the bytes stay in the volume's
//!   share. A client that has moved no byte for [`SILENCE_MAX`] is then disconnected only if that lets a waiting connection go on
//!   which is neither paused too nor known to be of the same client. The largest goes first, and the next sweep looks again.
//! - **A client that hangs up** while nothing is received from it is disconnected. Its unread requests would be discarded anyway.
//!   One that has closed only its sending side gets [`SILENCE_MAX`]: it may wait for its replies, with its notice still unread.
//! - **Writes that precede a client's notice** are carried out even so. Its socket is closed and its session no longer counts, but
//!   its device stays open until they are answered.
//! - **The writes of a closed connection** stay charged to its volume for as long as the core keeps them, so that reconnecting
//!   gains nothing.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_api::client::ClientId;
use cairn_api::ids::GroupId;
use cairn_core::event::{DeviceId, Event};
use cairn_core::time::Timestamp;

use super::{Receiver, Stream, Streams};
use crate::context::Context;
use crate::shares::{AccountId, Holding, Shares};
use crate::socket;

/// The shortest time between two sweeps. An idle thread is not woken for them.
const PERIOD: Duration = Duration::from_millis(500);
/// A payload or a send that takes this long counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Linux's timeout for a block request: a client that has been silent for longer has failed its own users already.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The most connections that stay without a socket. Further ones keep their sessions, whose cap then bounds them.
const SOCKETLESS_MAX: usize = 4096;

/// A connection that holds a part of its volume's share, or waits for it.
struct Claim {
    device: DeviceId,
    account: AccountId,
    client: Option<ClientId>,
    /// What its disconnection would return to the share.
    bytes: u64,
}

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
        let (mut silent_writers, mut silent_readers): (Vec<Claim>, Vec<Claim>) = (Vec::new(), Vec::new());
        let (mut waiting_writers, mut waiting_readers): (Vec<Claim>, Vec<Claim>) = (Vec::new(), Vec::new());
        for (device, stream) in &mut self.streams {
            if stream.has_hung_up(context.now) {
                ended.push(*device);
                continue;
            }
            stream.set_aside(context);
            let claim = |holding: &Holding, bytes: u64| Claim {
                device: *device,
                account: holding.account(),
                client: stream.client,
                bytes: holding.in_share(bytes),
            };
            let arriving_bytes: u64 = stream.meter.arriving.map_or(0, |payload| payload.bytes);
            let writer: Claim = claim(&stream.meter.writes, arriving_bytes);
            let reader: Claim = claim(&stream.meter.reads, stream.unsent_bytes());
            if (arriving_bytes > 0 || stream.sending) && context.now.since(stream.moved_at) >= SILENCE_MAX {
                silent_writers.push(writer);
                silent_readers.push(reader);
            } else if !stream.broken && !stream.is_paused(context.now) {
                waiting_writers.extend(self.starved_writers.contains(device).then_some(writer));
                waiting_readers.extend(self.starved_readers.contains(device).then_some(reader));
            }
        }
        let writers: BTreeSet<DeviceId> = obstacles(&context.writes, &silent_writers, &waiting_writers);
        let readers: BTreeSet<DeviceId> = obstacles(&context.reads, &silent_readers, &waiting_readers);
        for &device in writers.union(&readers) {
            tracing::warn!(
                volume = self.streams[&device].info.name,
                "a client that has stopped in the middle of a transfer is disconnected: other clients of its volume wait for its memory"
            );
            ended.push(device);
        }
        for device in ended {
            self.disconnect(context, device);
        }
    }

    /// Closes a connection, or only its socket if its client relies on writes that are in flight.
    fn disconnect(&mut self, context: &mut Context, device: DeviceId) {
        let open: u64 = context.counters.streams_open.load(Ordering::Relaxed);
        let socketless: usize = self
            .streams
            .len()
            .saturating_sub(usize::try_from(open).unwrap_or(usize::MAX));
        let Some(stream) = self.streams.get_mut(&device).filter(|stream| stream.owes_writes()) else {
            self.close(context, device);
            return;
        };
        if let Some(file) = stream.file.take_if(|_| socketless < SOCKETLESS_MAX) {
            file.shutdown();
            // An idle receiver holds the descriptor too.
            stream.receiver = Receiver::UnderWay;
            stream.successor = None;
            stream.broken = true;
            drop(stream.counted.take());
            context.counters.streams_open.fetch_sub(1, Ordering::Relaxed);
            self.dirty.insert(device);
        }
    }
}

/// For each waiting connection, the largest of the other clients' silent ones, if it could go on without those.
fn obstacles(shares: &Shares, silent: &[Claim], waiting: &[Claim]) -> BTreeSet<DeviceId> {
    let obstacle_of = |waiter: &Claim| {
        let others = silent.iter().filter(|claim| {
            claim.account == waiter.account && (claim.client.is_none() || claim.client != waiter.client)
        });
        let bytes: u64 = others.clone().map(|claim| claim.bytes).sum();
        let largest: &Claim = others.max_by_key(|claim| claim.bytes)?;
        shares.waits_for(waiter.account, bytes).then_some(largest.device)
    };
    waiting.iter().filter_map(obstacle_of).collect()
}

impl Stream {
    /// Whether the client has gone while no receive was pending, which would have reported that. After its notice, a
    /// send that is under way reports it instead.
    fn has_hung_up(&self, now: Timestamp) -> bool {
        let silence: Duration = now.since(self.moved_at);
        matches!(self.receiver, Receiver::Idle(_))
            && silence >= STALLED_AFTER
            && !(self.sending && self.session.has_announced_disconnect())
            && self.file.as_ref().is_some_and(|file| {
                socket::has_peer_left(file) && (silence >= SILENCE_MAX || socket::is_disconnected(file))
            })
    }

    /// Whether the client takes none of the replies that wait for it, so that more memory would not help it.
    fn is_paused(&self, now: Timestamp) -> bool {
        self.sending && now.since(self.moved_at) >= STALLED_AFTER
    }

    /// Moves a payload and replies that have waited too long for the client to the stalled part, if they fit.
    fn set_aside(&mut self, context: &mut Context) {
        if let Some(payload) = self.meter.arriving
            && context.now.since(payload.since) >= STALLED_AFTER
        {
            context.writes.set_aside(&mut self.meter.writes, payload.bytes);
        }
        if self.output_bytes > 0 && context.now.since(self.send_began_at) >= STALLED_AFTER {
            let bytes: u64 = self.unsent_bytes();
            context.reads.set_aside(&mut self.meter.reads, bytes);
        }
    }
}

//! What a reactor drives: the real core, or a fake in tests.

use std::sync::Arc;

use cairn_api::ids::GroupId;
use cairn_core::event::{DeviceId, Effect, Event};
use cairn_core::memory::Memory;
use cairn_core::time::Timestamp;

/// A state machine that takes events and gives effects. The reactor calls nothing of it concurrently.
pub trait Machine: Send + 'static {
    /// Gives the machine the buffer pool from which it allocates payloads. It is called before [`Self::start`].
    fn use_memory(&mut self, memory: Arc<dyn Memory>);
    /// Begins recovery, by emitting the first disk reads.
    fn start(&mut self, now: Timestamp, effects: &mut Vec<Effect>);
    /// Processes one event.
    fn handle(&mut self, now: Timestamp, event: Event, effects: &mut Vec<Effect>);
    /// Emits the messages and replies that peers and clients wait for. It is called once after each batch of events.
    fn answer(&mut self, now: Timestamp, effects: &mut Vec<Effect>);
    /// Emits the batch's disk writes (group commit). It is called after the output of [`Self::answer`] has been sent.
    fn settle(&mut self, now: Timestamp, effects: &mut Vec<Effect>);
    /// When a [`Event::Tick`] is wanted at the latest.
    fn next_deadline(&self) -> Timestamp;
    /// Whether any volume is still attached for a client, or is being released. A stopping reactor waits for that to
    /// end.
    fn holds_volumes(&self) -> bool;
    /// The payload that the writes of a closed device still keep in memory.
    fn write_bytes_of(&self, _group: GroupId, _device: DeviceId) -> u64 {
        0
    }
    /// Prepares the disk for shutdown, and returns true when that is done. It is called in each loop iteration after
    /// all connections are closed.
    fn wind_down(&mut self, _now: Timestamp, _effects: &mut Vec<Effect>) -> bool {
        true
    }
}

impl Machine for cairn_core::Core {
    fn use_memory(&mut self, memory: Arc<dyn Memory>) {
        Self::use_memory(self, memory);
    }

    fn start(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        Self::start(self, now, effects);
    }

    fn handle(&mut self, now: Timestamp, event: Event, effects: &mut Vec<Effect>) {
        Self::handle(self, now, event, effects);
    }

    fn answer(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        Self::answer(self, now, effects);
    }

    fn settle(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        Self::settle(self, now, effects);
    }

    fn next_deadline(&self) -> Timestamp {
        Self::next_deadline(self)
    }

    fn holds_volumes(&self) -> bool {
        Self::holds_volumes(self)
    }

    fn write_bytes_of(&self, group: GroupId, device: DeviceId) -> u64 {
        Self::write_bytes_of(self, group, device)
    }

    fn wind_down(&mut self, now: Timestamp, effects: &mut Vec<Effect>) -> bool {
        Self::wind_down(self, now, effects)
    }
}

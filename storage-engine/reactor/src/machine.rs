//! What a reactor drives: the real core, or a fake in tests.

use std::sync::Arc;

use cairn_core::event::{Effect, Event};
use cairn_core::memory::Memory;
use cairn_core::time::Timestamp;

/// A state machine that takes events and gives effects. The reactor calls nothing of it concurrently.
pub trait Machine: Send + 'static {
    /// Where it may make payloads of its own, from before the start on.
    fn use_memory(&mut self, memory: Arc<dyn Memory>);
    /// Recovery begins: emits reads.
    fn start(&mut self, now: Timestamp, effects: &mut Vec<Effect>);
    /// Something has happened.
    fn handle(&mut self, now: Timestamp, event: Event, effects: &mut Vec<Effect>);
    /// Once after each batch of events: says what others wait for.
    fn answer(&mut self, now: Timestamp, effects: &mut Vec<Effect>);
    /// Once after each answer, when that is on its way: group commit happens here.
    fn settle(&mut self, now: Timestamp, effects: &mut Vec<Effect>);
    /// When a [`Event::Tick`] is wanted at the latest.
    fn next_deadline(&self) -> Timestamp;
    /// Whether volumes are held for clients, or are being given back.
    fn holds_volumes(&self) -> bool;
    /// Once all connections are closed, and after each turn from then on: whether it can stop.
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

    fn wind_down(&mut self, now: Timestamp, effects: &mut Vec<Effect>) -> bool {
        Self::wind_down(self, now, effects)
    }
}

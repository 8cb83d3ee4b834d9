//! Waits briefly for the answers of the user's other devices after a loss.
//!
//! A device can lose both a disappearing message and the notice that its timer has started. If the
//! sender then repeats the message, only the user's other devices know that it has run out.

use super::CatchUp;
use crate::{limits::OWN_ANSWERS_WAIT_MS, messenger::io::MessengerIo};

impl CatchUp {
    pub(super) fn await_own_answers(&mut self, devices: &[u16], io: &MessengerIo) {
        self.memory.awaited_devices = devices.iter().copied().map(u64::from).collect();
        self.memory.awaited_until_ms = io.server_time_ms().saturating_add(OWN_ANSWERS_WAIT_MS);
    }

    /// Call it when another device of this user has sent heads. That device sends its timers first.
    pub(crate) fn record_own_answer(&mut self, device: u16, io: &mut MessengerIo) {
        let awaited = &mut self.memory.awaited_devices;
        if let Some(position) = awaited.iter().position(|other| *other == u64::from(device)) {
            awaited.remove(position);
            self.store(io);
        }
    }

    /// How much longer this device waits for the answers. `None` if it does not wait.
    pub(crate) fn own_answers_wait_ms(&self, io: &MessengerIo) -> Option<u64> {
        let left_ms = self.memory.awaited_until_ms.saturating_sub(io.server_time_ms());
        // A longer wait means that the clock was set back.
        let is_running = (1..=OWN_ANSWERS_WAIT_MS).contains(&left_ms);
        (is_running && !self.memory.awaited_devices.is_empty()).then_some(left_ms)
    }
}

//! Waits briefly for the answers of the user's other devices after a loss.
//!
//! The lost messages may include the notice that a timer has started, while a sender repeats the
//! message itself. Only the answers tell that such a message has run out.

use super::CatchUp;
use crate::{limits::OWN_ANSWERS_WAIT_MS, messenger::io::MessengerIo};

/// It is also the stored form.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AwaitedAnswers {
    #[prost(uint32, repeated, tag = "1")]
    devices: Vec<u32>,
    /// By the servers' clock.
    #[prost(uint64, tag = "2")]
    until_ms: u64,
}

impl AwaitedAnswers {
    pub(super) fn new(devices: &[u16], io: &MessengerIo) -> Self {
        let devices = devices.iter().copied().map(u32::from).collect();
        Self { devices, until_ms: io.server_time_ms().saturating_add(OWN_ANSWERS_WAIT_MS) }
    }
}

impl CatchUp {
    /// Call it when another device of this user has sent heads. Its timers come before them.
    pub(crate) fn record_own_answer(&mut self, device: u16, io: &mut MessengerIo) {
        let Some(awaited) = &mut self.memory.awaited_answers else { return };
        awaited.devices.retain(|other| *other != u32::from(device));
        self.store(io);
    }

    /// How much longer this device waits for the answers. `None` if it does not wait.
    pub(crate) fn own_answers_wait_ms(&self, io: &MessengerIo) -> Option<u64> {
        let awaited = self.memory.awaited_answers.as_ref().filter(|it| !it.devices.is_empty())?;
        let left_ms = awaited.until_ms.saturating_sub(io.server_time_ms());
        // A longer wait means that the clock was set back.
        (1..=OWN_ANSWERS_WAIT_MS).contains(&left_ms).then_some(left_ms)
    }
}

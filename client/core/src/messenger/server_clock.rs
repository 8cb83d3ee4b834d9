//! The time of the servers, for a device whose own clock is wrong.
//!
//! It is used only where a time is compared with one of the store. A server could lie about it, so
//! it never decides whether a signal is fresh.

use super::{MessengerEvent, MessengerOutput, MessengerState};
use crate::limits::{CLOCK_STEP_MAX_MS, SIGNAL_CLOCK_SKEW_MAX_MS};

/// Follows the time that the gateway has named at the last login. All times are Unix milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ServerClock {
    /// The time of this device at the last call.
    own_ms: u64,
    /// The time of the servers at the last call; `None` before the first login.
    server_ms: Option<u64>,
}

impl ServerClock {
    /// Adds the time since the last call, unless the clock of this device was set meanwhile.
    pub(super) fn advance(&mut self, now_ms: u64) {
        let step_ms = now_ms.checked_sub(self.own_ms).filter(|it| *it <= CLOCK_STEP_MAX_MS);
        self.server_ms = self.server_ms.map(|it| it.saturating_add(step_ms.unwrap_or(0)));
        self.own_ms = now_ms;
    }

    /// The time of this device if it is about right, because the time of the servers lags by the
    /// duration of the login. Otherwise the time of the servers.
    pub(super) fn now_ms(&self) -> u64 {
        let is_far = |server_ms: &u64| server_ms.abs_diff(self.own_ms) > SIGNAL_CLOCK_SKEW_MAX_MS;
        self.server_ms.filter(is_far).unwrap_or(self.own_ms)
    }
}

impl MessengerState {
    /// Learns the time of the gateway, and reports [`MessengerEvent::WrongClock`] if the clock of
    /// this device differs. Call it on `Event::Online`, before [`Self::connected`].
    pub fn compare_clocks(&mut self, server_time_ms: u64, now_ms: u64) -> MessengerOutput {
        self.server_clock = ServerClock { own_ms: now_ms, server_ms: Some(server_time_ms) };
        self.call(now_ms, |messenger| {
            let ahead_ms = now_ms.wrapping_sub(messenger.server_clock.now_ms()).cast_signed();
            if ahead_ms != 0 {
                messenger.output.events.push(MessengerEvent::WrongClock { ahead_ms });
            }
        })
    }
}

//! When a device retries the work that is waiting for the keys of other users.

use crate::{limits::TICK_INTERVAL_MS, messenger::MessengerEvent};

/// The interval of ticks while a message waits for the first keys of its recipient.
const QUICK_TICK_INTERVAL_MS: u64 = 2_000;

/// After this many quick ticks, the normal interval applies again.
const QUICK_TICKS_MAX: u32 = 150;

/// Ticks are quick for a while after a message has begun to wait for a user's first keys.
#[derive(Debug, Default)]
pub(super) struct Ticks {
    /// Unix milliseconds.
    due_at_ms: u64,
    awaited_users: Vec<Vec<u8>>,
    quick_ticks_left: u32,
}

impl Ticks {
    pub(super) fn due_after_ms(&self, now_ms: u64) -> u64 {
        let pause_ms = self.due_at_ms.saturating_sub(now_ms);
        // A longer pause means that the clock was set back.
        if pause_ms > TICK_INTERVAL_MS { 0 } else { pause_ms }
    }

    /// Returns whether a tick is due, and schedules the next one if so.
    pub(super) fn take_due(&mut self, now_ms: u64) -> bool {
        if self.due_after_ms(now_ms) > 0 {
            return false;
        }
        self.quick_ticks_left = self.quick_ticks_left.saturating_sub(1);
        if self.quick_ticks_left == 0 {
            self.awaited_users.clear();
        }
        let is_quick = !self.awaited_users.is_empty();
        let interval_ms = if is_quick { QUICK_TICK_INTERVAL_MS } else { TICK_INTERVAL_MS };
        self.due_at_ms = now_ms.saturating_add(interval_ms);
        true
    }

    pub(super) fn observe(&mut self, event: &MessengerEvent, now_ms: u64) {
        match event {
            MessengerEvent::WaitingForKeys { user } if !self.awaited_users.contains(user) => {
                self.awaited_users.push(user.clone());
                self.quick_ticks_left = QUICK_TICKS_MAX;
                self.due_at_ms = self.due_at_ms.min(now_ms.saturating_add(QUICK_TICK_INTERVAL_MS));
            }
            MessengerEvent::State { conversation, .. }
            | MessengerEvent::NotSent { conversation, .. } => {
                self.awaited_users.retain(|user| user != conversation);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the next tick, and returns the pause before it.
    fn tick(ticks: &mut Ticks, now_ms: &mut u64) -> u64 {
        let pause_ms = ticks.due_after_ms(*now_ms);
        *now_ms += pause_ms;
        assert!(ticks.take_due(*now_ms) && !ticks.take_due(*now_ms));
        pause_ms
    }

    #[test]
    fn ticks_are_quick_for_a_while_when_a_message_waits_for_keys() {
        let mut ticks = Ticks::default();
        let mut now_ms = 1_000_000;
        assert_eq!(tick(&mut ticks, &mut now_ms), 0);
        ticks.observe(&MessengerEvent::WaitingForKeys { user: "bob".into() }, now_ms);
        for _ in 0..QUICK_TICKS_MAX {
            assert_eq!(tick(&mut ticks, &mut now_ms), QUICK_TICK_INTERVAL_MS);
        }
        assert_eq!(tick(&mut ticks, &mut now_ms), TICK_INTERVAL_MS);
    }

    #[test]
    fn a_clock_that_is_set_back_delays_no_tick() {
        let mut ticks = Ticks::default();
        assert!(ticks.take_due(1_000_000));
        assert!(ticks.take_due(5_000));
    }
}

//! Limits how many sends one connection passes on after the store has refused one.
//!
//! Without this limit, the store would get all waiting sends again and again, and would spend its
//! time on refusing them.

use std::time::{Duration, Instant};

use switchboard_api::v1::ItemStatus;

use crate::{
    connection::chat_reply::ChatReply,
    limits::{
        OVERLOAD_END_SENDS, RETRY_MAX, RETRY_MIN, SEND_RETRY_AFTER, SEND_RETRY_AFTER_MAX,
        SENDS_PENDING_MAX,
    },
    seeded_backoff::SeededBackoff,
};

/// Congestion control for the sends of one connection. An OVERLOADED reply pauses sending and
/// lowers `in_flight_max` to 1. Each send that is stored raises it by 1.
#[derive(Debug)]
pub(super) struct OverloadControl {
    in_flight_max: usize,
    paused_until: Option<Instant>,
    pause_backoff: SeededBackoff,
    /// The time at which the current overload began. Cleared when `in_flight_max` has recovered to
    /// `OVERLOAD_END_SENDS`.
    overloaded_since: Option<Instant>,
}

impl OverloadControl {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            in_flight_max: SENDS_PENDING_MAX,
            paused_until: None,
            pause_backoff: SeededBackoff::new(RETRY_MIN, RETRY_MAX, seed),
            overloaded_since: None,
        }
    }

    /// How many sends may be in flight.
    pub(super) fn in_flight_max(&self) -> usize {
        self.in_flight_max
    }

    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    /// Ends the pause if its time has passed. Returns whether sends may go to chats.
    pub(super) fn try_resume(&mut self, now: Instant) -> bool {
        self.paused_until.take_if(|until| *until <= now);
        self.paused_until.is_none()
    }

    /// Returns how long the device should wait before it repeats a refused send. The time is
    /// random: one to two times as long as the overload has lasted. It is at least
    /// `SEND_RETRY_AFTER` and at most `SEND_RETRY_AFTER_MAX`.
    pub(super) fn retry_after(&mut self, now: Instant) -> Duration {
        let since = self.overloaded_since.unwrap_or(now);
        let lasted = now.saturating_duration_since(since);
        self.pause_backoff
            .shorten_randomly((2 * lasted).clamp(2 * SEND_RETRY_AFTER, SEND_RETRY_AFTER_MAX))
    }

    /// Adapts the limits to the reply for one send.
    pub(super) fn adapt(&mut self, reply: ChatReply, now: Instant) {
        match reply.status {
            ItemStatus::Overloaded => {
                self.in_flight_max = 1;
                self.overloaded_since.get_or_insert(now);
                let backoff = &mut self.pause_backoff;
                self.paused_until.get_or_insert_with(|| now + backoff.next(reply.retry_after()));
            }
            ItemStatus::Ok | ItemStatus::Duplicate => {
                self.in_flight_max = (self.in_flight_max + 1).min(SENDS_PENDING_MAX);
                if self.in_flight_max >= OVERLOAD_END_SENDS {
                    self.overloaded_since = None;
                }
                self.pause_backoff.reset();
            }
            _ => {}
        }
    }
}

//! Lets the transactions of a key take turns on this node, so that they do not undo each other's work.

use std::hash::{BuildHasher as _, RandomState};

use switchboard_api::v1::ValueRef;
use tokio::{
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant, sleep},
};

use crate::limits::{RESP_KEY_QUEUES, RESP_TURN_PAUSE_MAX, RESP_TURNS_IN_A_ROW_MAX};

pub(super) struct KeyQueues {
    hasher: RandomState,
    queues: Vec<Mutex<TurnHistory>>,
}

#[derive(Default)]
pub(super) struct TurnHistory {
    /// Turns that had to wait for the one before.
    in_a_row: u32,
    last_start: Option<Instant>,
}

impl KeyQueues {
    pub(super) fn new() -> Self {
        let queues = (0..RESP_KEY_QUEUES).map(|_| Mutex::default()).collect();
        Self { hasher: RandomState::new(), queues }
    }

    /// The turn lasts until the guard is dropped.
    pub(super) async fn wait_for_turn(
        &self,
        key: Option<&ValueRef>,
    ) -> Option<MutexGuard<'_, TurnHistory>> {
        let queue = &self.queues[self.hasher.hash_one(&key?.key) as usize % RESP_KEY_QUEUES];
        let (mut turn, has_waited) = match queue.try_lock() {
            Ok(turn) => (turn, false),
            Err(_) => (queue.lock().await, true),
        };
        turn.in_a_row = if has_waited { turn.in_a_row + 1 } else { 0 };
        if turn.in_a_row >= RESP_TURNS_IN_A_ROW_MAX {
            // The leader's own clients read and commit faster, and would otherwise always win.
            let last_turn = turn.last_start.map_or(Duration::ZERO, |start| start.elapsed());
            sleep((3 * last_turn).min(RESP_TURN_PAUSE_MAX)).await;
            turn.in_a_row = 0;
        }
        turn.last_start = Some(Instant::now());
        Some(turn)
    }
}

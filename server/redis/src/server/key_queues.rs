//! Lets the transactions of a key take turns on this node, so that they do not undo each other's work.

use std::{collections::HashMap, sync::Arc};

use switchboard_engine::ValueKey;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::{Duration, Instant, sleep},
};

use crate::limits::{RESP_TURN_PAUSE_MAX, RESP_TURNS_IN_A_ROW_MAX};

/// A queue, and the number of its places.
type KeyQueue = (Arc<Mutex<TurnHistory>>, usize);

/// The queues of the keys that have a transaction now.
#[derive(Default)]
pub(crate) struct KeyQueues(parking_lot::Mutex<HashMap<ValueKey, KeyQueue>>);

#[derive(Default)]
struct TurnHistory {
    in_a_row: u32,
    last_start: Option<Instant>,
}

/// A place in a queue. Dropping it ends the turn, or the wait for it.
pub(crate) struct KeyTurn<'a> {
    queues: &'a KeyQueues,
    name: ValueKey,
    history: Option<OwnedMutexGuard<TurnHistory>>,
}

impl KeyQueues {
    pub(crate) async fn wait_for_turn(&self, key: Option<&ValueKey>) -> Option<KeyTurn<'_>> {
        let name = key?.clone();
        let queue = self.join(name.clone());
        let mut turn = KeyTurn { queues: self, name, history: None };
        let history = turn.history.insert(queue.lock_owned().await);
        history.in_a_row += 1;
        if history.in_a_row > RESP_TURNS_IN_A_ROW_MAX {
            // The leader's own clients read and commit faster, and would otherwise always win.
            let last_turn = history.last_start.map_or(Duration::ZERO, |start| start.elapsed());
            sleep((3 * last_turn).min(RESP_TURN_PAUSE_MAX)).await;
            history.in_a_row = 0;
        }
        history.last_start = Some(Instant::now());
        Some(turn)
    }

    fn join(&self, name: ValueKey) -> Arc<Mutex<TurnHistory>> {
        let mut queues = self.0.lock();
        let (queue, places) = queues.entry(name).or_default();
        *places += 1;
        queue.clone()
    }
}

impl Drop for KeyTurn<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        match queues.get_mut(&self.name) {
            Some((_, places @ 2..)) => *places -= 1,
            _ => drop(queues.remove(&self.name)),
        }
    }
}

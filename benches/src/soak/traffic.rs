//! The traffic of a soak test: callers that repeat a round at a fixed interval, each with its own
//! users.
//!
//! In each round a caller
//! - claims a session, and releases the session that it claimed 10,000 rounds before,
//! - sends four messages to a user, one of which expires soon,
//! - fetches and acknowledges the messages that it sent 2,000 rounds before.
//!
//! The number of sessions and messages is therefore constant. About a third of the messages are
//! still in their mailboxes at the next checkpoint, which copies their bodies to body files.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use switchboard_engine::{CommandStatus, Store};

use crate::workload::{body, device, message};

/// Number of callers, each a thread.
pub(super) const CALLERS: u64 = 8;
/// Time between the starts of two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(5);
/// Users of each caller.
const USERS: u64 = 20_000;
/// Rounds from the claim of a session to its release.
const CONNECTED_ROUNDS: u64 = 10_000;
/// Rounds from sending messages to fetching them.
const QUEUED_ROUNDS: u64 = 2_000;
/// Messages sent in each round.
const MESSAGES: u64 = 4;
/// One message of each round expires after this time.
const SHORT_TTL_MS: u64 = 5_000;

pub(super) struct SoakCaller {
    number: u64,
    /// Latencies of durable calls since the last [`Self::take_latencies`]. Locked to add one
    /// latency, or to take all of them.
    latencies: Mutex<Vec<Duration>>,
}

impl SoakCaller {
    pub(super) fn new(number: u64) -> Self {
        Self { number, latencies: Mutex::new(Vec::new()) }
    }

    /// Removes and returns the latencies recorded so far.
    pub(super) fn take_latencies(&self) -> Vec<Duration> {
        std::mem::take(&mut self.latencies.lock())
    }

    /// Repeats rounds until `stop` is set. Fails if the store refuses or loses anything.
    pub(super) fn run(&self, store: &Store, stop: &AtomicBool) -> Result<()> {
        let started = Instant::now();
        let mut due = Duration::ZERO;
        for round in 0.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            self.run_round(store, round)?;
            due += ROUND_INTERVAL;
            let now = started.elapsed();
            // Rounds missed during a stall are skipped.
            due = due.max(now.saturating_sub(ROUND_INTERVAL));
            std::thread::sleep(due.saturating_sub(now));
        }
        Ok(())
    }

    fn user_of_round(&self, round: u64) -> u64 {
        self.number * USERS + round % USERS
    }

    fn run_round(&self, store: &Store, round: u64) -> Result<()> {
        let user = device(self.user_of_round(round));
        self.measure_call(|| Ok(store.claim(&user, 1, round)?))?;
        if let Some(before) = round.checked_sub(CONNECTED_ROUNDS) {
            let user = device(self.user_of_round(before));
            let was_connected = self.measure_call(|| Ok(store.release(&user, 0)?))?;
            ensure!(was_connected, "a session was lost");
        }
        self.send(store, round)?;
        if let Some(before) = round.checked_sub(QUEUED_ROUNDS) {
            self.receive(store, before)?;
        }
        Ok(())
    }

    fn send(&self, store: &Store, round: u64) -> Result<()> {
        let to = self.user_of_round(round);
        let first = (self.number << 40) + round * MESSAGES;
        let mut batch: Vec<_> = (first..first + MESSAGES).map(|n| message(n, to)).collect();
        batch[0].ttl_ms = SHORT_TTL_MS;
        let answers = self.measure_call(|| Ok(store.enqueue(&batch)?))?;
        ensure!(
            answers.iter().all(|answer| answer.status == CommandStatus::Ok),
            "a message was refused"
        );
        Ok(())
    }

    fn receive(&self, store: &Store, sent: u64) -> Result<()> {
        let user = device(self.user_of_round(sent));
        let page = store.fetch(&user, 0, MESSAGES as usize)?;
        ensure!(page.messages.len() as u64 >= MESSAGES - 1, "messages were lost");
        for message in &page.messages {
            let number = u128::from_be_bytes(message.message_id) >> 64;
            ensure!(message.body == body(number as u64), "a body was altered");
        }
        self.measure_call(|| Ok(store.ack(&user, page.tail)?))?;
        Ok(())
    }

    fn measure_call<T>(&self, call: impl FnOnce() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        let answer = call()?;
        self.latencies.lock().push(started.elapsed());
        Ok(answer)
    }
}

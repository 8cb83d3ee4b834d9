//! Lets the updates of one key take turns, in the order of their arrival.
//!
//! A turn only saves work: the condition on the version keeps each update correct. So a turn can be
//! revoked. That happens if its holder stalls, for example in a future that is no longer polled, or in
//! a closure that waits for another update.
//!
//! Other writes take no turn. If they keep coming between the read and the write of an update, that
//! update *reserves* its key. They then wait until its turn ends.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use async_channel::{Receiver, Sender};
use parking_lot::Mutex;

use crate::{
    command::{Command, ValueOperation},
    value::ValueKey,
};

/// An update loses its turn after holding it for one or two of these intervals while others wait.
const UPDATE_STALL_INTERVAL: Duration = Duration::from_secs(1);
/// After this many conflicts, an update makes the other writes of its key wait.
const UPDATE_CONFLICTS_MAX: u32 = 2;

/// The queues of the keys that are being updated. Clones share them.
#[derive(Clone, Default)]
pub struct UpdateTurns {
    queues: Arc<Mutex<TurnQueues>>,
    /// The number of reserved keys. It saves most writes the lock.
    reservations: Arc<AtomicUsize>,
}

#[derive(Default)]
struct TurnQueues {
    by_key: BTreeMap<ValueKey, TurnQueue>,
    last_ticket: u64,
    /// True while a thread looks for stalled holders.
    has_watchdog: bool,
}

struct TurnQueue {
    holder: u64,
    /// The holder at the last look of the watchdog.
    watched_holder: Option<u64>,
    /// By ticket. Dropping a sender wakes its update, and is done without the lock.
    waiters: BTreeMap<u64, Sender<()>>,
    reservation: Option<KeyReservation>,
}

/// Dropping it wakes the writes that wait for the key, and is done without the lock.
struct KeyReservation {
    _sender: Sender<()>,
    /// Closes when the reservation ends.
    end: Receiver<()>,
    count: Arc<AtomicUsize>,
}

impl KeyReservation {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        let (_sender, end) = async_channel::bounded(1);
        Self { _sender, end, count: Arc::clone(count) }
    }
}

impl Drop for KeyReservation {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

impl UpdateTurns {
    /// True if an update has the turn of `key`.
    #[must_use]
    pub fn is_taken(&self, key: &ValueKey) -> bool {
        self.queues.lock().by_key.contains_key(key)
    }

    /// Waits for the turn of `key`.
    pub async fn take(&self, key: &ValueKey) -> UpdateTurn {
        let (turn, signal) = self.join_queue(key);
        if let Some(signal) = signal {
            let _closed = signal.recv().await;
        }
        turn
    }

    pub(super) fn take_blocking(&self, key: &ValueKey) -> UpdateTurn {
        let (turn, signal) = self.join_queue(key);
        if let Some(signal) = signal {
            let _closed = signal.recv_blocking();
        }
        turn
    }

    #[inline]
    pub(super) fn has_reservations(&self) -> bool {
        self.reservations.load(Ordering::Relaxed) > 0
    }

    /// Returns a channel for each reservation that `command` has to wait for. It closes when the
    /// reservation ends.
    #[cold]
    pub(super) fn list_reservations(&self, command: &Command) -> Vec<Receiver<()>> {
        let mut queues = self.queues.lock();
        let mut ends = Vec::new();
        for write in command.value_writes() {
            // A touch keeps the version, so it causes no conflict.
            if write.operation != ValueOperation::Touch
                && let Some(queue) = queues.by_key.get(&write.key)
                && let Some(reservation) = &queue.reservation
            {
                ends.push(reservation.end.clone());
            }
        }
        if !ends.is_empty() {
            queues.has_watchdog = queues.has_watchdog || self.start_watchdog();
        }
        if queues.has_watchdog { ends } else { Vec::new() }
    }

    /// If the caller has to wait, also returns a channel that closes when the turn begins.
    fn join_queue(&self, key: &ValueKey) -> (UpdateTurn, Option<Receiver<()>>) {
        let mut queues = self.queues.lock();
        queues.last_ticket += 1;
        let ticket = queues.last_ticket;
        let signal = match queues.by_key.entry(key.clone()) {
            Entry::Vacant(entry) => {
                let waiters = BTreeMap::new();
                entry.insert(TurnQueue {
                    holder: ticket,
                    watched_holder: None,
                    waiters,
                    reservation: None,
                });
                None
            }
            Entry::Occupied(entry) => {
                let (sender, receiver) = async_channel::bounded(1);
                entry.into_mut().waiters.insert(ticket, sender);
                queues.has_watchdog = queues.has_watchdog || self.start_watchdog();
                queues.has_watchdog.then_some(receiver)
            }
        };
        (UpdateTurn { turns: self.clone(), key: key.clone(), ticket }, signal)
    }

    /// Starts a thread, because the engine has no runtime with timers. Returns false if that fails.
    fn start_watchdog(&self) -> bool {
        let turns = self.clone();
        let watch = move || {
            loop {
                thread::park_timeout(UPDATE_STALL_INTERVAL);
                if !turns.revoke_stalled() {
                    return;
                }
            }
        };
        thread::Builder::new().name("store-turns".into()).spawn(watch).is_ok()
    }

    /// Revokes each turn whose holder is the same as at the last call, and releases its waiters. Returns
    /// false if the watchdog is no longer needed.
    fn revoke_stalled(&self) -> bool {
        let is_stalled = |_: &ValueKey, queue: &mut TurnQueue| {
            queue.watched_holder.replace(queue.holder) == Some(queue.holder)
        };
        let mut queues = self.queues.lock();
        let stalled: Vec<_> = queues.by_key.extract_if(.., is_stalled).collect();
        let is_needed = !queues.by_key.is_empty();
        queues.has_watchdog = is_needed;
        drop(queues);
        drop(stalled);
        is_needed
    }

    /// Returns the sender of the update whose wait ends, and the reservation that ends.
    fn leave_queue(
        &self,
        key: &ValueKey,
        ticket: u64,
    ) -> (Option<Sender<()>>, Option<KeyReservation>) {
        let mut queues = self.queues.lock();
        let Some(queue) = queues.by_key.get_mut(key) else { return (None, None) };
        if queue.holder != ticket {
            return (queue.waiters.remove(&ticket), None);
        }
        let reservation = queue.reservation.take();
        let Some((next, sender)) = queue.waiters.pop_first() else {
            queues.by_key.remove(key);
            return (None, reservation);
        };
        queue.holder = next;
        (Some(sender), reservation)
    }
}

/// Dropping it passes the turn on.
pub struct UpdateTurn {
    turns: UpdateTurns,
    key: ValueKey,
    ticket: u64,
}

impl UpdateTurn {
    pub(super) fn is_revoked(&self) -> bool {
        let queues = self.turns.queues.lock();
        queues.by_key.get(&self.key).is_none_or(|queue| queue.holder != self.ticket)
    }

    /// Reserves the key for the rest of the turn, if the update has had too many `conflicts`.
    pub(super) fn reserve_if_starved(&self, conflicts: u32) {
        if conflicts < UPDATE_CONFLICTS_MAX {
            return;
        }
        let mut queues = self.turns.queues.lock();
        if let Some(queue) = queues.by_key.get_mut(&self.key)
            && queue.holder == self.ticket
        {
            queue.reservation.get_or_insert_with(|| KeyReservation::new(&self.turns.reservations));
        }
    }
}

impl Drop for UpdateTurn {
    fn drop(&mut self) {
        drop(self.turns.leave_queue(&self.key, self.ticket));
    }
}

//! Watches the clients while calls wait for memory, and closes those that hardly move.
//!
//! A slow client is closed only while others need room in a share that it has. A fixed timeout would
//! also end clients on slow links that harm no one.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{ClientAccount, CutReason, PerShare, TransferDirection};
use crate::{
    event_loops,
    limits::{
        BUDGET_ALARM_DELAY, BUDGET_ALARM_TIME, BUDGET_PACE_BYTES_MIN, BUDGET_PACE_TIME,
        BUDGET_WATCH_INTERVAL,
    },
};

/// A refused call counts as waiting for this long, because its client repeats it.
const REFUSED_CALL_WAIT: Duration = Duration::from_secs(1);

/// What the lack of memory does to the clients.
#[derive(Debug, Default)]
pub struct MemoryPressure {
    /// Also counts the calls that wait only for other calls of their connection.
    waiting_calls: AtomicUsize,
    share_waiters: PerShare<AtomicUsize>,
    /// True if a call has lacked room in the share since the last look.
    was_wanted: PerShare<AtomicBool>,
    began: Notify,
    refused_calls: AtomicU64,
    cuts: [AtomicU64; CutReason::ALL.len()],
    /// When the alarm last had a cause. The lock is held for one access.
    alarm_raised_at: Mutex<Option<Instant>>,
    /// When a call was last refused. The lock is held for one access.
    refused_at: Mutex<Option<Instant>>,
}

/// Counts a call as waiting until it is dropped.
pub(super) struct WaitingCall {
    account: Arc<ClientAccount>,
    /// `None` while the call waits only for other calls of its connection.
    share: Option<usize>,
}

impl WaitingCall {
    pub(super) fn begin(account: &Arc<ClientAccount>) -> Self {
        account.budget.pressure.waiting_calls.fetch_add(1, Relaxed);
        Self { account: account.clone(), share: None }
    }

    /// Call this once, when the call begins to wait for other clients.
    pub(super) fn wait_for(&mut self, share: usize) {
        let pressure = &self.account.budget.pressure;
        pressure.share_waiters[share].fetch_add(1, Relaxed);
        pressure.note_wanted(share);
        self.share = Some(share);
    }
}

impl Drop for WaitingCall {
    fn drop(&mut self) {
        let pressure = &self.account.budget.pressure;
        pressure.waiting_calls.fetch_sub(1, Relaxed);
        if let Some(share) = self.share {
            pressure.share_waiters[share].fetch_sub(1, Relaxed);
        }
    }
}

impl MemoryPressure {
    #[must_use]
    pub fn waiting_calls(&self) -> usize {
        self.waiting_calls.load(Relaxed)
    }

    #[must_use]
    pub fn refused_calls(&self) -> u64 {
        self.refused_calls.load(Relaxed)
    }

    #[must_use]
    pub fn cuts(&self, reason: CutReason) -> u64 {
        self.cuts[reason as usize].load(Relaxed)
    }

    /// The text of the alarm, if the pressure has lately lasted or has closed a connection.
    #[must_use]
    pub fn explain_alarm(&self) -> Option<String> {
        let raised_at = (*self.alarm_raised_at.lock())?;
        let text = "the memory for the requests and replies of clients is short, so calls wait, \
                    are refused or lose their connection: give the node more memory, or look for \
                    slow clients and large values";
        (raised_at.elapsed() < BUDGET_ALARM_TIME).then(|| text.to_owned())
    }

    #[must_use]
    pub fn has_refused_lately(&self) -> bool {
        self.refused_at.lock().is_some_and(|at| at.elapsed() < BUDGET_ALARM_TIME)
    }

    pub fn count_refusal(&self) {
        *self.refused_at.lock() = Some(Instant::now());
        self.refused_calls.fetch_add(1, Relaxed);
    }

    pub fn count_cut(&self, reason: CutReason) {
        self.cuts[reason as usize].fetch_add(1, Relaxed);
        if reason != CutReason::Pause {
            self.raise_alarm();
        }
    }

    fn raise_alarm(&self) {
        *self.alarm_raised_at.lock() = Some(Instant::now());
    }

    pub(super) fn note_wanted(&self, share: usize) {
        if !self.was_wanted[share].swap(true, Relaxed) {
            self.began.notify_one();
        }
    }

    fn take_is_wanted(&self, share: usize) -> bool {
        self.was_wanted[share].swap(false, Relaxed) || self.share_waiters[share].load(Relaxed) > 0
    }

    /// Does not return. Without pressure, it takes no time.
    pub(super) async fn watch(&self, list_accounts: impl Fn() -> Vec<Arc<ClientAccount>>) {
        loop {
            self.began.notified().await;
            let mut period = PressurePeriod::begin();
            while period.goes_on(self) {
                period.close_slow_clients(&list_accounts());
                sleep(BUDGET_WATCH_INTERVAL).await;
                wait_for_event_loops().await;
            }
        }
    }
}

/// The time that a blocked loop loses must not count against its clients.
async fn wait_for_event_loops() {
    for event_loop in event_loops::all() {
        // This fails only if the loop has stopped.
        let _ = event_loop.spawn(async {}).await;
    }
}

/// A time in which calls lack room again and again.
struct PressurePeriod {
    began_at: Instant,
    wanted_at: PerShare<Option<Instant>>,
    /// By the id of the account.
    windows: BTreeMap<(u64, TransferDirection), PaceWindow>,
}

/// The time since a client has last moved [`BUDGET_PACE_BYTES_MIN`].
#[derive(Clone, Copy)]
struct PaceWindow {
    moved_before: u64,
    /// The part of that time in which the node has waited for the client.
    ready_time: Duration,
}

impl PressurePeriod {
    fn begin() -> Self {
        Self { began_at: Instant::now(), wanted_at: [None; _], windows: BTreeMap::new() }
    }

    fn goes_on(&mut self, pressure: &MemoryPressure) -> bool {
        let now = Instant::now();
        for (share, wanted_at) in self.wanted_at.iter_mut().enumerate() {
            if pressure.take_is_wanted(share) {
                *wanted_at = Some(now);
                if now >= self.began_at + BUDGET_ALARM_DELAY {
                    pressure.raise_alarm();
                }
            }
        }
        self.find_wanted_within(BUDGET_PACE_TIME).contains(&true)
    }

    fn find_wanted_within(&self, time: Duration) -> PerShare<bool> {
        self.wanted_at.map(|wanted_at| wanted_at.is_some_and(|at| at.elapsed() <= time))
    }

    fn close_slow_clients(&mut self, accounts: &[Arc<ClientAccount>]) {
        let watched_shares = self.find_wanted_within(BUDGET_PACE_TIME);
        let awaited_shares = self.find_wanted_within(REFUSED_CALL_WAIT);
        let earlier_windows = std::mem::take(&mut self.windows);
        for account in accounts {
            for direction in [TransferDirection::Incoming, TransferDirection::Outgoing] {
                let pace = account.pace(direction);
                let moved = pace.moved_bytes();
                let is_ready = pace.has_transfer_in(watched_shares);
                let earlier = earlier_windows.get(&(account.id, direction)).copied();
                let window = match earlier {
                    Some(mut window) if moved - window.moved_before < BUDGET_PACE_BYTES_MIN => {
                        if is_ready {
                            window.ready_time += BUDGET_WATCH_INTERVAL;
                        }
                        window
                    }
                    _ if is_ready => PaceWindow { moved_before: moved, ready_time: Duration::ZERO },
                    _ => continue,
                };
                if window.ready_time >= BUDGET_PACE_TIME && pace.has_transfer_in(awaited_shares) {
                    account.close(CutReason::Slow);
                }
                self.windows.insert((account.id, direction), window);
            }
        }
    }
}

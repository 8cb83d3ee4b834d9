//! One budget for all background work of a node or an embedded store (`docs/design/shard.md#background-work`).
//!
//! ```text
//!  full load         █···█···█···█···     short pieces, each followed by a longer pause
//!  light load        ███████·███████·
//!  idle, or urgent   ████████████████
//! ```
//!
//! All jobs add their pauses to one schedule, so more jobs do not take more from the clients.
//! Pauses never change a result, so replicas with different budgets stay equal.
//!
//! All work runs without pauses in these cases:
//! - Less than twice the disk's reserve is free.
//! - A defragmentation runs while the memory is almost full.
//! - A write waits for the next segment or for a checkpoint.
//! - The node is stopping.
//!
//! A single job runs without pauses in these cases:
//! - It is a snapshot that begins while its shard has fewer than three other reachable copies.
//! - It keeps the log from being purged, and the log has grown too much: by half of the shard's
//!   size, and at least by 256 MiB.
//! - It is a checkpoint, and writes outrun it.
//! - It computes a hash for an operator's comparison of replicas.
//!
//! A scrub and the freeing of files pause as under full load, even if no client is active. The cases
//! above end these pauses too.
//!
//! Only segments of the log are reused. Other files are freed in small pieces, which delays syncs
//! little, even on a mount with `discard`. A file that is kept for reuse would still hold erased
//! data.
//!
//! Rejected alternatives:
//! - A fixed rate for each kind of work. An idle node would work too slowly. On a busy node,
//!   several jobs together would still delay clients.
//! - Assume full load after any recent call. With only a few reads a second, freeing expired values
//!   would take about ten times as long.
//! - Threads with a low priority. Other programs can starve such a thread while it holds a lock
//!   that clients need.

mod job;
#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    limits::{
        BACKGROUND_PAUSE_FACTOR, BACKGROUND_PAUSE_MAX, COUNTED_CLIENT_US_MAX, EXPIRY_HOLD,
        LOAD_PERIOD, WATCHER_LAG_MAX,
    },
    os::monotonic_time,
};

pub use job::{JobGuard, exclude_wait, pause_if_due};
pub(crate) use job::{count_record, disk_piece_bytes, hurry_job, is_job_urgent, is_job_yielding};

/// Shorter pauses are collected, because a sleep would take much longer than they do.
const BACKGROUND_PAUSE_MIN: Duration = Duration::from_micros(500);
/// A call counts as a load of this many microseconds, which is about the length of a large piece. So the
/// load is full when a call would wait behind each such piece.
const CLIENT_CALL_US: u64 = 2_000;
/// A read of an embedded store waits for no lock and no event loop. It only needs a core.
const EMBEDDED_READ_US: u64 = 50;
/// This many written bytes count as one more call.
const CLIENT_CALL_BYTES: usize = 4 * 1024;
/// Maximum number of chores that wait for their thread. A chore that frees a removed file takes a
/// descriptor.
const QUEUED_CHORES_MAX: usize = 128;

/// When a job pauses between its pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Always, as under full load.
    Low,
    /// In proportion to the load.
    Normal,
    /// Never.
    High,
}

/// Decides how long background work pauses. The [`Log`](crate::log::Log) of a directory owns it.
#[derive(Debug, Default)]
pub struct BackgroundBudget {
    /// A simulation must not depend on real time, so its work never pauses.
    is_simulated: bool,
    /// True if clients read on their own threads, and not on an event loop.
    is_embedded: AtomicBool,
    meter: LoadMeter,
    is_disk_filling: AtomicBool,
    /// How long the recent syncs of the log took.
    sync_us: AtomicU64,
    hurry_guards: AtomicUsize,
    /// The bytes that the log has written since it was opened.
    logged_bytes: AtomicU64,
    /// The monotonic time until which a backlog of expiry waits for a watcher, in milliseconds.
    expiry_held_until_ms: AtomicU64,
    /// The lock is held for one calculation.
    schedule: Mutex<PauseSchedule>,
    chores: ChoreQueue,
}

#[derive(Debug, Default)]
struct PauseSchedule {
    /// The sum of the pauses that were too short to take.
    deferred: Duration,
    /// A monotonic time.
    last_pause_ends_at: Duration,
}

impl BackgroundBudget {
    pub(crate) fn new(is_simulated: bool) -> Self {
        Self { is_simulated, ..Self::default() }
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.is_simulated
    }

    pub(crate) fn set_embedded(&self) {
        self.is_embedded.store(true, Relaxed);
    }

    /// Notes a call of a client.
    #[inline]
    pub fn note_client(&self) {
        self.meter.add(CLIENT_CALL_US);
    }

    #[inline]
    pub(crate) fn note_reads(&self, count: usize) {
        let us = if self.is_embedded.load(Relaxed) { EMBEDDED_READ_US } else { CLIENT_CALL_US };
        self.meter.add(count as u64 * us);
    }

    /// The entry's sync counts too, so one client that writes without a break is a full load on any disk.
    pub(crate) fn note_client_entry(&self, commands: usize, bytes: usize) {
        let calls = (commands + bytes / CLIENT_CALL_BYTES) as u64;
        self.meter.add(self.sync_us.load(Relaxed).saturating_add(calls * CLIENT_CALL_US));
    }

    /// Call it once a second. Otherwise old calls would count as the load when a job begins.
    pub fn refresh_load(&self) {
        self.meter.measure(monotonic_time());
    }

    pub(crate) fn note_logged(&self, bytes: u64) {
        self.logged_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn note_sync_time(&self, us: u64) {
        self.sync_us.store(us, Relaxed);
    }

    /// The time of a recent sync of the log.
    #[must_use]
    pub fn sync_time(&self) -> Duration {
        Duration::from_micros(self.sync_us.load(Relaxed))
    }

    pub(crate) fn set_disk_filling(&self, is_filling: bool) {
        self.is_disk_filling.store(is_filling, Relaxed);
    }

    /// No work pauses until the guard is dropped.
    #[must_use]
    pub fn hurry(&self) -> HurryGuard<'_> {
        self.hurry_guards.fetch_add(1, Relaxed);
        HurryGuard(self)
    }

    /// True from half of the full load on. It is for work that cannot scale its pieces, and only
    /// chooses between a gentle and a fast way.
    #[must_use]
    pub fn should_yield(&self, urgency: Urgency) -> bool {
        self.load_for(urgency, monotonic_time()) >= ClientLoad::HALF
    }

    /// The size of the next piece, between `min` at full load and `max` without clients.
    pub(crate) fn choose_piece(&self, urgency: Urgency, min: u64, max: u64) -> u64 {
        self.load_for(urgency, monotonic_time()).scale_piece(min, max)
    }

    /// The load that work of this urgency yields to.
    fn load_for(&self, urgency: Urgency, now: Duration) -> ClientLoad {
        let must_hurry = self.is_disk_filling.load(Relaxed) || self.hurry_guards.load(Relaxed) > 0;
        match urgency {
            _ if must_hurry || self.is_simulated => ClientLoad::NONE,
            Urgency::Low => ClientLoad::FULL,
            Urgency::Normal => self.meter.measure(now),
            Urgency::High => ClientLoad::NONE,
        }
    }

    /// Returns the pause after a piece that has just taken `duration`. That time includes waits for
    /// the disk and for a core, so the work slows down where clients keep those busy.
    #[must_use]
    pub fn charge(&self, urgency: Urgency, duration: Duration) -> Duration {
        self.charge_at(urgency, duration, monotonic_time())
    }

    fn charge_at(&self, urgency: Urgency, duration: Duration, now: Duration) -> Duration {
        let load = self.load_for(urgency, now);
        if load == ClientLoad::NONE {
            return Duration::ZERO;
        }
        let mut schedule = self.schedule.lock();
        schedule.deferred += load.scale_pause(duration).min(BACKGROUND_PAUSE_MAX);
        if schedule.deferred < BACKGROUND_PAUSE_MIN {
            return Duration::ZERO;
        }
        let pause = std::mem::take(&mut schedule.deferred);
        schedule.last_pause_ends_at = schedule.last_pause_ends_at.max(now) + pause;
        schedule.last_pause_ends_at - now
    }

    /// Drops the chore if there is no thread or no room for it.
    pub(crate) fn queue_chore(self: &Arc<Self>, chore: Chore) {
        let mut queue = self.chores.0.lock();
        if queue.is_none() {
            let budget = Arc::clone(self);
            let thread = std::thread::Builder::new().name("chores".into());
            if thread.spawn(move || budget.run_chores()).is_ok() {
                *queue = Some(VecDeque::new());
            }
        }
        if let Some(chores) = queue.as_mut()
            && chores.len() < QUEUED_CHORES_MAX
        {
            chores.push_back(chore);
        }
    }

    fn run_chores(self: Arc<Self>) {
        while let Some(chore) = self.chores.take_next() {
            // After the end of this thread, no other one would start for the queue.
            drop(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| chore(&self))));
        }
    }

    /// True while a backlog of expired values should wait for a watcher.
    pub(crate) fn is_expiry_held(&self) -> bool {
        self.is_expiry_held_at(monotonic_time())
    }

    fn is_expiry_held_at(&self, now: Duration) -> bool {
        now < Duration::from_millis(self.expiry_held_until_ms.load(Relaxed))
    }
}

/// From [`BackgroundBudget::hurry`].
#[derive(Debug)]
pub struct HurryGuard<'a>(&'a BackgroundBudget);

impl Drop for HurryGuard<'_> {
    fn drop(&mut self) {
        self.0.hurry_guards.fetch_sub(1, Relaxed);
    }
}

type Chore = Box<dyn FnOnce(&Arc<BackgroundBudget>) + Send>;

/// Work whose result no caller waits for. A thread runs one chore at a time, and ends after the last.
///
/// The queue is `Some` while the thread runs. The lock is not held during a chore.
#[derive(Default)]
struct ChoreQueue(Mutex<Option<VecDeque<Chore>>>);

impl fmt::Debug for ChoreQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChoreQueue")
    }
}

impl ChoreQueue {
    fn take_next(&self) -> Option<Chore> {
        let mut queue = self.0.lock();
        queue.take_if(|chores| chores.is_empty());
        queue.as_mut()?.pop_front()
    }
}

/// Lets a backlog of expired values wait for a watcher that is far behind, but keeps reading.
///
/// Each read of such a watcher holds the backlog for a moment. So a watcher that has stopped holds
/// nothing, and writes never wait.
#[derive(Debug, Default)]
pub struct WatcherLag {
    /// The monotonic time since which the watcher has been behind.
    began_at: Option<Duration>,
}

impl WatcherLag {
    /// Call it for each change that the watcher reads while it is far behind.
    pub fn hold_expiry(&mut self, budget: &BackgroundBudget) {
        self.hold_expiry_at(budget, monotonic_time());
    }

    fn hold_expiry_at(&mut self, budget: &BackgroundBudget, now: Duration) {
        let began_at = *self.began_at.get_or_insert(now);
        let until = (now + EXPIRY_HOLD).min(began_at + WATCHER_LAG_MAX);
        budget.expiry_held_until_ms.fetch_max(until.as_millis() as u64, Relaxed);
    }

    /// Call it when the watcher has read all changes.
    pub fn end(&mut self) {
        self.began_at = None;
    }
}

/// The share of the time in which background work would be in the way of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ClientLoad {
    percent: u32,
}

impl ClientLoad {
    const NONE: Self = Self { percent: 0 };
    const HALF: Self = Self { percent: 50 };
    const FULL: Self = Self { percent: 100 };

    fn over_period(client_us: u64, period: Duration) -> Self {
        if client_us >= COUNTED_CLIENT_US_MAX {
            return Self::FULL;
        }
        let percent = u128::from(client_us) * 100 / period.as_micros();
        Self { percent: percent.min(100) as u32 }
    }

    /// The pause after a piece. The pauses' share of the time is proportional to the load.
    fn scale_pause(self, piece: Duration) -> Duration {
        let paused = BACKGROUND_PAUSE_FACTOR * self.percent;
        let whole = (BACKGROUND_PAUSE_FACTOR + 1) * 100;
        piece.saturating_mul(paused) / (whole - paused)
    }

    /// The size of a piece: `min` at full load. It doubles in even steps as the load falls, up to `max`.
    fn scale_piece(self, min: u64, max: u64) -> u64 {
        let doublings = max.checked_div(min).and_then(u64::checked_ilog2).unwrap_or(0);
        min << (doublings * (100 - self.percent) / 100)
    }
}

/// Measures the load. Clients only add to a counter, so that they read no clock.
#[derive(Debug, Default)]
struct LoadMeter {
    /// The time that the calls of the current period count for.
    client_us: AtomicU64,
    /// The lock is held for one calculation.
    last_period: Mutex<LoadPeriod>,
}

#[derive(Debug, Default)]
struct LoadPeriod {
    /// A monotonic time.
    ended_at: Duration,
    load: ClientLoad,
}

impl LoadMeter {
    #[inline]
    fn add(&self, client_us: u64) {
        // An addition for each call would move the counter between the caches of the cores.
        if self.client_us.load(Relaxed) < COUNTED_CLIENT_US_MAX {
            self.client_us.fetch_add(client_us, Relaxed);
        }
    }

    /// The load of the last period, or of the current one if that is already higher. So a burst counts
    /// at once, and a short gap changes nothing.
    fn measure(&self, now: Duration) -> ClientLoad {
        let mut last = self.last_period.lock();
        let period = now.saturating_sub(last.ended_at);
        if period >= LOAD_PERIOD {
            last.load = ClientLoad::over_period(self.client_us.swap(0, Relaxed), period);
            last.ended_at = now;
        }
        last.load.max(ClientLoad::over_period(self.client_us.load(Relaxed), LOAD_PERIOD))
    }
}

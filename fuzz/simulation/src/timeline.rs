//! When faults were active, and so what a story may expect at which time.
//!
//! Faults come in *episodes*, with *calm* between them. An episode ends only when all its late packets
//! have arrived. An episode is an *outage* unless it leaves each program a sound majority to talk to.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::sleep;

/// How long a call may take, unless there is an outage.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(7);
/// The system may need this time to recover from an outage.
const OUTAGE_AFTERMATH: Duration = Duration::from_secs(3);
/// The time in which the store applies a request that has arrived.
const APPLY_TIME: Duration = Duration::from_secs(1);

pub(crate) struct Timeline {
    state: watch::Sender<TimelineState>,
    have_faults_ended: AtomicBool,
}

struct TimelineState {
    episodes: u32,
    /// `None` during an episode.
    calm_since: Option<Instant>,
    /// The length of all periods of calm that have ended.
    earlier_calm: Duration,
    /// When a fault last began or ended.
    last_change_at: Instant,
    is_outage: bool,
    last_outage_ended_at: Option<Instant>,
}

impl Timeline {
    pub(crate) fn new() -> Self {
        let state = TimelineState {
            episodes: 0,
            calm_since: Some(Instant::now()),
            earlier_calm: Duration::ZERO,
            last_change_at: Instant::now(),
            is_outage: false,
            last_outage_ended_at: None,
        };
        Self { state: watch::Sender::new(state), have_faults_ended: AtomicBool::new(false) }
    }

    pub(crate) fn begin_episode(&self, is_outage: bool) {
        let calm = self.total_calm();
        self.state.send_modify(|state| {
            state.episodes += 1;
            state.calm_since = None;
            state.earlier_calm = calm;
            state.is_outage = is_outage;
        });
    }

    /// Call this when a fault begins or ends.
    pub(crate) fn note_change(&self) {
        self.state.send_modify(|state| state.last_change_at = Instant::now());
    }

    pub(crate) fn end_episode(&self) {
        self.state.send_modify(|state| {
            state.calm_since = Some(Instant::now());
            if std::mem::take(&mut state.is_outage) {
                state.last_outage_ended_at = state.calm_since;
            }
        });
    }

    pub(crate) fn end_faults(&self) {
        self.have_faults_ended.store(true, Ordering::Relaxed);
    }

    /// Becomes true after the last episode.
    pub(crate) fn have_faults_ended(&self) -> &AtomicBool {
        &self.have_faults_ended
    }

    pub(crate) fn count_episodes(&self) -> u32 {
        self.state.borrow().episodes
    }

    /// A clock that stands still during episodes.
    pub(crate) fn total_calm(&self) -> Duration {
        let state = self.state.borrow();
        state.earlier_calm + state.calm_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// True if no outage, and no recovery from one, lies between `since` and now.
    pub(crate) fn was_service_due(&self, since: Instant) -> bool {
        let state = self.state.borrow();
        let has_recovered = |ended_at: Instant| ended_at + OUTAGE_AFTERMATH <= since;
        !state.is_outage && state.last_outage_ended_at.is_none_or(has_recovered)
    }

    /// True if service was due from `since` on, and the pause that the last change may cost had
    /// passed by then.
    pub(crate) fn was_steady(&self, since: Instant) -> bool {
        self.was_service_due(since) && self.state.borrow().last_change_at + PAUSE_MAX <= since
    }

    /// Waits until every attempt of an earlier call has reached the store, or is lost.
    pub(crate) async fn wait_for_late_attempts(&self) {
        let mut state = self.state.subscribe();
        state.wait_for(|state| state.calm_since.is_some()).await.expect("`self` has the sender");
        sleep(APPLY_TIME).await;
    }

    /// Waits until a call that begins now, such as the cancelling of a claim, must have been answered.
    pub(crate) async fn wait_for_background_calls(&self) {
        loop {
            let began = Instant::now();
            sleep(PAUSE_MAX).await;
            if self.was_service_due(began) {
                return;
            }
        }
    }
}

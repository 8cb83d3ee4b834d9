//! Crashes a simulated disk at a chosen point.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_engine::internal::fs::sim::SimFiles;

use super::point_names::{CrashPhase, CrashPoint, CrashPointNamer};

/// Watches the operations on a disk during all processes of a run.
#[derive(Clone)]
pub(crate) struct CrashTrigger {
    state: Arc<Mutex<TriggerState>>,
}

struct TriggerState {
    namer: CrashPointNamer,
    crash_point: Option<CrashPoint>,
    /// How many more times the process passes the crash point before the disk crashes there.
    passes_left: u64,
    crashed_at: Option<CrashPoint>,
    seen: BTreeSet<CrashPoint>,
}

impl CrashTrigger {
    pub(crate) fn new() -> Self {
        let state = TriggerState {
            namer: CrashPointNamer::default(),
            crash_point: None,
            passes_left: 0,
            crashed_at: None,
            seen: BTreeSet::new(),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Makes the next process crash at `crash_point`, after it has passed this point `passes`
    /// times.
    pub(crate) fn arm(&self, disk: &SimFiles, crash_point: Option<CrashPoint>, passes: u64) {
        {
            let mut state = self.state.lock();
            state.crash_point = crash_point;
            state.passes_left = passes;
            state.namer.enter_phase(CrashPhase::Open);
        }
        let state = self.state.clone();
        disk.watch(move |operation| {
            let mut state = state.lock();
            let point = state.namer.name_crash_point(operation);
            state.seen.insert(point);
            if state.crash_point != Some(point) {
                return false;
            }
            if state.passes_left > 0 {
                state.passes_left -= 1;
                return false;
            }
            state.crashed_at = Some(point);
            true
        });
    }

    /// Switches from the `Open` phase to the `Work` phase.
    pub(crate) fn begin_work(&self) {
        self.state.lock().namer.enter_phase(CrashPhase::Work);
    }

    pub(crate) fn set_crash_point(&self, crash_point: Option<CrashPoint>) {
        self.state.lock().crash_point = crash_point;
    }

    /// All points reached since the last call.
    pub(crate) fn take_seen(&self) -> BTreeSet<CrashPoint> {
        std::mem::take(&mut self.state.lock().seen)
    }

    /// Where the disk has crashed since the last call.
    pub(crate) fn take_crashed_at(&self) -> Option<CrashPoint> {
        self.state.lock().crashed_at.take()
    }
}

//! Makes a background task of a real server panic, at the moment when it records a metric.

use std::sync::atomic::{AtomicU32, Ordering};

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, LocalRecorderGuard, Metadata, Recorder, SharedString,
    Unit,
};

/// A recorder that panics at the first uses of one metric.
pub(crate) struct PanickingMetric {
    name: &'static str,
    panics_max: u32,
    uses: AtomicU32,
}

impl PanickingMetric {
    pub(crate) fn new(name: &'static str, panics_max: u32) -> Self {
        Self { name, panics_max, uses: AtomicU32::new(0) }
    }

    /// Affects only this thread, so the servers must run on a runtime without workers.
    pub(crate) fn install(&self) -> LocalRecorderGuard<'_> {
        metrics::set_default_local_recorder(self)
    }

    pub(crate) fn count_uses(&self) -> u32 {
        self.uses.load(Ordering::Relaxed)
    }

    fn note_use(&self, key: &Key) {
        if key.name() == self.name {
            assert!(self.uses.fetch_add(1, Ordering::Relaxed) >= self.panics_max, "on purpose");
        }
    }
}

impl Recorder for PanickingMetric {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        self.note_use(key);
        Counter::noop()
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        self.note_use(key);
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

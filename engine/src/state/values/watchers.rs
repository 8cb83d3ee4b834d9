//! Tells subscribers of changed values. They are not part of the replicated state.

use std::sync::{Arc, Weak};

use crate::value::{ValueChange, ValueInfo, ValueKey, ValueRecord};

type OnChange = Box<dyn Fn(ValueChange, ValueInfo) -> bool + Send>;

/// Ends a subscription when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct ValueSubscription {
    _alive: Arc<()>,
}

#[derive(Default)]
pub(crate) struct ValueWatchers(Vec<(ValueKey, Weak<()>, OnChange)>);

impl ValueWatchers {
    pub(crate) fn add(&mut self, prefix: ValueKey, on_change: OnChange) -> ValueSubscription {
        self.0.retain(|(_, alive, _)| alive.strong_count() > 0);
        let alive = Arc::new(());
        self.0.push((prefix, Arc::downgrade(&alive), on_change));
        ValueSubscription { _alive: alive }
    }

    pub(super) fn has_any(&self) -> bool {
        !self.0.is_empty()
    }

    pub(crate) fn end_all(&mut self) {
        self.0.clear();
    }

    pub(super) fn notify(
        &mut self,
        change: ValueChange,
        record: &ValueRecord,
        date_offset_ms: i64,
    ) {
        self.0.retain(|(prefix, alive, on_change)| {
            let is_watched = record.name().starts_with(prefix.name());
            alive.strong_count() > 0
                && (!is_watched || on_change(change, ValueInfo(record.clone(), date_offset_ms)))
        });
    }
}

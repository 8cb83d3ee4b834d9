//! Hides the records of flushed namespaces until they are freed.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::RwLock;

use crate::value::{RecordBlock, ValueKey};

/// The scope and the version of each mark, in the order of the scopes.
#[derive(Clone, Default)]
pub(super) struct FlushMarks(Option<Arc<[(ValueKey, u64)]>>);

impl FlushMarks {
    pub(super) fn new(mut marks: Vec<(ValueKey, u64)>) -> Self {
        marks.sort();
        Self((!marks.is_empty()).then(|| marks.into()))
    }

    pub(super) fn list(&self) -> &[(ValueKey, u64)] {
        self.0.as_deref().unwrap_or_default()
    }

    #[inline]
    pub(super) fn hide(&self, block: &RecordBlock) -> bool {
        let is_below = |(scope, version): &(ValueKey, u64)| {
            block.version() < *version && block.name().starts_with(scope.name())
        };
        self.0.as_ref().is_some_and(|marks| marks.iter().any(is_below))
    }
}

/// The readers' copy of the marks. They take the lock only while there are any.
#[derive(Default)]
pub(super) struct SharedFlushMarks {
    has_marks: AtomicBool,
    marks: RwLock<FlushMarks>,
}

impl SharedFlushMarks {
    pub(super) fn store(&self, marks: &FlushMarks) {
        *self.marks.write() = marks.clone();
        self.has_marks.store(marks.0.is_some(), Ordering::Release);
    }

    /// Call it before a record is read: afterwards, the mark that hid the record may be gone.
    #[inline]
    pub(super) fn load(&self) -> FlushMarks {
        match self.has_marks.load(Ordering::Acquire) {
            true => self.marks.read().clone(),
            false => FlushMarks::default(),
        }
    }
}

//! Runs work that nobody waits for, one chore at a time, on a thread that ends with the last one.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::BackgroundBudget;
use crate::limits::QUEUED_CHORES_MAX;

type Chore = Box<dyn FnOnce(&Arc<BackgroundBudget>) + Send>;

/// It is `Some` while the thread runs. The lock is not held during a chore.
#[derive(Default)]
pub(super) struct ChoreQueue(Mutex<Option<VecDeque<Chore>>>);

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

impl BackgroundBudget {
    /// Drops the chore if there is no thread or no room for it.
    pub(crate) fn queue_chore(self: &Arc<Self>, chore: Chore) {
        let mut queue = self.chores.0.lock();
        if queue.is_none() {
            let budget = Arc::clone(self);
            let thread = std::thread::Builder::new().name("chores".into());
            *queue = thread.spawn(move || budget.run_chores()).ok().map(|_| VecDeque::new());
        }
        if let Some(chores) = queue.as_mut().filter(|chores| chores.len() < QUEUED_CHORES_MAX) {
            chores.push_back(chore);
        }
    }

    fn run_chores(self: Arc<Self>) {
        while let Some(chore) = self.chores.take_next() {
            chore(&self);
        }
    }
}

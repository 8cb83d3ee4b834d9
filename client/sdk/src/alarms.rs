//! Alarms: problems that an operator has to fix, such as an address that other processes cannot
//! reach.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use switchboard_tasks::{BackgroundTasks, TASK_ALARM};
use tracing::{info, warn};

/// The alarms of this process. Clones share one list.
///
/// An alarm is logged when it is raised and when it is cleared. A
/// [`Registration`](crate::Registration) reports it to the store, and `switchboard cluster status`
/// shows it.
#[derive(Clone, Debug, Default)]
pub struct Alarms(Arc<Mutex<BTreeMap<&'static str, String>>>, BackgroundTasks);

impl Alarms {
    /// An empty list, which also shows the panics of `tasks`.
    pub(crate) fn of_tasks(tasks: BackgroundTasks) -> Self {
        Self(Arc::default(), tasks)
    }

    /// The alarm of the tasks is updated at each read, so that it depends on no task.
    fn update_task_alarm(&self) {
        self.set(TASK_ALARM, self.1.explain_panics());
    }

    /// Raises the alarm `name`, or clears it if `text` is `None`. `text` says what is wrong and
    /// what to do.
    pub fn set(&self, name: &'static str, text: Option<String>) {
        let mut alarms = self.0.lock();
        match text {
            Some(text) => {
                let known = alarms.insert(name, text.clone());
                if known.is_none() {
                    warn!(alarm = name, "{text}");
                }
            }
            None => {
                if let Some(text) = alarms.remove(name) {
                    info!(alarm = name, "resolved: {text}");
                }
            }
        }
    }

    /// The names of all alarms.
    #[must_use]
    pub fn names(&self) -> Vec<&'static str> {
        self.update_task_alarm();
        self.0.lock().keys().copied().collect()
    }

    /// The texts of all alarms.
    #[must_use]
    pub fn list(&self) -> Vec<String> {
        self.update_task_alarm();
        self.0.lock().values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_lasts_until_it_is_ended() {
        let alarms = Alarms::default();
        alarms.set("clock", Some("one hour off".to_owned()));
        alarms.set("clock", Some("two hours off".to_owned()));
        assert_eq!(alarms.list(), ["two hours off"]);
        assert_eq!(alarms.names(), ["clock"]);
        alarms.set("clock", None);
        alarms.set("clock", None);
        assert!(alarms.list().is_empty());
    }
}

//! Alarms: problems that an operator has to fix, such as an address that other processes cannot
//! reach.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use switchboard_api::{
    alarm::{self, AlarmEffect},
    v1::KeepAliveRequest,
};
use switchboard_tasks::BackgroundTasks;
use tracing::{info, warn};

/// The alarms of this process. Clones share one list.
///
/// An alarm is logged when it is raised and when it is cleared. A
/// [`Registration`](crate::Registration) reports it to the store, and `switchboard cluster status`
/// shows it.
#[derive(Clone, Debug, Default)]
pub struct Alarms(Arc<Mutex<BTreeMap<&'static str, RaisedAlarm>>>, BackgroundTasks);

#[derive(Debug)]
struct RaisedAlarm {
    text: String,
    refuses_clients: bool,
}

impl Alarms {
    /// An empty list, which also shows the panics of `tasks`.
    pub(crate) fn of_tasks(tasks: BackgroundTasks) -> Self {
        Self(Arc::default(), tasks)
    }

    /// The alarm of the tasks is updated at each read, so that it depends on no task.
    fn update_task_alarm(&self) {
        self.set(alarm::TASK_FAILED, self.1.explain_panics());
    }

    /// Raises the alarm `name`, or clears it if `text` is `None`. `text` says what is wrong and
    /// what to do.
    pub fn set(&self, name: &'static str, text: Option<String>) {
        self.set_with_verdict(name, text, alarm::effect_of(name) == AlarmEffect::Refusal);
    }

    /// Like [`Self::set`], and says whether this process refuses clients because of the problem. If it
    /// does, `switchboard cluster status` fails, and a critical alert fires.
    pub fn set_with_verdict(
        &self,
        name: &'static str,
        text: Option<String>,
        refuses_clients: bool,
    ) {
        let mut alarms = self.0.lock();
        match text {
            Some(text) => {
                if !alarms.contains_key(name) {
                    warn!(alarm = name, "{text}");
                }
                alarms.insert(name, RaisedAlarm { text, refuses_clients });
            }
            None => {
                if let Some(RaisedAlarm { text, .. }) = alarms.remove(name) {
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
        self.0.lock().values().map(|raised| raised.text.clone()).collect()
    }

    /// Adds the alarms to the renewal of a lease.
    pub(crate) fn report_in(&self, renewal: &mut KeepAliveRequest) {
        self.update_task_alarm();
        for (name, raised) in self.0.lock().iter() {
            renewal.alarms.push(raised.text.clone());
            renewal.alarm_names.push((*name).to_owned());
            if raised.refuses_clients {
                renewal.refusing_alarm_names.push((*name).to_owned());
            }
        }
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

    #[test]
    fn a_renewal_names_the_alarms_that_refuse_clients() {
        let alarms = Alarms::default();
        let text = || Some("text".to_owned());
        alarms.set(alarm::CHAT, text());
        alarms.set(alarm::CLOCK, text());
        alarms.set_with_verdict(alarm::CERTIFICATE, text(), false);
        alarms.set_with_verdict("own", text(), true);
        let mut renewal = KeepAliveRequest::default();
        alarms.report_in(&mut renewal);
        assert_eq!(renewal.alarm_names, ["certificate", "chat", "clock", "own"]);
        assert_eq!(renewal.refusing_alarm_names, ["chat", "own"]);
    }
}

//! The last events of the cluster, as this node knows them (`docs/design/cluster.md#events`).
//!
//! Events do not pass through Raft, because they matter most while there is no majority. Each node
//! records what it sees, and copies the events of the others.
//!
//! Log files are not enough, because the machine that matters may be gone. The order of the events
//! depends on the nodes' clocks. A backup contains no events.

mod file;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use parking_lot::Mutex;
use switchboard_api::v1::{self, ClusterEvent};
use switchboard_engine::{Clock, internal::fs::Files};
use switchboard_raft::NodeId;
use switchboard_service::{grpc::Caller, log_lines::printable_line};
use tonic::Status;

use crate::limits::{EVENT_MERGE_TIME, EVENTS_MAX};

pub use self::file::HistoryFileError;

/// The repeats of an event are logged at most this often.
const EVENT_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Each text of an event is cut to this many characters.
const EVENT_TEXT_CHARS_MAX: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Election,
    /// A node is lost or back.
    Contact,
    Alarm,
    Rebuild,
    Member,
    Move,
    Split,
    Backup,
    Flush,
    ApiKey,
    Upgrade,
    Cell,
    /// An action over HTTP.
    Console,
}

impl EventKind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Contact => "contact",
            Self::Alarm => "alarm",
            Self::Rebuild => "rebuild",
            Self::Member => "member",
            Self::Move => "move",
            Self::Split => "split",
            Self::Backup => "backup",
            Self::Flush => "flush",
            Self::ApiKey => "api_key",
            Self::Upgrade => "upgrade",
            Self::Cell => "cell",
            Self::Console => "console",
        }
    }

    /// An event that the cluster has caused itself. `text` must not contain a key, a value or a user.
    #[must_use]
    pub fn event(self, text: impl Into<String>) -> NewEvent {
        NewEvent {
            kind: self,
            text: text.into(),
            caller: String::new(),
            api_key_id: String::new(),
            error: String::new(),
            is_warning: false,
        }
    }
}

/// An event to record. [`ClusterEvent`] describes the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewEvent {
    pub kind: EventKind,
    pub text: String,
    pub caller: String,
    pub api_key_id: String,
    pub error: String,
    /// The level of its line in the log.
    pub is_warning: bool,
}

impl NewEvent {
    #[must_use]
    pub fn by(self, caller: impl Into<String>) -> Self {
        Self { caller: caller.into(), ..self }
    }

    #[must_use]
    pub fn warning(self) -> Self {
        Self { is_warning: true, ..self }
    }
}

pub struct ClusterHistory {
    node_id: NodeId,
    clock: Arc<dyn Clock>,
    /// The lock is held to change or copy events.
    list: Mutex<EventList>,
}

struct EventList {
    /// Ordered by their last time.
    entries: Vec<EventEntry>,
    /// Rises with each change. It starts at the date, so that it also rises across restarts.
    revision: u64,
}

struct EventEntry {
    event: ClusterEvent,
    revision: u64,
    logged_at_ms: u64,
}

impl ClusterHistory {
    pub(crate) fn new(node_id: NodeId, clock: Arc<dyn Clock>) -> Arc<Self> {
        let list =
            EventList { entries: Vec::new(), revision: clock.unix_ms().saturating_mul(1_000) };
        Arc::new(Self { node_id, clock, list: Mutex::new(list) })
    }

    /// Logs and keeps an event. Returns it, merged with its earlier repeats.
    pub fn record(&self, new: NewEvent) -> ClusterEvent {
        let now_ms = self.clock.unix_ms();
        let mut event = ClusterEvent {
            node_id: self.node_id,
            kind: new.kind.name().to_owned(),
            text: to_short_line(&new.text),
            caller: to_short_line(&new.caller),
            api_key_id: new.api_key_id,
            error: to_short_line(&new.error),
            first_at_ms: now_ms,
            at_ms: now_ms,
            count: 1,
        };
        let mut list = self.list.lock();
        let is_repeated = |it: &EventEntry| {
            let age_ms = now_ms.saturating_sub(it.event.at_ms);
            u128::from(age_ms) < EVENT_MERGE_TIME.as_millis() && is_repeat(&it.event, &event)
        };
        let earlier = list.entries.iter().rposition(is_repeated).map(|at| list.entries.remove(at));
        let mut logged_at_ms = None;
        if let Some(earlier) = earlier {
            event.first_at_ms = earlier.event.first_at_ms;
            event.count = earlier.event.count.saturating_add(1);
            let since_line_ms = now_ms.abs_diff(earlier.logged_at_ms);
            let is_line_recent = u128::from(since_line_ms) < EVENT_LOG_INTERVAL.as_millis();
            logged_at_ms = is_line_recent.then_some(earlier.logged_at_ms);
        }
        list.insert(event.clone(), logged_at_ms.unwrap_or(now_ms));
        drop(list);
        if logged_at_ms.is_none() {
            log_event(&event, new.is_warning);
        }
        event
    }

    /// Adds the events that another node reports.
    pub fn merge(&self, reported: Vec<ClusterEvent>) {
        let mut list = self.list.lock();
        for event in reported.into_iter().take(EVENTS_MAX) {
            let is_same = |it: &EventEntry| {
                it.event.first_at_ms == event.first_at_ms && is_repeat(&it.event, &event)
            };
            if let Some(at) = list.entries.iter().position(is_same) {
                if list.entries[at].event.count >= event.count {
                    continue;
                }
                list.entries.remove(at);
            }
            list.insert(event, 0);
        }
    }

    /// The events that have changed after a revision of this node, the oldest first. 0 gives all.
    pub fn list(&self, after_revision: u64) -> v1::ListEventsResponse {
        let list = self.list.lock();
        // A higher revision is from a run with a later date.
        let after_revision = if after_revision > list.revision { 0 } else { after_revision };
        let changed = list.entries.iter().filter(|it| it.revision > after_revision);
        let events = changed.map(|it| it.event.clone()).collect();
        v1::ListEventsResponse { events, revision: list.revision }
    }

    /// Up to `count` events, of one kind or of all. The newest first.
    pub fn newest(&self, kind: Option<EventKind>, count: usize) -> Vec<ClusterEvent> {
        let list = self.list.lock();
        let events = list.entries.iter().rev().map(|it| &it.event);
        let wanted = events.filter(|it| kind.is_none_or(|kind| it.kind == kind.name()));
        wanted.take(count).cloned().collect()
    }

    /// Adds the events that [`Self::save`] has written. Blocks.
    pub fn load(&self, files: &dyn Files, data_dir: &Path) -> Result<(), HistoryFileError> {
        self.merge(file::read(files, data_dir)?);
        Ok(())
    }

    /// Blocks.
    pub fn save(&self, files: &dyn Files, data_dir: &Path) -> Result<(), HistoryFileError> {
        file::write(files, data_dir, self.list(0).events)
    }
}

impl EventList {
    fn insert(&mut self, event: ClusterEvent, logged_at_ms: u64) {
        self.revision += 1;
        let at = self.entries.partition_point(|it| it.event.at_ms <= event.at_ms);
        self.entries.insert(at, EventEntry { event, revision: self.revision, logged_at_ms });
        if self.entries.len() > EVENTS_MAX {
            self.drop_one();
        }
    }

    /// Drops the oldest event of the most frequent kind, so that a loop pushes out no other kind.
    fn drop_one(&mut self) {
        let mut counts = BTreeMap::<&str, usize>::new();
        for entry in &self.entries {
            *counts.entry(&entry.event.kind).or_default() += 1;
        }
        let most_frequent =
            counts.into_iter().max_by_key(|(_, count)| *count).map(|(kind, _)| kind);
        let oldest = self.entries.iter().position(|it| Some(&*it.event.kind) == most_frequent);
        self.entries.remove(oldest.unwrap_or(0));
    }
}

fn is_repeat(one: &ClusterEvent, other: &ClusterEvent) -> bool {
    one.node_id == other.node_id
        && one.kind == other.kind
        && one.text == other.text
        && one.caller == other.caller
        && one.api_key_id == other.api_key_id
        && one.error == other.error
}

fn to_short_line(text: &str) -> String {
    printable_line(text).chars().take(EVENT_TEXT_CHARS_MAX).collect()
}

fn log_event(event: &ClusterEvent, is_warning: bool) {
    let ClusterEvent { node_id: node, kind, text, .. } = event;
    let caller = Some(event.caller.as_str()).filter(|it| !it.is_empty());
    let error = Some(event.error.as_str()).filter(|it| !it.is_empty());
    let count = Some(event.count).filter(|count| *count > 1);
    if is_warning || error.is_some() {
        tracing::warn!(event = kind, node, caller, error, count, "{text}");
    } else {
        tracing::info!(event = kind, node, caller, count, "{text}");
    }
}

/// Records `event` when `call` has ended, or when its caller has left before that.
pub async fn record_call<T>(
    history: &ClusterHistory,
    caller: &Caller,
    event: impl Into<Option<NewEvent>>,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let event = event.into().map(|event| event.by(name_caller(caller)));
    let mut pending = PendingEvent { history, event };
    pending.set_error("the caller has left, and the outcome is unknown");
    let result = call.await;
    pending.set_error(result.as_ref().err().map_or("", Status::message));
    result
}

pub fn name_caller(caller: &Caller) -> &str {
    caller.name().unwrap_or("a caller without a certificate")
}

/// Records its event when it is dropped.
struct PendingEvent<'a> {
    history: &'a ClusterHistory,
    event: Option<NewEvent>,
}

impl PendingEvent<'_> {
    fn set_error(&mut self, error: &str) {
        if let Some(event) = &mut self.event {
            error.clone_into(&mut event.error);
        }
    }
}

impl Drop for PendingEvent<'_> {
    fn drop(&mut self) {
        if let Some(event) = self.event.take() {
            self.history.record(event);
        }
    }
}

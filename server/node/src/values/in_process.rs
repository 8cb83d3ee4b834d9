//! The calls of a program that contains this node, for `AsyncValues`.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt as _;
use switchboard_engine::{
    AsyncValueWatch, Command, Value, ValueError, ValueEvent, ValueKey, ValueReply,
};
use switchboard_raft::Group;

use super::{
    NodeValues,
    error::ValueCallError,
    is_expired,
    read::load,
    view::{ChangedValue, DataSelection, WatchFilter, key_in_scope},
};
use crate::cluster::holding::RetrySchedule;

impl NodeValues {
    /// Reads from memory: under a lease, or from a replica that is at most `age_max` behind. `None` if
    /// the read has to wait; the caller then uses [`Self::read`].
    pub fn read_now(&self, key: &ValueKey, age_max: Option<Duration>) -> Option<Option<Value>> {
        let group = self.find_readable_replica(key, age_max)?;
        let found = group.shard().find_value(key);
        group.owns_value(key).then_some(())?;
        let Some(info) = found else { return Some(None) };
        if info.expires_at_log_time_ms().is_some() && is_expired(&info, group.known_time_ms()?) {
            // A fresh read has to let the log pass the expiry first.
            return age_max.map(|_| None);
        }
        info.into_small_value().ok().map(Some)
    }

    /// Like [`Self::read_now`], but also reads files and asks the leader.
    pub async fn read(
        &self,
        key: &ValueKey,
        age_max: Option<Duration>,
    ) -> Result<Option<Value>, ValueError> {
        if let Some(group) = age_max.and_then(|_| self.find_readable_replica(key, age_max)) {
            let now_ms = group.log_time_now_ms();
            if let Some(info) = group.shard().find_value(key).filter(|it| !is_expired(it, now_ms))
                && let Ok(Some(value)) = load(&group, info).await
            {
                return Ok(Some(value));
            }
        }
        let view = self.get_value(key).await?;
        Ok(view.map(|view| view.into_value(key)).transpose()?)
    }

    /// Reads at the leader, when it is the turn of an update that has had `conflicts`.
    pub async fn read_for_update(
        &self,
        key: &ValueKey,
        conflicts: u32,
    ) -> Result<Option<Value>, ValueError> {
        let view = self.get_selected(key, &DataSelection::ForUpdate { conflicts }).await?;
        Ok(view.map(|view| view.into_value(key)).transpose()?)
    }

    fn find_readable_replica(
        &self,
        key: &ValueKey,
        age_max: Option<Duration>,
    ) -> Option<Arc<Group>> {
        let is_recent = |group: &Group, age_max| {
            let age = group.staleness().ms.map(Duration::from_millis);
            age.is_some_and(|age| age <= age_max) && !group.is_learner()
        };
        let group = self.replicas.shard_for(self.replicas.route_value(key))?;
        (group.has_lease() || age_max.is_some_and(|it| is_recent(&group, it))).then_some(group)
    }

    /// The time until a value expires that this node has returned. `None` if that is unknown.
    pub fn time_left(&self, key: &ValueKey, value: &Value) -> Option<Duration> {
        let end_ms = value.info().expires_at_log_time_ms()?;
        let group = self.replicas.shard_for(self.replicas.route_value(key));
        // A value from another node has only its date.
        let now_ms = if value.info().expires_at_ms() == Some(end_ms) {
            group.as_ref().unwrap_or(self.replicas.meta()).date_now_ms()
        } else {
            group?.known_time_ms()?
        };
        Some(Duration::from_millis(end_ms.saturating_sub(now_ms)))
    }

    /// Commits a `WriteValue` or a `WriteBatch` once, through elections and splits.
    pub async fn commit(self: &Arc<Self>, command: Command) -> Result<ValueReply, ValueError> {
        let reply = match command {
            Command::WriteValue(write) => self.write_value(write).await?,
            Command::WriteBatch(batch) => self.write_batch(batch).await?,
            _ => return Err(ValueCallError::Invalid.into()),
        };
        ValueError::check_outcome(reply.outcome, reply.version, self.memory_bytes_max())?;
        Ok(reply)
    }

    /// Returns `max` values under `prefix` in byte order, or fewer at the end.
    pub async fn scan(
        &self,
        prefix: &ValueKey,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> Result<Vec<Value>, ValueError> {
        let mut values = Vec::new();
        let mut after = after.map(Bytes::from);
        while values.len() < max {
            let page =
                self.scan_values(prefix, after, max - values.len(), &DataSelection::All).await?;
            for listed in page.values {
                values.push(listed.view.into_value(&key_in_scope(prefix, &listed.key)?)?);
            }
            after = page.next_after;
            if after.is_none() {
                break;
            }
        }
        Ok(values)
    }

    /// All namespaces of the user of `scope`.
    pub async fn list_namespaces(&self, scope: &ValueKey) -> Result<Vec<Vec<u8>>, ValueError> {
        let mut namespaces = Vec::new();
        let mut after = None;
        loop {
            let page = self.scan_namespaces(scope.clone(), after).await?;
            namespaces.extend(page.namespaces.into_iter().map(Vec::from));
            after = page.next_after;
            if after.is_none() {
                return Ok(namespaces);
            }
        }
    }

    /// Follows the changes under `prefix`. Waits through an election.
    pub async fn watch(&self, prefix: &ValueKey) -> Result<AsyncValueWatch, ValueError> {
        let mut schedule = RetrySchedule::start();
        let changes = loop {
            match self.watch_values(None, WatchFilter::Prefix(prefix.clone()), Vec::new()).await {
                Err(error) if error.is_unavailable() && schedule.wait().await => {}
                started => break started?,
            }
        };
        let to_event = |ChangedValue { change, value, .. }| {
            ValueEvent::new(change, value.key.into(), value.view.version)
        };
        // An error is always the last item.
        Ok(AsyncValueWatch::new(changes.filter_map(move |change| ready(change.ok().map(to_event)))))
    }
}

impl From<ValueCallError> for ValueError {
    fn from(error: ValueCallError) -> Self {
        if error.may_have_taken_effect() {
            Self::unknown_outcome(error.to_string())
        } else {
            Self::Cluster(Box::new(error))
        }
    }
}

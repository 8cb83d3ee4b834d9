//! The calls of a program that contains this node. They take and return the types of the engine,
//! which has checked their limits.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt as _;
use switchboard_api::v1::{
    self, ValueWrite, WriteOutcome,
    value_write::{self, Condition, Operation},
    watch_values_response::Change,
};
use switchboard_engine::{
    AsyncValueWatch, Command, Expiry, Value, ValueChange, ValueCondition, ValueError, ValueEvent,
    ValueKey, ValueOperation, ValueOutcome, ValueReply, WriteValue, limits::VALUE_PAGE_MAX,
};
use switchboard_raft::Group;
use tonic::{Code, Status};

use super::{Values, is_expired, read::load, retry::RetrySchedule, to_value};
use crate::cluster::watches::Watches;

impl Values {
    /// Reads from memory: under a lease, or from a replica that is at most `age_max` behind. `None` if
    /// the read has to wait; the caller then uses [`Self::read`].
    pub fn read_now(&self, key: &ValueKey, age_max: Option<Duration>) -> Option<Option<Value>> {
        let group = self.find_readable_replica(key, age_max)?;
        let found = group.shard().find_value(key);
        group.owns(key.routing_key()).then_some(())?;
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
                && let Ok(Some(stored)) = load(&group, info, now_ms).await
            {
                return Ok(Some(to_value(key, stored)?));
            }
        }
        let stored = self.get_value(to_name(key)).await.map_err(|it| to_error(&it))?;
        Ok(stored.map(|stored| to_value(key, stored)).transpose()?)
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
        let group = self.replicas.shard_for(key.routing_key())?;
        (group.has_lease() || age_max.is_some_and(|it| is_recent(&group, it))).then_some(group)
    }

    /// The current time, in the count of the expiry of a value that this node has returned.
    pub fn time_of_expiry_ms(&self, key: &ValueKey, value: &Value) -> Option<u64> {
        let group = self.replicas.shard_for(key.routing_key());
        // A value from another node has only its date.
        if value.info().expires_at_log_time_ms() == value.info().expires_at_ms() {
            return Some(group.as_ref().unwrap_or(self.replicas.meta()).date_now_ms());
        }
        group?.known_time_ms()
    }

    /// Commits a `WriteValue` or a `WriteBatch` once, through elections and splits.
    pub async fn commit(self: &Arc<Self>, command: Command) -> Result<ValueReply, ValueError> {
        let writes = command.value_writes();
        if writes.windows(2).any(|pair| pair[0].key.routing_key() != pair[1].key.routing_key()) {
            return Err(ValueError::ScatteredBatch);
        }
        let written = match command {
            Command::WriteValue(write) => self.write_value(to_message(&write)?).await,
            _ => {
                let writes = writes.iter().map(to_message).collect::<Result<_, _>>()?;
                Box::pin(self.write_batch(writes)).await
            }
        };
        let result = written.map_err(|it| to_error(&it))?;
        let outcome = match result.outcome() {
            WriteOutcome::Applied => ValueOutcome::Applied,
            WriteOutcome::NotFound => ValueOutcome::NotFound,
            WriteOutcome::ConditionFailed => ValueOutcome::ConditionFailed,
            WriteOutcome::NotAnInteger => ValueOutcome::NotAnInteger,
            WriteOutcome::IntegerOverflow => ValueOutcome::Overflow,
            WriteOutcome::MemoryFull => ValueOutcome::MemoryFull,
            WriteOutcome::UserFull => ValueOutcome::UserFull,
            WriteOutcome::WrongKind => ValueOutcome::WrongKind,
            WriteOutcome::TooManyFields => ValueOutcome::TooManyFields,
            WriteOutcome::Superseded | WriteOutcome::NoOutcome => {
                return Err(ValueError::Cluster(result.refusal().unwrap_or_default().into()));
            }
        };
        ValueError::check_outcome(outcome, result.version, self.memory_bytes_max)?;
        Ok(ValueReply::from_remote(outcome, result.version, result.number))
    }

    /// Returns `max` values under `prefix` in byte order, or fewer at the end.
    pub async fn scan(
        &self,
        prefix: &ValueKey,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> Result<Vec<Value>, ValueError> {
        let (user, namespace, _) = prefix.parts();
        let (mut values, mut after) = (Vec::new(), after.map(Bytes::from));
        while values.len() < max {
            let limit = (max - values.len()).min(VALUE_PAGE_MAX) as u32;
            let prefix = Some(to_name(prefix));
            let request = v1::ScanValuesRequest { prefix, after, limit, without_data: false };
            let page = self.scan_values(request).await.map_err(|it| to_error(&it))?;
            for stored in page.values {
                values.push(to_value(&ValueKey::new(user, namespace, &stored.key)?, stored)?);
            }
            after = page.next_after;
            if after.is_none() {
                break;
            }
        }
        Ok(values)
    }

    /// Follows the changes under `prefix`. Waits through an election.
    pub async fn watch(
        &self,
        watches: &Arc<Watches>,
        prefix: &ValueKey,
    ) -> Result<AsyncValueWatch, ValueError> {
        let (prefix, mut schedule) = (to_name(prefix), RetrySchedule::start());
        let responses = loop {
            let request =
                v1::WatchValuesRequest { prefix: Some(prefix.clone()), ..Default::default() };
            match watches.watch_shards(request, || self.shards_of_prefix(&prefix)).await {
                Err(status) if status.code() == Code::Unavailable && schedule.wait().await => {}
                started => break started.map_err(|it| to_error(&it))?,
            }
        };
        // An error is always the last response.
        Ok(AsyncValueWatch::new(responses.filter_map(|it| ready(it.ok().and_then(to_event)))))
    }
}

fn to_error(status: &Status) -> ValueError {
    ValueError::Cluster(status.message().into())
}

fn to_name(key: &ValueKey) -> v1::ValueRef {
    let (user, namespace, key) = key.parts();
    let [user, namespace, key] = [user, namespace, key].map(Bytes::copy_from_slice);
    v1::ValueRef { key, namespace, user }
}

fn to_event(response: v1::WatchValuesResponse) -> Option<ValueEvent> {
    let change = match response.change() {
        Change::Started => return None,
        Change::Written => ValueChange::Written,
        Change::Touched => ValueChange::Touched,
        Change::Deleted => ValueChange::Deleted,
        Change::Expired => ValueChange::Expired,
    };
    response.value.map(|value| ValueEvent::new(change, value.key.into(), value.version))
}

/// The inverse of [`build_write`](super::write::build_write).
fn to_message(write: &WriteValue) -> Result<ValueWrite, ValueError> {
    let unknown = || ValueError::Cluster("the protocol between nodes lacks this write".into());
    let name = to_name(&write.key);
    let message = match &write.operation {
        ValueOperation::Put(data) => ValueWrite::put(name, data.clone()),
        ValueOperation::Increment(by) => ValueWrite::increment(name, *by),
        ValueOperation::Delete => ValueWrite::new(Operation::Delete, name),
        ValueOperation::Touch => ValueWrite::new(Operation::Touch, name),
        ValueOperation::DeleteAll => ValueWrite::new(Operation::DeleteAll, name),
        _ => return Err(unknown()),
    };
    let expiry = match write.expiry {
        Expiry::Never => None,
        Expiry::Keep => Some(value_write::Expiry::KeepExpiry(true)),
        Expiry::AfterMs(ms) => Some(value_write::Expiry::TtlMs(ms)),
        Expiry::AtMs(ms) => Some(value_write::Expiry::ExpiresAtMs(ms)),
        _ => return Err(unknown()),
    };
    let condition = match write.condition {
        ValueCondition::Always => Condition::Always,
        ValueCondition::Exists => Condition::Exists,
        ValueCondition::Expires => Condition::Expires,
        ValueCondition::NeverExpires => Condition::NeverExpires,
        ValueCondition::ExpiresEarlier => Condition::ExpiresEarlier,
        ValueCondition::ExpiresLater => Condition::ExpiresLater,
        ValueCondition::LivesLonger => Condition::LivesLonger,
        _ => return Err(unknown()),
    };
    Ok(ValueWrite { expiry, if_version: write.if_version, condition: condition.into(), ..message })
}

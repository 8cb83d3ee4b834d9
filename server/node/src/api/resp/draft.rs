//! Executes steps on a copy of one value, and commits what they have changed
//! (`docs/design/values.md`).
//!
//! The commit requires the version that was read. So the steps are atomic, and the log gets only their
//! effect.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_api::v1::{
    GetValuesRequest, StoredValue, ValueKind, ValueRef, ValueWrite, WriteOutcome,
    value_write::{Condition, Expiry, Operation},
};
use switchboard_engine::{Fields, ValueDraft};
use switchboard_redis::RespError;

use super::results::{RespResult, check_value_len, check_write, from_status, is_applied};
use crate::{
    data::values::{
        Values, describe, engine_key,
        memory::ShardMemoryLimit,
        read::read_fields,
        to_value,
        write::{WriteResult, build_write, convert_reply},
    },
    store_node::StoreNode,
};

#[derive(Clone, Default)]
pub(super) struct KeyDraft {
    pub(super) name: Option<ValueRef>,
    /// The version and the expiry that were read, or zeros.
    pub(super) read_state: (u64, u64),
    before: ValueDraft,
    after: ValueDraft,
    /// The last expiry that a write has given to the value. A lifetime counts from the commit.
    new_expiry: Option<Option<Expiry>>,
    /// Whether a reply or a write depends on the expiry, which changes without a new version.
    pub(super) needs_same_expiry: bool,
    /// Whether anything was written. Even the same bytes get a new version, which `WATCH` notices.
    is_written: bool,
}

impl KeyDraft {
    pub(super) async fn load(store: &StoreNode, name: Option<ValueRef>) -> RespResult<Self> {
        let Some(name) = name else { return Ok(Self::default()) };
        let value = store.values.get_value(name.clone()).await.map_err(from_status)?;
        let read_state = value.as_ref().map_or((0, 0), |it| (it.version, it.expires_at_ms));
        let date_ms = store.replicas.meta().date_now_ms();
        let before = match value {
            None => ValueDraft::empty(date_ms),
            Some(value) => {
                let expiry_ms = Some(value.expires_at_ms).filter(|at_ms| *at_ms != 0);
                // The time of the leader, by which the value was still alive.
                let now_ms = expiry_ms.map_or(date_ms, |at_ms| at_ms.saturating_sub(value.ttl_ms));
                let key = engine_key(&name, &name.key).map_err(from_status)?;
                let value =
                    to_value(&key, value).map_err(|it| RespError::new(format!("ERR {it}")))?;
                ValueDraft::of_value(value, now_ms)
            }
        };
        Ok(Self { name: Some(name), read_state, after: before.clone(), before, ..Self::default() })
    }

    /// Answers a read of the key as the store would.
    pub(super) fn read(&self, request: &GetValuesRequest) -> Option<StoredValue> {
        let (info, now_ms) = (self.after.info()?, self.after.now_ms());
        Some(match self.after.string() {
            Some(data) => StoredValue { data: data.clone(), ..describe(&info, now_ms) },
            None => read_fields(&info, now_ms, request),
        })
    }

    /// The value, which has to be a string.
    pub(super) fn string(&self) -> RespResult<Option<Bytes>> {
        match (self.after.string(), self.after.info()) {
            (None, Some(_)) => Err(RespError::WRONG_TYPE),
            (data, _) => Ok(data.cloned()),
        }
    }

    /// Makes a write as the store would. Its only condition on the version is that there is none.
    pub(super) fn write(&mut self, write: ValueWrite) -> RespResult<WriteResult> {
        check_value_len(write.data.len())?;
        let (operation, expiry, is_new) =
            (write.operation(), write.expiry, self.after.info().is_none());
        self.needs_same_expiry |= write.condition() > Condition::Exists;
        let command =
            build_write(write, ShardMemoryLimit::default()).map_err(|_| RespError::SYNTAX)?;
        let result = check_write(convert_reply(&self.after.write(&command)))?;
        if is_applied(result) {
            let keeps_expiry = expiry == Some(Expiry::KeepExpiry(true));
            self.is_written |= operation != Operation::Touch;
            if is_new || (matches!(operation, Operation::Put | Operation::Touch) && !keeps_expiry) {
                self.new_expiry = Some(expiry.filter(|_| !keeps_expiry));
            }
        }
        Ok(result)
    }

    /// Returns false if the value has changed since it was read.
    pub(super) async fn commit(&self, values: &Arc<Values>) -> RespResult<bool> {
        let Some(name) = &self.name else { return Ok(true) };
        let (mut writes, (version, expiry_ms)) = (self.list_effects(name), self.read_state);
        if writes.is_empty() {
            return Ok(true);
        }
        match (self.needs_same_expiry && version != 0, expiry_ms) {
            (false, _) => {}
            (true, 0) => writes[0].set_condition(Condition::NeverExpires),
            (true, at_ms) => {
                let mut check = ValueWrite::new(Operation::Touch, name.clone());
                check.expiry = Some(Expiry::ExpiresAtMs(at_ms));
                check.set_condition(Condition::ExpiresThen);
                writes.insert(0, check);
            }
        }
        writes[0].if_version = Some(version);
        check_value_len(writes.iter().map(|write| write.data.len()).sum())?;
        let result = match <[_; 1]>::try_from(writes) {
            Ok([write]) => values.write_value(write).await,
            Err(writes) => values.write_batch(writes).await,
        };
        Ok(check_write(result.map_err(from_status)?)?.outcome() != WriteOutcome::ConditionFailed)
    }

    /// The writes that turn the value that was read into the draft.
    fn list_effects(&self, name: &ValueRef) -> Vec<ValueWrite> {
        let expiry = self.new_expiry.unwrap_or(Some(Expiry::KeepExpiry(true)));
        let build = |operation| ValueWrite { expiry, ..ValueWrite::new(operation, name.clone()) };
        let (old, Some(new)) = (self.before.info(), self.after.info()) else {
            return Vec::from_iter(self.before.info().map(|_| build(Operation::Delete)));
        };
        let touch = self.new_expiry.map(|_| build(Operation::Touch));
        if !self.is_written {
            return Vec::from_iter(touch);
        }
        let kind: ValueKind = describe(&new, 0).kind();
        let with_data =
            |operation, data| ValueWrite { data, kind: kind.into(), ..build(operation) };
        let Some(fields) = new.fields() else {
            return vec![with_data(
                Operation::Put,
                self.after.string().cloned().unwrap_or_default(),
            )];
        };
        let Some(old) =
            old.as_ref().filter(|old| old.kind() == new.kind()).and_then(|it| it.fields())
        else {
            return vec![with_data(Operation::Put, fields.encode())];
        };
        let (mut changed, removed) = (fields.changed_since(&old), old.missing_in(&fields));
        if changed.is_empty() && removed.is_empty() {
            changed = Fields::from_iter(fields.iter().min_by_key(|(_, value)| value.len()));
        }
        // In this order, the value is never empty in between, which would delete it.
        let changes = [(Operation::SetFields, changed), (Operation::RemoveFields, removed)];
        let changes = changes.into_iter().filter(|(_, fields)| !fields.is_empty());
        changes
            .map(|(operation, fields)| with_data(operation, fields.encode()))
            .chain(touch)
            .collect()
    }
}

//! Executes steps on a copy of one value, and commits what they have changed (`docs/design/values.md`).
//!
//! The commit requires the version that was read. So the steps are atomic, and the log gets only their
//! effect.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_engine::{
    Expiry, FieldAction, Fields, ValueBatch, ValueCondition, ValueDraft, ValueKey, ValueOperation,
    ValueOutcome, ValueReply, WriteValue,
};
use switchboard_node::{DataSelection, StoreNode, ValueView, Values, data_len};

use crate::{
    RespError,
    results::{RespResult, check_value_len, check_write, is_applied},
    writes::build_touch,
};

#[derive(Clone, Default)]
pub(crate) struct KeyDraft {
    pub(crate) name: Option<ValueKey>,
    /// The version and the expiry that were read, or 0 and `None`.
    pub(crate) read_state: (u64, Option<u64>),
    before: ValueDraft,
    after: ValueDraft,
    /// The last expiry that a write has given to the value. A lifetime counts from the commit.
    new_expiry: Option<Expiry>,
    /// Whether a reply or a write depends on the expiry, which changes without a new version.
    pub(crate) needs_same_expiry: bool,
    /// Whether anything was written. Even the same bytes get a new version, which `WATCH` notices.
    is_written: bool,
}

impl KeyDraft {
    pub(crate) async fn load(store: &StoreNode, name: Option<ValueKey>) -> RespResult<Self> {
        let Some(name) = name else { return Ok(Self::default()) };
        let value = store.values.get_value(&name).await?;
        let read_state = value.as_ref().map_or((0, None), |it| (it.version, it.expires_at_ms));
        let date_ms = store.replicas.meta().date_now_ms();
        let before = match value {
            None => ValueDraft::empty(date_ms),
            Some(value) => {
                // The time of the leader, by which the value was still alive.
                let now_ms =
                    value.expires_at_ms.map_or(date_ms, |at_ms| at_ms.saturating_sub(value.ttl_ms));
                ValueDraft::of_value(value.into_value(&name)?, now_ms)
            }
        };
        Ok(Self { name: Some(name), read_state, after: before.clone(), before, ..Self::default() })
    }

    /// Answers a read of the key as the store would.
    pub(crate) fn read(&self, selection: &DataSelection) -> Option<ValueView> {
        let (info, now_ms) = (self.after.info()?, self.after.now_ms());
        Some(match self.after.string() {
            Some(data) => {
                ValueView { data: data.clone(), ..ValueView::without_data(&info, now_ms) }
            }
            None => ValueView::of_fields(&info, now_ms, selection),
        })
    }

    /// The value, which has to be a string.
    pub(crate) fn string(&self) -> RespResult<Option<Bytes>> {
        match (self.after.string(), self.after.info()) {
            (None, Some(_)) => Err(RespError::WRONG_TYPE),
            (data, _) => Ok(data.cloned()),
        }
    }

    /// Makes a write as the store would. Its only condition on the version is that there is none.
    pub(crate) fn write(&mut self, write: &WriteValue) -> RespResult<ValueReply> {
        check_value_len(data_len(write))?;
        let is_new = self.after.info().is_none();
        self.needs_same_expiry |=
            !matches!(write.condition, ValueCondition::Always | ValueCondition::Exists);
        let result = check_write(Ok(self.after.write(write)))?;
        if is_applied(result) {
            self.is_written |= write.operation != ValueOperation::Touch;
            let sets_expiry = matches!(
                write.operation,
                ValueOperation::Put(_)
                    | ValueOperation::Fields(_, FieldAction::Put, _)
                    | ValueOperation::Touch
            );
            match write.expiry {
                Expiry::Keep if is_new => self.new_expiry = Some(Expiry::Never),
                Expiry::Keep => {}
                expiry if is_new || sets_expiry => self.new_expiry = Some(expiry),
                _ => {}
            }
        }
        Ok(result)
    }

    /// Returns false if the value has changed since it was read.
    pub(crate) async fn commit(&self, values: &Arc<Values>) -> RespResult<bool> {
        let Some(name) = &self.name else { return Ok(true) };
        let (mut writes, (version, expiry_ms)) = (self.list_effects(name), self.read_state);
        if writes.is_empty() {
            return Ok(true);
        }
        match (self.needs_same_expiry && version != 0, expiry_ms) {
            (false, _) => {}
            (true, None) => writes[0].condition = ValueCondition::NeverExpires,
            (true, Some(at_ms)) => {
                let mut check = build_touch(name.clone(), Expiry::AtMs(at_ms));
                check.condition = ValueCondition::ExpiresThen;
                writes.insert(0, check);
            }
        }
        writes[0].if_version = Some(version);
        check_value_len(writes.iter().map(data_len).sum())?;
        let result = match <[_; 1]>::try_from(writes) {
            Ok([write]) => values.write_value(write).await,
            Err(writes) => values.write_batch(ValueBatch::new(writes)).await,
        };
        Ok(check_write(result)?.outcome != ValueOutcome::ConditionFailed)
    }

    /// The writes that turn the value that was read into the draft.
    fn list_effects(&self, name: &ValueKey) -> Vec<WriteValue> {
        let expiry = self.new_expiry.unwrap_or(Expiry::Keep);
        let build = |operation| WriteValue::new(name.clone(), operation, expiry);
        let (old, Some(new)) = (self.before.info(), self.after.info()) else {
            return Vec::from_iter(self.before.info().map(|_| build(ValueOperation::Delete)));
        };
        let touch = self.new_expiry.map(|_| build(ValueOperation::Touch));
        if !self.is_written {
            return Vec::from_iter(touch);
        }
        let on_fields = |action, fields| build(ValueOperation::Fields(new.kind(), action, fields));
        let Some(fields) = new.fields() else {
            let data = self.after.string().cloned().unwrap_or_default();
            return vec![build(ValueOperation::Put(data))];
        };
        let Some(old) =
            old.as_ref().filter(|old| old.kind() == new.kind()).and_then(|it| it.fields())
        else {
            return vec![on_fields(FieldAction::Put, fields.into_owned())];
        };
        let (mut changed, removed) = (fields.changed_since(&old), old.missing_in(&fields));
        if changed.is_empty() && removed.is_empty() {
            changed = Fields::from_iter(fields.iter().min_by_key(|(_, value)| value.len()));
        }
        // In this order, the value is never empty in between, which would delete it.
        let changes = [(FieldAction::Set, changed), (FieldAction::Remove, removed)];
        let changes = changes.into_iter().filter(|(_, fields)| !fields.is_empty());
        changes.map(|(action, fields)| on_fields(action, fields)).chain(touch).collect()
    }
}

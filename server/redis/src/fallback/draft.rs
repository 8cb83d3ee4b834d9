//! Runs a step on a copy of one value, the *draft*, and commits what it has changed.
//!
//! The commit requires the version that was read. So it needs no executor.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use switchboard_engine::{
    Expiry, Fields, SortedSet,
    internal::{
        FieldAction, ValueBatch, ValueCondition, ValueDraft, ValueKey, ValueOperation,
        ValueOutcome, ValueReply, WriteValue,
    },
};
use switchboard_node::{DataSelection, KeyPlacement, NodeValues, StoreNode, ValueView, data_len};
use tokio::time::Instant;

use crate::{
    RespError,
    keyspace::{INTERRUPTED, Keyspace, ValueSource},
    limits::HOLD_MAX,
    results::{
        CONTENDED, RespResult, check_value_len, check_write, expect_sorted_set, is_applied,
        refuse_large_step, refuse_several_keys,
    },
    server::RespServer,
    step::{RespStep, ValueStamp},
};

pub(super) async fn run(server: &RespServer, step: &Arc<RespStep>) -> RespResult<Bytes> {
    let values = &server.store.values;
    let deadline = Instant::now() + HOLD_MAX;
    let mut name = step.list_names().into_iter().next();
    let mut conflicts = 0;
    while Instant::now() < deadline {
        let draft = KeyDraft::load(&server.store, name.clone(), conflicts).await?;
        let (mut draft, reply) = run_on_thread(server, step.clone(), draft).await?;
        match draft.other_key.take() {
            // A script may use another key than its first one.
            Some(other) if !draft.is_used => name = Some(other),
            Some(other) => return Err(refuse_second_key(values.key_placement(), step, &other)),
            None if draft.is_refused || draft.commit(values).await? => return Ok(reply),
            None => conflicts += 1,
        }
    }
    Err(CONTENDED)
}

async fn run_on_thread(
    server: &RespServer,
    step: Arc<RespStep>,
    mut draft: KeyDraft,
) -> RespResult<(KeyDraft, Bytes)> {
    let permit = server.script_threads.clone().acquire_owned().await;
    let reply_bytes_max = server.reply_bytes_max();
    let thread = tokio::task::spawn_blocking(move || {
        let mut reply = BytesMut::new();
        draft.is_refused = !step.run(&mut Keyspace::new(&mut draft, reply_bytes_max), &mut reply);
        drop(permit);
        (draft, reply.freeze())
    });
    thread.await.map_err(|error| RespError::new(format!("ERR {error}")))
}

fn refuse_second_key(placement: KeyPlacement, step: &RespStep, second: &ValueKey) -> RespError {
    if !placement.can_join(step.keys().chain([step.first_key(), second.key()])) {
        return refuse_several_keys(placement);
    }
    refuse_large_step(placement)
}

#[derive(Default)]
struct KeyDraft {
    name: Option<ValueKey>,
    is_used: bool,
    /// The first other key that the step has asked for.
    other_key: Option<ValueKey>,
    is_refused: bool,
    /// The Unix time of the step. No other step on this node has the same one.
    time_us: u64,
    read_stamp: ValueStamp,
    before: ValueDraft,
    after: ValueDraft,
    /// The last expiry that a write has given to the value. A lifetime counts from the commit.
    new_expiry: Option<Expiry>,
    /// Whether a reply or a write depends on the expiry, which changes without a new version.
    needs_same_expiry: bool,
    /// Whether anything was written. Even the same bytes get a new version, which `WATCH` notices.
    is_written: bool,
}

impl KeyDraft {
    async fn load(store: &StoreNode, name: Option<ValueKey>, conflicts: u32) -> RespResult<Self> {
        let date_ms = store.replicas.meta().date_now_ms();
        let Some(name) = name else {
            let time_us = store.replicas.meta().take_date_us();
            return Ok(Self { time_us, after: ValueDraft::empty(date_ms), ..Self::default() });
        };
        let value =
            store.values.get_selected(&name, &DataSelection::ForUpdate { conflicts }).await?;
        let read_stamp = ValueStamp::of(value.as_ref());
        let before = match value {
            None => ValueDraft::empty(date_ms),
            Some(value) => {
                // The time of the leader, by which the value was still alive.
                let now_ms =
                    value.expires_at_ms.map_or(date_ms, |at_ms| at_ms.saturating_sub(value.ttl_ms));
                ValueDraft::of_value(value.into_value(&name)?, now_ms)
            }
        };
        // Taken after the read, so that the times of a key's writes on this node rise.
        let time_us = store.replicas.meta().take_date_us();
        Ok(Self {
            name: Some(name),
            time_us,
            read_stamp,
            after: before.clone(),
            before,
            ..Self::default()
        })
    }

    fn check_key(&mut self, key: &ValueKey) -> RespResult<()> {
        if self.other_key.is_some() || self.name.as_ref() != Some(key) {
            self.other_key.get_or_insert_with(|| key.clone());
            return Err(INTERRUPTED);
        }
        self.is_used = true;
        Ok(())
    }

    /// Returns false if the value has changed since it was read.
    async fn commit(&self, values: &Arc<NodeValues>) -> RespResult<bool> {
        let Some(name) = &self.name else { return Ok(true) };
        let mut writes = self.list_effects(name);
        let ValueStamp { version, expires_at_ms, .. } = self.read_stamp;
        if writes.is_empty() {
            return Ok(true);
        }
        match (self.needs_same_expiry && version != 0, expires_at_ms) {
            (false, _) => {}
            (true, None) => writes[0].condition = ValueCondition::NeverExpires,
            (true, Some(at_ms)) => {
                let mut check =
                    WriteValue::new(name.clone(), ValueOperation::Touch, Expiry::AtMs(at_ms));
                check.condition = ValueCondition::ExpiresThen;
                writes.insert(0, check);
            }
        }
        writes[0].if_version = Some(version);
        if let Err(error) = check_value_len(writes.iter().map(data_len).sum()) {
            let placement = values.key_placement();
            // An executor would have taken more than one write can.
            return Err(if placement.has_large_steps {
                refuse_large_step(placement)
            } else {
                error
            });
        }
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
        let old = self.before.info();
        let Some(new) = self.after.info() else {
            return if old.is_some() { vec![build(ValueOperation::Delete)] } else { Vec::new() };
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
        let mut changed = fields.changed_since(&old);
        let removed = old.missing_in(&fields);
        if changed.is_empty() && removed.is_empty() {
            changed = Fields::from_iter(fields.iter().min_by_key(|(_, value)| value.len()));
        }
        // In this order, the value is never empty in between, which would delete it.
        let changes = [(FieldAction::Set, changed), (FieldAction::Remove, removed)];
        let changes = changes.into_iter().filter(|(_, fields)| !fields.is_empty());
        changes.map(|(action, fields)| on_fields(action, fields)).chain(touch).collect()
    }
}

impl ValueSource for KeyDraft {
    fn read(&mut self, key: &ValueKey, selection: &DataSelection) -> RespResult<Option<ValueView>> {
        self.check_key(key)?;
        self.needs_same_expiry |= *selection == DataSelection::Nothing;
        let now_ms = self.after.now_ms();
        Ok(self.after.info().map(|info| match self.after.string() {
            Some(data) => {
                ValueView { data: data.clone(), ..ValueView::without_data(&info, now_ms) }
            }
            None => ValueView::of_fields(&info, now_ms, selection),
        }))
    }

    fn read_sorted_set(&mut self, key: &ValueKey) -> RespResult<Option<SortedSet>> {
        self.check_key(key)?;
        self.after.info().as_ref().map(expect_sorted_set).transpose()
    }

    fn write(&mut self, write: &mut WriteValue) -> RespResult<ValueReply> {
        self.check_key(&write.key)?;
        let is_new = self.after.info().is_none();
        self.needs_same_expiry |=
            !matches!(write.condition, ValueCondition::Always | ValueCondition::Exists);
        let result = self.after.write(write);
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

    fn date_ms(&self) -> u64 {
        self.after.now_ms()
    }

    fn read_time_us(&mut self) -> u64 {
        self.time_us
    }
}

//! The part of [`crate::state_model`] for values: chooses writes, and predicts replies and reads.

use std::collections::BTreeMap;

use bytes::Bytes;
use switchboard_engine::{
    Expiry, ValueKind,
    internal::{
        Command, FieldAction, Position, Reply, Shard, ValueBatch, ValueCondition, ValueKey,
        ValueOperation, ValueOutcome, WriteValue,
        limits::{SMALL_VALUE_BYTES_MAX, VALUE_REPLY_LIFE_MS},
    },
};

use crate::{field_model, fuzz_replica::FuzzReplica, input::FuzzInput};

/// Users with namespaces. Without their lengths, some would be prefixes of others.
const SCOPES: [(&str, &str); 4] = [("", "ann"), ("ann", ""), ("ann", "a"), ("anna", "")];
const KEYS: [&str; 4] = ["", "a", "ab", "b"];
const TEXTS: [&str; 6] = ["", "7", "-1", "07", "text", "9223372036854775807"];
const CONDITIONS: [ValueCondition; 7] = [
    ValueCondition::ExpiresThen,
    ValueCondition::Exists,
    ValueCondition::Expires,
    ValueCondition::NeverExpires,
    ValueCondition::ExpiresEarlier,
    ValueCondition::ExpiresLater,
    ValueCondition::LivesLonger,
];
const NEVER: u64 = u64::MAX;

/// One of [`SCOPES`], and one of [`KEYS`].
type ModelName = ((&'static str, &'static str), &'static str);
/// Outcome, version and number.
type ModelReply = (ValueOutcome, u64, i64);

#[derive(Clone, Debug, PartialEq, Eq)]
struct ModelValue {
    kind: ValueKind,
    data: Bytes,
    version: u64,
    expires_at_ms: u64,
}

#[derive(Default)]
pub(crate) struct ValueModel {
    values: BTreeMap<ModelName, ModelValue>,
    /// For each request id: the highest sequence number, its reply, and when both are forgotten.
    replies: BTreeMap<[u8; 16], (u64, ModelReply, u64)>,
}

fn engine_key(((user, namespace), key): ModelName) -> ValueKey {
    ValueKey::new(user.as_bytes(), namespace.as_bytes(), key.as_bytes()).expect("short names")
}

fn choose_name(input: &mut FuzzInput<'_>) -> ModelName {
    let choice = usize::from(input.u8());
    (SCOPES[choice % SCOPES.len()], KEYS[choice / SCOPES.len() % KEYS.len()])
}

fn removes_several(write: &WriteValue) -> bool {
    matches!(write.operation, ValueOperation::DeleteAll | ValueOperation::Flush)
}

/// Commits a command. Returns its reply and its position.
fn propose(replica: &mut FuzzReplica, generation: u8, command: Command) -> (ModelReply, u64) {
    let Reply::Value(reply) = replica.propose_one(command) else { panic!("a write was refused") };
    let index = replica.shard.applied().expect("an entry was applied").index;
    let position = Position::new(generation, index, 0).expect("small numbers");
    ((reply.outcome, reply.version, reply.number), position.get())
}

impl ValueModel {
    /// Applies the write that the next seven bytes describe, and compares the replies.
    pub(crate) fn propose_write(
        &mut self,
        replica: &mut FuzzReplica,
        generation: u8,
        input: &mut FuzzInput<'_>,
    ) {
        let name = choose_name(input);
        let now_ms = replica.now_ms;
        let write = self.choose_write(name, now_ms, input);
        let command = Command::WriteValue(write.clone());
        if command.check().is_err() {
            assert!(removes_several(&write), "{write:?}");
            replica.propose_one(Command::Tick);
            return;
        }
        let (reply, position) = propose(replica, generation, command);
        let mut expected = self.apply_once(write.request, now_ms, |model| {
            let result = model.execute(name, &write, position, now_ms);
            let outcome = result.err().unwrap_or(ValueOutcome::Applied);
            (outcome, model.version_of(name, now_ms), result.unwrap_or(0))
        });
        // The number of shards is no part of the reply that is remembered.
        if matches!(write.operation, ValueOperation::Flush) {
            expected.2 = 1;
        }
        assert_eq!(reply, expected, "{write:?}");
    }

    /// Applies a batch of three writes, and compares the replies.
    pub(crate) fn propose_batch(
        &mut self,
        replica: &mut FuzzReplica,
        generation: u8,
        input: &mut FuzzInput<'_>,
    ) {
        let now_ms = replica.now_ms;
        let mut names = Vec::new();
        let mut batch = ValueBatch::new(Vec::new());
        for _ in 0..3 {
            let name = choose_name(input);
            let mut write = self.choose_write(name, now_ms, input);
            batch.request = write.request.take();
            if removes_several(&write) {
                write.operation = ValueOperation::Delete;
            }
            names.push(name);
            batch.writes.push(write);
        }
        let (reply, position) = propose(replica, generation, Command::WriteBatch(batch.clone()));
        let expected = self.apply_once(batch.request, now_ms, |model| {
            let before = model.values.clone();
            for (number, (name, write)) in (0..).zip(names.into_iter().zip(&batch.writes)) {
                let refusal = model.execute(name, write, position, now_ms).err();
                model.values.retain(|_, value| value.expires_at_ms > now_ms);
                if let Some(outcome) = refusal.filter(|it| *it != ValueOutcome::NotFound) {
                    model.values = before;
                    return (outcome, model.version_of(name, now_ms), number);
                }
            }
            (ValueOutcome::Applied, position, 0)
        });
        assert_eq!(reply, expected, "{batch:?}");
    }

    fn version_of(&self, name: ModelName, now_ms: u64) -> u64 {
        self.get(name, now_ms).map_or(0, |value| value.version)
    }

    fn choose_write(&self, name: ModelName, now_ms: u64, input: &mut FuzzInput<'_>) -> WriteValue {
        let operation = match (input.below(17), input.u8()) {
            (8..=11, n) => field_model::choose_operation(n),
            (12, _) => ValueOperation::Flush,
            (13.., n) => field_model::choose_sorted_set_operation(n),
            (0 | 1, n) => ValueOperation::Put(TEXTS[usize::from(n) % TEXTS.len()].into()),
            (2, n) => {
                ValueOperation::Put(vec![n; SMALL_VALUE_BYTES_MAX + usize::from(n % 3)].into())
            }
            (3 | 4, n) => ValueOperation::Increment(n.cast_signed().into()),
            (5, _) => ValueOperation::Touch,
            (6, _) => ValueOperation::Delete,
            _ => ValueOperation::DeleteAll,
        };
        let expiry = match (input.below(4), u64::from(input.u8()) * 100) {
            (0, _) => Expiry::Never,
            (1, _) => Expiry::Keep,
            (2, ms) => Expiry::AfterMs(ms),
            (_, ms) => Expiry::AtMs(now_ms + ms - 500),
        };
        let mut write = WriteValue::new(engine_key(name), operation, expiry);
        let choice = usize::from(input.u8());
        let request = input.u8();
        let version = self.values.get(&name).map_or(0, |value| value.version);
        write.if_version = [version, 0, version + 1].get(choice % 7).copied();
        write.condition = CONDITIONS.get(15 - choice / 16).copied().unwrap_or_default();
        write.request = (request % 4 < 2).then_some(([request % 2; 16], u64::from(request / 8)));
        write
    }

    fn apply_once(
        &mut self,
        request: Option<([u8; 16], u64)>,
        now_ms: u64,
        execute: impl FnOnce(&mut Self) -> ModelReply,
    ) -> ModelReply {
        self.values.retain(|_, value| value.expires_at_ms > now_ms);
        self.replies.retain(|_, (_, _, until_ms)| *until_ms > now_ms);
        if let Some((id, sequence)) = request
            && let Some(&(highest, reply, _)) = self.replies.get(&id)
            && sequence <= highest
        {
            return if sequence == highest { reply } else { (ValueOutcome::Superseded, 0, 0) };
        }
        let reply = execute(self);
        if let Some((id, sequence)) = request {
            self.replies.insert(id, (sequence, reply, now_ms + VALUE_REPLY_LIFE_MS));
        }
        reply
    }

    /// Returns the number of the reply.
    fn execute(
        &mut self,
        name: ModelName,
        write: &WriteValue,
        version: u64,
        now_ms: u64,
    ) -> Result<i64, ValueOutcome> {
        let old = self.values.get(&name).cloned();
        let old_ms = old.as_ref().map(|value| value.expires_at_ms);
        let expires_at_ms = match write.expiry {
            Expiry::AfterMs(ms) => now_ms + ms,
            Expiry::AtMs(ms) => ms,
            Expiry::Keep => old_ms.unwrap_or(NEVER),
            _ => NEVER,
        };
        let old_version = old.as_ref().map_or(0, |value| value.version);
        let has_version = write.if_version.is_none_or(|it| it == old_version);
        if !has_version || !holds(write.condition, old_ms, expires_at_ms) {
            return Err(ValueOutcome::ConditionFailed);
        }
        let existing = old.ok_or(ValueOutcome::NotFound);
        let mut sum = 0;
        let kind = ValueKind::String;
        let operation = match &write.operation {
            ValueOperation::RemoveRanks(ranks) => {
                let old = existing.as_ref().ok().filter(|old| old.kind == ValueKind::SortedSet);
                field_model::name_ranks(old.map_or(&[], |old| &old.data), ranks)
            }
            operation => operation.clone(),
        };
        let new = match &operation {
            ValueOperation::Put(data) => {
                ModelValue { kind, data: data.clone(), version, expires_at_ms }
            }
            ValueOperation::Touch => ModelValue { expires_at_ms, ..existing? },
            ValueOperation::Delete => ModelValue { expires_at_ms: 0, ..existing? },
            ValueOperation::Increment(_) if existing.as_ref().is_ok_and(|it| it.kind != kind) => {
                return Err(ValueOutcome::WrongKind);
            }
            ValueOperation::Fields(kind, action, given) => {
                let old = if *action == FieldAction::Put { None } else { existing.ok() };
                if old.as_ref().is_some_and(|old| old.kind != *kind) {
                    return Err(ValueOutcome::WrongKind);
                }
                let (old, expires_at_ms) =
                    old.map_or((Bytes::new(), expires_at_ms), |it| (it.data, it.expires_at_ms));
                let data;
                (data, sum) = field_model::change(&old, *action, given)?;
                let expires_at_ms = if data.is_empty() { 0 } else { expires_at_ms };
                ModelValue { kind: *kind, data, version, expires_at_ms }
            }
            ValueOperation::Flush => {
                self.values.retain(|(scope, _), _| *scope != name.0);
                return Ok(0);
            }
            ValueOperation::Increment(by) => {
                let text = existing.map_or(Bytes::from_static(b"0"), |value| value.data);
                let number = String::from_utf8_lossy(&text).parse::<i64>().ok();
                let number = number.filter(|it| it.to_string().as_bytes() == &text[..]);
                let number = number.ok_or(ValueOutcome::NotAnInteger)?;
                sum = number.checked_add(*by).ok_or(ValueOutcome::Overflow)?;
                let expires_at_ms = old_ms.unwrap_or(expires_at_ms);
                ModelValue { kind, data: sum.to_string().into(), version, expires_at_ms }
            }
            ValueOperation::DeleteAll => {
                let before = self.values.len();
                self.values.retain(|(scope, key), _| *scope != name.0 || !key.starts_with(name.1));
                return Ok((before - self.values.len()) as i64);
            }
            other => unreachable!("{other:?} is never chosen"),
        };
        self.values.insert(name, new);
        Ok(sum)
    }

    pub(crate) fn erase(&mut self, erased: &[u8]) {
        self.values.retain(|((user, _), _), _| user.as_bytes() != erased);
    }

    fn get(&self, name: ModelName, now_ms: u64) -> Option<&ModelValue> {
        self.values.get(&name).filter(|value| value.expires_at_ms > now_ms)
    }

    pub(crate) fn check_reads(&self, shard: &Shard, now_ms: u64) {
        for name in SCOPES.into_iter().flat_map(|scope| KEYS.map(|key| (scope, key))) {
            let load = |info| shard.load_value(info).expect("a readable value");
            let found =
                shard.find_value(&engine_key(name)).and_then(load).map(|value| ModelValue {
                    kind: value.info().kind(),
                    version: value.version(),
                    expires_at_ms: value.info().expires_at_ms().unwrap_or(NEVER),
                    data: Bytes::copy_from_slice(&value),
                });
            assert_eq!(found.as_ref(), self.get(name, now_ms), "{name:?}");
            if let Some((info, found)) = shard.find_value(&engine_key(name)).zip(found)
                && let Some(members) = info.sorted_set()
            {
                field_model::check_order(members, &found.data);
            }
        }
    }

    /// There are so few values that each entry frees all expired ones.
    pub(crate) fn check_scans(&self, shard: &Shard, now_ms: u64) {
        for scope in SCOPES {
            let live = KEYS.into_iter().filter(|key| self.get((scope, *key), now_ms).is_some());
            let live = Vec::from_iter(live.map(str::as_bytes));
            let prefix = engine_key((scope, ""));
            let page = shard.scan_values(&prefix, None, usize::MAX);
            let kept = page.values.iter().filter(|it| it.expires_at_log_time_ms() != Some(0));
            assert_eq!(Vec::from_iter(kept.map(|it| it.key())), live, "{scope:?}");
            // Flushed values are in the pages until the next entry frees them.
            if page.values.len() == live.len() {
                for key in KEYS {
                    let page = shard.scan_values(&prefix, Some(&engine_key((scope, key))), 1);
                    let mut rest = live.iter().filter(|it| **it > key.as_bytes());
                    assert_eq!(page.values.first().map(|it| it.key()), rest.next().copied());
                    assert_eq!(page.more, rest.next().is_some(), "{scope:?} after {key}");
                }
            }
            assert_eq!(shard.count_values(&prefix), live.len() as u64, "{scope:?}");
        }
    }
}

fn holds(condition: ValueCondition, old_ms: Option<u64>, new_ms: u64) -> bool {
    match (condition, old_ms) {
        (ValueCondition::Always, _)
        | (ValueCondition::Exists, Some(_))
        | (ValueCondition::NeverExpires, Some(NEVER)) => true,
        (ValueCondition::ExpiresEarlier, Some(old_ms)) => old_ms < new_ms,
        (ValueCondition::Expires, Some(old_ms)) => old_ms != NEVER,
        (ValueCondition::ExpiresLater, Some(old_ms)) => old_ms > new_ms && old_ms != NEVER,
        (ValueCondition::LivesLonger, Some(old_ms)) => old_ms > new_ms,
        (ValueCondition::ExpiresThen, Some(old_ms)) => old_ms == new_ms,
        _ => false,
    }
}

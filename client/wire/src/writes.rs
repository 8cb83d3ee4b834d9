//! Writes, batches and their replies. The memory limit of a write does not travel: its leader sets it.

use bytes::{Bytes, BytesMut};
use switchboard_api::v1::{
    self, ItemStatus, ValueWrite, WriteOutcome,
    value_write::{self, Condition, Operation},
    write_values_response,
};
use switchboard_engine::{
    Expiry, Fields,
    internal::{
        FieldAction, ValueBatch, ValueCondition, ValueOperation, ValueOutcome, ValueReply,
        WriteValue,
    },
};

use crate::values::{decode_key, decode_kind, encode_kind};

/// The keys and request ids of a message share allocations of this size.
const NAME_BUFFER_BYTES: usize = 1024;

const CONDITIONS: [(ValueCondition, Condition); 8] = [
    (ValueCondition::Always, Condition::Always),
    (ValueCondition::Exists, Condition::Exists),
    (ValueCondition::Expires, Condition::Expires),
    (ValueCondition::NeverExpires, Condition::NeverExpires),
    (ValueCondition::ExpiresEarlier, Condition::ExpiresEarlier),
    (ValueCondition::ExpiresLater, Condition::ExpiresLater),
    (ValueCondition::LivesLonger, Condition::LivesLonger),
    (ValueCondition::ExpiresThen, Condition::ExpiresThen),
];

const FIELD_ACTIONS: [(FieldAction, Operation); 5] = [
    (FieldAction::Put, Operation::Put),
    (FieldAction::Set, Operation::SetFields),
    (FieldAction::Add, Operation::AddFields),
    (FieldAction::Remove, Operation::RemoveFields),
    (FieldAction::Increment, Operation::IncrementField),
];

const OUTCOMES: [(ValueOutcome, WriteOutcome); 10] = [
    (ValueOutcome::Applied, WriteOutcome::Applied),
    (ValueOutcome::NotFound, WriteOutcome::NotFound),
    (ValueOutcome::ConditionFailed, WriteOutcome::ConditionFailed),
    (ValueOutcome::NotAnInteger, WriteOutcome::NotAnInteger),
    (ValueOutcome::Overflow, WriteOutcome::IntegerOverflow),
    (ValueOutcome::MemoryFull, WriteOutcome::MemoryFull),
    (ValueOutcome::UserFull, WriteOutcome::UserFull),
    (ValueOutcome::Superseded, WriteOutcome::Superseded),
    (ValueOutcome::WrongKind, WriteOutcome::WrongKind),
    (ValueOutcome::TooManyFields, WriteOutcome::TooManyFields),
];

fn encode_by<E: PartialEq + Copy, M: Copy>(table: &[(E, M)], wanted: E) -> Option<M> {
    table.iter().find_map(|&(decoded, encoded)| (decoded == wanted).then_some(encoded))
}

fn decode_by<E: Copy, M: PartialEq + Copy>(table: &[(E, M)], wanted: M) -> Option<E> {
    table.iter().find_map(|&(decoded, encoded)| (encoded == wanted).then_some(decoded))
}

/// `None` if the protocol lacks one of the writes.
pub fn encode_writes<'a>(
    writes: impl IntoIterator<Item = &'a WriteValue>,
) -> Option<Vec<ValueWrite>> {
    let mut names = BytesMut::with_capacity(NAME_BUFFER_BYTES);
    writes.into_iter().map(|write| encode_write(write, &mut names)).collect()
}

fn encode_write(write: &WriteValue, names: &mut BytesMut) -> Option<ValueWrite> {
    let mut copy = |bytes: &[u8]| {
        if bytes.is_empty() {
            return Bytes::new();
        }
        names.extend_from_slice(bytes);
        names.split().freeze()
    };
    let (user, namespace, key) = write.key.parts();
    let name = v1::ValueRef { key: copy(key), namespace: copy(namespace), user: copy(user) };
    let mut message = match &write.operation {
        ValueOperation::Put(data) => ValueWrite::put(name, data.clone()),
        ValueOperation::Increment(by) => ValueWrite::increment(name, *by),
        ValueOperation::Delete => ValueWrite::new(Operation::Delete, name),
        ValueOperation::Touch => ValueWrite::new(Operation::Touch, name),
        ValueOperation::DeleteAll => ValueWrite::new(Operation::DeleteAll, name),
        ValueOperation::Flush => ValueWrite::new(Operation::FlushShard, name),
        ValueOperation::DeleteRenamed => ValueWrite::new(Operation::DeleteRenamed, name),
        ValueOperation::Fields(kind, action, fields) => ValueWrite {
            kind: encode_kind(*kind).into(),
            data: fields.encode(),
            ..ValueWrite::new(encode_by(&FIELD_ACTIONS, *action)?, name)
        },
        _ => return None,
    };
    message.expiry = match write.expiry {
        Expiry::Never => None,
        Expiry::Keep => Some(value_write::Expiry::KeepExpiry(true)),
        Expiry::AfterMs(ms) => Some(value_write::Expiry::TtlMs(ms)),
        Expiry::AtMs(ms) => Some(value_write::Expiry::ExpiresAtMs(ms)),
        _ => return None,
    };
    message.if_version = write.if_version;
    message.set_condition(encode_by(&CONDITIONS, write.condition)?);
    if let Some((id, sequence)) = &write.request {
        message.request_id = copy(id);
        message.request_sequence = *sequence;
    }
    Some(message)
}

/// `None` if the key is missing or too long, or if the fields are damaged.
pub fn decode_write(message: ValueWrite) -> Option<WriteValue> {
    let key = decode_key(message.key.as_ref()?).ok()?;
    let condition = decode_by(&CONDITIONS, message.condition())?;
    let kind = message.kind();
    let operation = match message.operation() {
        Operation::Put if kind == v1::ValueKind::String => ValueOperation::Put(message.data),
        Operation::Delete => ValueOperation::Delete,
        Operation::Touch => ValueOperation::Touch,
        Operation::Increment => ValueOperation::Increment(message.by),
        Operation::DeleteAll => ValueOperation::DeleteAll,
        Operation::FlushShard => ValueOperation::Flush,
        Operation::DeleteRenamed => ValueOperation::DeleteRenamed,
        on_fields => {
            let action = decode_by(&FIELD_ACTIONS, on_fields)?;
            ValueOperation::Fields(decode_kind(kind), action, Fields::decode(&message.data)?)
        }
    };
    let expiry = match message.expiry {
        Some(value_write::Expiry::TtlMs(ms)) => Expiry::AfterMs(ms),
        Some(value_write::Expiry::ExpiresAtMs(ms)) => Expiry::AtMs(ms),
        Some(value_write::Expiry::KeepExpiry(true)) => Expiry::Keep,
        Some(value_write::Expiry::KeepExpiry(false)) | None => Expiry::Never,
    };
    let mut write = WriteValue::new(key, operation, expiry);
    write.if_version = message.if_version;
    write.condition = condition;
    write.request = message.request_id.first_chunk().map(|id| (*id, message.request_sequence));
    Some(write)
}

/// The first message carries the request id of the batch.
pub fn encode_batch(batch: &ValueBatch) -> Option<Vec<ValueWrite>> {
    let mut messages = encode_writes(&batch.writes)?;
    if let Some((id, sequence)) = &batch.request {
        let first = messages.first_mut()?;
        first.request_id = Bytes::copy_from_slice(id);
        first.request_sequence = *sequence;
    }
    Some(messages)
}

/// `None` unless there are writes, all valid and with one routing key.
pub fn decode_batch(messages: Vec<ValueWrite>) -> Option<ValueBatch> {
    if messages.windows(2).any(|pair| pair[0].routing_key() != pair[1].routing_key()) {
        return None;
    }
    let writes = messages.into_iter().map(decode_write).collect::<Option<_>>()?;
    let mut batch = ValueBatch::new(writes);
    batch.request = batch.writes.first_mut()?.request.take();
    Some(batch)
}

pub fn encode_reply(reply: ValueReply) -> write_values_response::Result {
    // A client of release 0.8.0 would take a new outcome for an unknown one.
    let has_too_many_expired = reply.outcome == ValueOutcome::TooManyExpired;
    let outcome = if has_too_many_expired { ValueOutcome::MemoryFull } else { reply.outcome };
    write_values_response::Result {
        status: ItemStatus::Ok.into(),
        outcome: encode_by(&OUTCOMES, outcome).unwrap_or(WriteOutcome::NoOutcome).into(),
        version: reply.version,
        number: reply.number,
        has_too_many_expired,
    }
}

/// `None` if the write has no outcome. The status of `result` then says why.
pub fn decode_reply(result: write_values_response::Result) -> Option<ValueReply> {
    let outcome = decode_by(&OUTCOMES, result.outcome())?;
    let outcome = if result.has_too_many_expired { ValueOutcome::TooManyExpired } else { outcome };
    Some(ValueReply::from_remote(outcome, result.version, result.number))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list_all<T: TryFrom<i32>>() -> impl Iterator<Item = T> {
        (0..).map_while(|number| T::try_from(number).ok())
    }

    #[test]
    fn every_operation_and_condition_of_the_protocol_survives_a_round_trip() {
        let name = v1::ValueRef { key: "k".into(), namespace: "n".into(), user: "u".into() };
        for operation in list_all::<Operation>() {
            for condition in list_all::<Condition>() {
                let mut message = ValueWrite::new(operation, name.clone()).expecting_version(7);
                message.set_condition(condition);
                message.expiry = Some(value_write::Expiry::TtlMs(5));
                message.request_id = vec![1; 16].into();
                message.request_sequence = 3;
                let batch = decode_batch(vec![message.clone()]).unwrap();
                assert_eq!(encode_batch(&batch), Some(vec![message.clone()]));
                let write = decode_write(message.clone()).unwrap();
                assert_eq!(encode_writes([&write]), Some(vec![message]));
            }
        }
    }

    #[test]
    fn too_many_expired_values_look_like_full_memory_to_an_older_client() {
        let result = encode_reply(ValueReply::from_remote(ValueOutcome::TooManyExpired, 0, 0));
        assert_eq!(result.outcome(), WriteOutcome::MemoryFull);
        assert_eq!(decode_reply(result).unwrap().outcome, ValueOutcome::TooManyExpired);
    }

    #[test]
    fn every_outcome_of_the_protocol_survives_a_round_trip() {
        for outcome in list_all::<WriteOutcome>().skip(1) {
            let mut result = write_values_response::Result { version: 4, ..Default::default() };
            result.set_status(ItemStatus::Ok);
            result.set_outcome(outcome);
            assert_eq!(decode_reply(result).map(encode_reply), Some(result));
        }
    }
}

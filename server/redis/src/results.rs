//! Turns the results of the store into replies and errors.

use switchboard_api::limits::VALUE_BYTES_MAX;
use switchboard_engine::{
    Fields, SortedSet, ValueInfo, ValueKind, ValueLimitError,
    internal::{FieldAction, KeyRouting, ValueOperation, ValueOutcome, ValueReply},
};
use switchboard_node::{KeyPlacement, ValueCallError, ValueResult, ValueView};
use switchboard_raft::limits::STEP_REPLY_BYTES_MAX;

use crate::{
    RespError, RespReply,
    limits::{RESP_STEP_KEYS_MAX, RESP_STEP_READ_BYTES_MAX},
};

pub(crate) type RespResult<T = RespReply> = Result<T, RespError>;

pub(crate) const MEMORY_FULL: RespError =
    RespError::fixed("OOM command not allowed when used memory > 'maxmemory'.");
pub(crate) const TOO_MANY_EXPIRED: RespError = RespError::fixed(
    "OOM too many expired values of this database wait for a worker: take and acknowledge them",
);
pub(crate) const CONTENDED: RespError =
    RespError::fixed("TRYAGAIN other clients keep changing this value");
pub(crate) const WHOLE_DATABASE: RespError = RespError::fixed(
    "CROSSSLOT a script or a watched transaction cannot list, count or flush a database: nothing \
     was written",
);
pub(crate) const DATABASE_IN_TRANSACTION: RespError = RespError::fixed(
    "ERR a transaction with KEYS, SCAN, DBSIZE or a flush cannot be atomic if it has another command \
     on keys: nothing was written. Send the commands without MULTI (transaction=False in redis-py)",
);

/// For a step whose keys cannot be atomic together.
pub(crate) fn refuse_several_keys(placement: KeyPlacement) -> RespError {
    let reason = if placement.routing == KeyRouting::HashTag {
        "CROSSSLOT with several shards, the keys of a step must be declared and have one {tag}"
    } else {
        "CROSSSLOT this cluster has several shards and no hash tags, so a step can use only one key"
    };
    RespError::new(format!("{reason}: nothing was written"))
}

/// For a step whose keys could be atomic together, but which no executor takes.
pub(crate) fn refuse_large_step(placement: KeyPlacement) -> RespError {
    // Rounded down to half a MiB.
    let change_mib = (placement.step_bytes_max() >> 19) as f64 / 2.0;
    let read_mib = RESP_STEP_READ_BYTES_MAX >> 20;
    let reply_mib = STEP_REPLY_BYTES_MAX >> 20;
    RespError::new(format!(
        "ERR the step is too large to be atomic, or its leader is embedded in a program: it can \
         change {change_mib} MiB, use {RESP_STEP_KEYS_MAX} keys, read {read_mib} MiB and return \
         {reply_mib} MiB. Nothing was written. Send smaller steps, or a pipeline without MULTI \
         (transaction=False in redis-py)"
    ))
}

pub(crate) fn check_value_len(len: usize) -> RespResult<()> {
    let limit =
        || format!("ERR the value is too large: one write has at most {VALUE_BYTES_MAX} bytes");
    if len <= VALUE_BYTES_MAX { Ok(()) } else { Err(RespError::new(limit())) }
}

impl From<ValueCallError> for RespError {
    fn from(error: ValueCallError) -> Self {
        // Clients repeat a command after TRYAGAIN by themselves.
        let can_repeat = error.is_unavailable() && !error.may_have_taken_effect();
        let kind = if can_repeat { "TRYAGAIN" } else { "ERR" };
        Self::new(format!("{kind} {error}"))
    }
}

impl From<ValueLimitError> for RespError {
    fn from(ValueLimitError { what, length, max, .. }: ValueLimitError) -> Self {
        Self::new(format!("ERR `{what}` has {length} bytes: must have 0 to {max}"))
    }
}

/// A missing value has any kind.
pub(crate) fn expect_kind(
    value: Option<ValueView>,
    kind: ValueKind,
) -> RespResult<Option<ValueView>> {
    match value {
        Some(value) if value.kind != kind => Err(RespError::WRONG_TYPE),
        value => Ok(value),
    }
}

pub(crate) fn expect_sorted_set(info: &ValueInfo) -> RespResult<SortedSet> {
    info.sorted_set().cloned().ok_or(RespError::WRONG_TYPE)
}

pub(crate) fn is_applied(result: ValueReply) -> bool {
    result.outcome == ValueOutcome::Applied
}

pub(crate) fn count_applied(result: ValueReply) -> RespReply {
    RespReply::Integer(is_applied(result).into())
}

/// A missing value or a failed condition is no error. Nor is a failed increment, whose text depends on
/// the command.
pub(crate) fn check_write(result: ValueResult<ValueReply>) -> RespResult<ValueReply> {
    let reply = match result {
        // A command may make several writes, of which an earlier one has taken effect.
        Err(ValueCallError::NoLeader) => Err(ValueCallError::OutcomeUnknown),
        result => result,
    }?;
    Err(match reply.outcome {
        ValueOutcome::Applied
        | ValueOutcome::NotFound
        | ValueOutcome::ConditionFailed
        | ValueOutcome::NotAnInteger => return Ok(reply),
        ValueOutcome::WrongKind => RespError::WRONG_TYPE,
        ValueOutcome::Overflow => RespError::new("ERR increment or decrement would overflow"),
        ValueOutcome::MemoryFull => MEMORY_FULL,
        ValueOutcome::TooManyExpired => TOO_MANY_EXPIRED,
        ValueOutcome::TooManyFields => {
            RespError::new("ERR the hash or the set would be larger than 8 MiB")
        }
        _ => ValueCallError::OutcomeUnknown.into(),
    })
}

/// As `TYPE` names it.
pub(crate) fn name_kind(kind: ValueKind) -> &'static str {
    match kind {
        ValueKind::Hash => "hash",
        ValueKind::Set => "set",
        ValueKind::SortedSet => "zset",
        _ => "string",
    }
}

/// A missing value has no fields.
pub(crate) fn decode_fields(value: Option<ValueView>, kind: ValueKind) -> RespResult<Fields> {
    let data = expect_kind(value, kind)?.map(|it| it.data).unwrap_or_default();
    Fields::decode(&data).ok_or(RespError::new("ERR the fields of the value are damaged"))
}

/// The operation that writes a copy of `value`, which has all its data.
pub(crate) fn build_copy(value: ValueView) -> RespResult<ValueOperation> {
    Ok(match value.kind {
        ValueKind::String => ValueOperation::Put(value.data),
        kind => ValueOperation::Fields(kind, FieldAction::Put, decode_fields(Some(value), kind)?),
    })
}

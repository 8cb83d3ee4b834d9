//! Turns the results of the store into replies and errors.

use switchboard_api::{
    limits::VALUE_BYTES_MAX,
    v1::{ItemStatus, StoredValue, ValueKind, WriteOutcome},
};
use switchboard_redis::{RespError, RespReply};
use tonic::{Code, Status};

use crate::data::values::write::WriteResult;

pub(super) type RespResult<T = RespReply> = Result<T, RespError>;

pub(super) fn check_value_len(len: usize) -> RespResult<()> {
    let limit =
        || format!("ERR the value is too large: one write has at most {VALUE_BYTES_MAX} bytes");
    if len <= VALUE_BYTES_MAX { Ok(()) } else { Err(RespError::new(limit())) }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn from_status(status: Status) -> RespError {
    let kind = if status.code() == Code::Unavailable { "TRYAGAIN" } else { "ERR" };
    RespError::new(format!("{kind} {}", status.message()))
}

/// A missing value has any kind.
pub(super) fn expect_kind(
    value: Option<StoredValue>,
    kind: ValueKind,
) -> RespResult<Option<StoredValue>> {
    match value {
        Some(value) if value.kind() != kind => Err(RespError::WRONG_TYPE),
        value => Ok(value),
    }
}

/// `if_other` replies for another kind of value.
pub(super) fn reply_with_string(
    value: Option<StoredValue>,
    if_other: fn() -> RespResult,
) -> RespResult {
    match expect_kind(value, ValueKind::String) {
        Ok(value) => Ok(RespReply::Bulk(value.map(|it| it.data))),
        Err(_) => if_other(),
    }
}

pub(super) fn is_applied(result: WriteResult) -> bool {
    result.outcome() == WriteOutcome::Applied
}

pub(super) fn count_applied(result: WriteResult) -> RespReply {
    RespReply::Integer(is_applied(result).into())
}

/// A missing value or a failed condition is no error. Nor is a failed increment, whose text depends on
/// the command.
pub(super) fn check_write(result: WriteResult) -> RespResult<WriteResult> {
    Err(match (result.outcome(), result.refusal()) {
        (WriteOutcome::ConditionFailed | WriteOutcome::NotAnInteger, _) | (_, None) => {
            return Ok(result);
        }
        (WriteOutcome::WrongKind, _) => RespError::WRONG_TYPE,
        (WriteOutcome::IntegerOverflow, _) => {
            RespError::new("ERR increment or decrement would overflow")
        }
        (WriteOutcome::MemoryFull, _) => {
            RespError::new("OOM command not allowed when used memory > 'maxmemory'.")
        }
        (WriteOutcome::NoOutcome, _) if result.status() == ItemStatus::TooLarge => {
            RespError::new("ERR the changes are too large for one write")
        }
        (_, Some(why)) => RespError::new(format!("ERR {why}")),
    })
}

/// As `TYPE` names it.
pub(super) fn name_kind(kind: ValueKind) -> &'static str {
    match kind {
        ValueKind::String => "string",
        ValueKind::Hash => "hash",
        ValueKind::Set => "set",
    }
}

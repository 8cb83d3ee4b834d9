//! The work that a command leaves for the pipeline.

use futures::future::BoxFuture;
use switchboard_api::v1::{StoredValue, ValueRef, ValueWrite, WriteOutcome, write_values_response};

use super::replies::{RespError, RespReply};

pub(super) type WriteResult = write_values_response::Result;
pub(super) type RespResult<T = RespReply> = Result<T, RespError>;

pub(super) enum RespStep {
    Reply(RespReply),
    /// Replies with the value.
    Get(ValueRef),
    /// Reads all but the data.
    Inspect(ValueRef, fn(Option<StoredValue>) -> RespReply),
    Write(ValueWrite, fn(WriteResult) -> RespReply),
    /// Adds up the integers of this many further steps, and replies with the sum.
    Sum(usize),
    /// Runs by itself, after all earlier steps.
    Run(BoxFuture<'static, RespResult>),
    /// Says whether later replies are in RESP3.
    Protocol(bool),
}

pub(super) fn is_applied(result: WriteResult) -> bool {
    result.outcome() == WriteOutcome::Applied
}

pub(super) fn count_applied(result: WriteResult) -> RespReply {
    RespReply::Integer(is_applied(result).into())
}

/// A missing value or a failed condition is no error.
pub(super) fn check_write(result: WriteResult) -> RespResult<WriteResult> {
    Err(match (result.outcome(), result.refusal()) {
        (WriteOutcome::ConditionFailed, _) | (_, None) => return Ok(result),
        (WriteOutcome::NotAnInteger, _) => RespError::NOT_AN_INTEGER,
        (WriteOutcome::IntegerOverflow, _) => {
            RespError::new("ERR increment or decrement would overflow")
        }
        (WriteOutcome::MemoryFull, _) => {
            RespError::new("OOM command not allowed when used memory > 'maxmemory'.")
        }
        (_, Some(why)) => RespError::new(format!("ERR {why}")),
    })
}

//! Checks of requests for values.

use super::{ValidationError, check_length};
use crate::{
    limits,
    v1::{
        ValueRef, ValueWrite,
        value_write::{Condition, Expiry, Operation},
    },
};

/// Checks the name of a value, or a prefix.
pub fn value_ref(name: &ValueRef) -> Result<(), ValidationError> {
    check_length("user", &name.user, 0, limits::USER_BYTES_MAX)?;
    check_length("namespace", &name.namespace, 0, limits::NAMESPACE_BYTES_MAX)?;
    check_length("key", &name.key, 0, limits::VALUE_KEY_BYTES_MAX)
}

/// Checks an item of `ValueService.Write`.
pub fn value_write(write: &ValueWrite) -> Result<(), ValidationError> {
    let invalid = |problem| Err(ValidationError::ValueWrite { problem });
    let Some(key) = &write.key else { return invalid("`key` is missing") };
    value_ref(key)?;
    if write.data.len() > limits::VALUE_BYTES_MAX {
        return Err(ValidationError::ValueTooLarge { length: write.data.len() });
    }
    if !write.request_id.is_empty() {
        let length = limits::MESSAGE_ID_BYTES;
        check_length("request_id", &write.request_id, length, length)?;
    }
    let unknown = |field, value| ValidationError::UnknownValue { field, value };
    let operation =
        Operation::try_from(write.operation).map_err(|it| unknown("operation", it.0))?;
    let condition =
        Condition::try_from(write.condition).map_err(|it| unknown("condition", it.0))?;
    let has_condition = write.if_version.is_some() || condition != Condition::Always;
    if operation == Operation::DeleteAll && (has_condition || key.user.is_empty()) {
        return invalid("deleting all values needs a user, and takes no condition");
    }
    if matches!(write.expiry, Some(Expiry::TtlMs(0) | Expiry::ExpiresAtMs(0))) {
        return invalid("the expiry is 0: leave it out for a value that never expires");
    }
    Ok(())
}

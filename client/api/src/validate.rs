//! Checks of requests. The gateway checks device frames, the chat process checks the items of a
//! Route stream, and the store checks batches.
//!
//! A failed check returns a [`ValidationError`]. The server decides what fails: either one item,
//! with [`ValidationError::status`], or the whole request, as `INVALID_ARGUMENT` with
//! [`ValidationError::reason`].
//!
//! [`ttl_ms`], [`window`], [`page_messages`] and [`page_bytes`] do not fail: they replace a value
//! that is out of range, as the protocol specifies.

mod device_frames;
mod store_requests;
#[cfg(test)]
mod tests;

pub use self::{
    device_frames::{
        ack, hello, read, relayed_item, route_receipts, route_send, send, signal, window,
    },
    store_requests::{
        access_change, ack_item, api_key_name, claim_item, claim_keys, deadline, enqueue_item,
        enqueue_request, items, page_bytes, page_messages, publish_keys, purge_reason, register,
        release_item, remove_device, report, request_bytes, request_id, ttl_ms, value_batch,
        value_ref, value_write,
    },
};
use crate::{
    limits, reasons,
    v1::{DeviceRef, ItemStatus},
};

/// Why a request or one of its items is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValidationError {
    /// A device reference is missing.
    #[error("`{field}` is missing")]
    DeviceMissing {
        /// The name of the field.
        field: &'static str,
    },
    /// A user id is empty or too long.
    #[error("user id has {length} bytes: must have 1 to {}", limits::USER_BYTES_MAX)]
    UserLength {
        /// The value in the request.
        length: usize,
    },
    /// A device number is out of range.
    #[error(
        "invalid device number {device}: must be 1 to {}, or 0 for the recipient of a send",
        limits::DEVICE_MAX
    )]
    DeviceRange {
        /// The value in the request.
        device: u32,
    },
    /// A message id does not have 16 bytes.
    #[error("message id has {length} bytes: must have {}", limits::MESSAGE_ID_BYTES)]
    MessageIdLength {
        /// The value in the request.
        length: usize,
    },
    /// A message with `to_own_devices` has an id that is not a UUIDv7, so no id can be derived for
    /// its copy.
    #[error("message id is not a UUIDv7, which `to_own_devices` requires")]
    NoCopyId,
    /// A message from a user to the same user has an id that is reserved for copies.
    #[error("message id is a UUID of version 15, which is reserved for copies: use a UUIDv7")]
    CopyId,
    /// A body is too large.
    #[error("body has {length} bytes: the limit is {}", limits::BODY_BYTES_MAX)]
    BodyTooLarge {
        /// The value in the request.
        length: usize,
    },
    /// The body of a signal is too large.
    #[error("signal has {length} bytes: the limit is {}", limits::SIGNAL_BYTES_MAX)]
    SignalTooLarge {
        /// The value in the request.
        length: usize,
    },
    /// The published keys are too large.
    #[error("published keys have {length} bytes: the limit is {}", limits::BODY_BYTES_MAX)]
    KeysTooLarge {
        /// The value in the request.
        length: usize,
    },
    /// The new list of the user's devices is missing.
    #[error("`device_list` is missing: add the list without the removed device")]
    DeviceListMissing,
    /// A list is too long.
    #[error("`{field}` has {count} entries: the limit is {max}")]
    TooMany {
        /// The name of the list.
        field: &'static str,
        /// The value in the request.
        count: usize,
        /// The largest valid value.
        max: usize,
    },
    /// A list is empty.
    #[error("`{field}` is empty: name at least one entry")]
    Empty {
        /// The name of the list.
        field: &'static str,
    },
    /// A text is empty or too long.
    #[error("`{field}` has {length} bytes: must have {}", describe_range(*min, *max))]
    TextLength {
        /// The name of the field.
        field: &'static str,
        /// The value in the request.
        length: usize,
        /// The smallest valid value.
        min: usize,
        /// The largest valid value.
        max: usize,
    },
    /// A text has a control character.
    #[error("`{field}` has a control character at byte {position}: remove it")]
    ControlCharacter {
        /// The name of the field.
        field: &'static str,
        /// The byte offset of the character.
        position: usize,
    },
    /// A request is too large.
    #[error("request has {length} bytes: the limit is {}", limits::REQUEST_BYTES_MAX)]
    RequestTooLarge {
        /// The value in the request.
        length: usize,
    },
    /// The user id is reserved: no device can log in as this user or send to it.
    #[error("the user id `switchboard:system` is reserved: use another one")]
    ReservedUser,
    /// An enum field has an unknown value.
    #[error("unknown value {value} for `{field}`")]
    UnknownValue {
        /// The name of the field.
        field: &'static str,
        /// The value in the request.
        value: i32,
    },
    /// A user names themselves in an access list or a report.
    #[error("both user ids are the same: name another user")]
    SameUser,
    /// A device has set a field that only the back end may set.
    #[error("`{field}` cannot be changed by a device: use the HTTP API")]
    BackEndOnly {
        /// The name of the field.
        field: &'static str,
    },
    /// A budget factor is out of range.
    #[error("invalid budget factor {factor}: must be 1 to {}", limits::BUDGET_FACTOR_MAX)]
    BudgetFactor {
        /// The value in the request.
        factor: u32,
    },
    /// A value is too large.
    #[error("value has {length} bytes: the limit is {}", limits::VALUE_BYTES_MAX)]
    ValueTooLarge {
        /// The value in the request.
        length: usize,
    },
    /// The fields of a write do not fit together.
    #[error("{problem}")]
    ValueWrite {
        /// What is wrong.
        problem: &'static str,
    },
    /// The claim of a tab names a device or two tabs, or the number is out of range.
    #[error(
        "invalid shared connection: the device must be 0, and either `tab_number` or \
         `resumed_tab_number` 2 to 65535"
    )]
    InvalidTab,
    /// The time for an acknowledgement is out of range.
    #[error(
        "invalid `ack_within_ms` {ack_within_ms}: must be 1 to {} (30 days)",
        limits::DEADLINE_MS_MAX
    )]
    DeadlineRange {
        /// The value in the request.
        ack_within_ms: u64,
    },
    /// A message has a note, but no deadline.
    #[error("`note` needs a deadline: set `ack_within_ms`, or leave the note out")]
    NoteWithoutDeadline,
    /// A message has a deadline, and a kind with which a node of release 0.8.0 would drop it.
    #[error("invalid `kind` for a message with `ack_within_ms`: must be CONTENT_WITH_DEADLINE")]
    DeadlineKind,
    /// A call for values names the namespace of deadlines.
    #[error(
        "the namespace `switchboard.unacknowledged` is reserved for the deadlines of messages: use \
         another one"
    )]
    ReservedNamespace,
}

impl ValidationError {
    /// The status for an item with this error.
    #[must_use]
    pub fn status(&self) -> ItemStatus {
        match self {
            Self::BodyTooLarge { .. }
            | Self::SignalTooLarge { .. }
            | Self::KeysTooLarge { .. }
            | Self::ValueTooLarge { .. }
            | Self::RequestTooLarge { .. } => ItemStatus::TooLarge,
            _ => ItemStatus::Invalid,
        }
    }

    /// The `reason` for a `google.rpc.ErrorInfo` with this error.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::DeviceMissing { .. } => reasons::DEVICE_MISSING,
            Self::UserLength { .. } => reasons::USER_LENGTH,
            Self::DeviceRange { .. } => reasons::DEVICE_RANGE,
            Self::MessageIdLength { .. } => reasons::MESSAGE_ID_LENGTH,
            Self::NoCopyId => reasons::NO_COPY_ID,
            Self::CopyId => reasons::COPY_ID,
            Self::BodyTooLarge { .. } | Self::SignalTooLarge { .. } => reasons::BODY_TOO_LARGE,
            Self::KeysTooLarge { .. } => reasons::KEYS_TOO_LARGE,
            Self::DeviceListMissing => reasons::DEVICE_LIST_MISSING,
            Self::TooMany { .. } => reasons::TOO_MANY_ITEMS,
            Self::Empty { .. } => reasons::EMPTY_LIST,
            Self::TextLength { .. } => reasons::TEXT_LENGTH,
            Self::ControlCharacter { .. } => reasons::CONTROL_CHARACTER,
            Self::RequestTooLarge { .. } => reasons::REQUEST_TOO_LARGE,
            Self::ReservedUser => reasons::RESERVED_USER,
            Self::UnknownValue { .. } => reasons::UNKNOWN_VALUE,
            Self::SameUser => reasons::SAME_USER,
            Self::BackEndOnly { .. } => reasons::BACK_END_ONLY,
            Self::BudgetFactor { .. } => reasons::BUDGET_FACTOR,
            Self::ValueTooLarge { .. } => reasons::VALUE_TOO_LARGE,
            Self::ValueWrite { .. } => reasons::INVALID_WRITE,
            Self::InvalidTab => reasons::INVALID_TAB,
            Self::DeadlineRange { .. } | Self::NoteWithoutDeadline | Self::DeadlineKind => {
                reasons::INVALID_DEADLINE
            }
            Self::ReservedNamespace => reasons::RESERVED_NAMESPACE,
        }
    }
}

/// Checks a user id: 1 to 64 bytes.
pub fn user(user: &[u8]) -> Result<(), ValidationError> {
    match user.len() {
        1..=limits::USER_BYTES_MAX => Ok(()),
        length => Err(ValidationError::UserLength { length }),
    }
}

/// Checks a reference to one device: its number is at least 1.
pub fn device<'a>(
    field: &'static str,
    device: Option<&'a DeviceRef>,
) -> Result<&'a DeviceRef, ValidationError> {
    let device = destination(field, device)?;
    if device.device == 0 {
        return Err(ValidationError::DeviceRange { device: 0 });
    }
    Ok(device)
}

/// Checks the recipient of a send: one device, or number 0 for all devices of the user.
pub fn destination<'a>(
    field: &'static str,
    device: Option<&'a DeviceRef>,
) -> Result<&'a DeviceRef, ValidationError> {
    let device = device.ok_or(ValidationError::DeviceMissing { field })?;
    user(&device.user)?;
    if device.device > limits::DEVICE_MAX {
        return Err(ValidationError::DeviceRange { device: device.device });
    }
    Ok(device)
}

/// Checks a message id: exactly 16 bytes.
pub fn message_id(id: &[u8]) -> Result<[u8; limits::MESSAGE_ID_BYTES], ValidationError> {
    id.try_into().map_err(|_| ValidationError::MessageIdLength { length: id.len() })
}

/// Checks a body: at most 64 KiB.
pub fn body(body: &[u8]) -> Result<(), ValidationError> {
    if body.len() > limits::BODY_BYTES_MAX {
        return Err(ValidationError::BodyTooLarge { length: body.len() });
    }
    Ok(())
}

/// Checks a push token: at most 4,096 bytes without control characters.
pub fn push_token(token: &str) -> Result<(), ValidationError> {
    check_length("push_token", token, 0, limits::PUSH_TOKEN_BYTES_MAX)?;
    check_no_control_characters("push_token", token)
}

/// Checks that a list has at most `max` entries.
pub fn at_most(field: &'static str, count: usize, max: usize) -> Result<(), ValidationError> {
    if count > max {
        return Err(ValidationError::TooMany { field, count, max });
    }
    Ok(())
}

fn describe_range(min: usize, max: usize) -> String {
    if min == max { min.to_string() } else { format!("{min} to {max}") }
}

fn check_length(
    field: &'static str,
    text: impl AsRef<[u8]>,
    min: usize,
    max: usize,
) -> Result<(), ValidationError> {
    let length = text.as_ref().len();
    if length < min || length > max {
        return Err(ValidationError::TextLength { field, length, min, max });
    }
    Ok(())
}

fn check_no_control_characters(field: &'static str, text: &str) -> Result<(), ValidationError> {
    match text.bytes().position(|byte| byte.is_ascii_control()) {
        Some(position) => Err(ValidationError::ControlCharacter { field, position }),
        None => Ok(()),
    }
}

const fn or_default_up_to(requested: u32, default: u32, max: u32) -> u32 {
    if requested == 0 {
        default
    } else if requested > max {
        max
    } else {
        requested
    }
}

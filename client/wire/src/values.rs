//! Keys, values and their changes.

use bytes::Bytes;
use switchboard_api::v1::{self, watch_values_response::Change};
use switchboard_engine::{
    Value, ValueChange, ValueKind, ValueLimitError,
    internal::{ValueKey, remote_value},
};

pub fn encode_key(key: &ValueKey) -> v1::ValueRef {
    let (user, namespace, key) = key.parts();
    v1::ValueRef {
        key: Bytes::copy_from_slice(key),
        namespace: Bytes::copy_from_slice(namespace),
        user: Bytes::copy_from_slice(user),
    }
}

pub fn decode_key(name: &v1::ValueRef) -> Result<ValueKey, ValueLimitError> {
    ValueKey::new(&name.user, &name.namespace, &name.key)
}

pub fn encode_kind(kind: ValueKind) -> v1::ValueKind {
    match kind {
        ValueKind::Hash => v1::ValueKind::Hash,
        ValueKind::Set => v1::ValueKind::Set,
        ValueKind::SortedSet => v1::ValueKind::SortedSet,
        _ => v1::ValueKind::String,
    }
}

pub fn decode_kind(kind: v1::ValueKind) -> ValueKind {
    match kind {
        v1::ValueKind::String => ValueKind::String,
        v1::ValueKind::Hash => ValueKind::Hash,
        v1::ValueKind::Set => ValueKind::Set,
        v1::ValueKind::SortedSet => ValueKind::SortedSet,
    }
}

/// `stored` must have been read with all its data.
pub fn decode_value(key: &ValueKey, stored: v1::StoredValue) -> Result<Value, ValueLimitError> {
    let expires_at_ms = Some(stored.expires_at_ms).filter(|at_ms| *at_ms != 0);
    remote_value(key, decode_kind(stored.kind()), stored.version, expires_at_ms, stored.data)
}

pub fn encode_change(change: ValueChange) -> Change {
    match change {
        ValueChange::Touched => Change::Touched,
        ValueChange::Deleted | ValueChange::Dropped => Change::Deleted,
        ValueChange::Expired => Change::Expired,
        _ => Change::Written,
    }
}

/// `None` for the message that begins a watch.
pub fn decode_change(change: Change) -> Option<ValueChange> {
    match change {
        Change::Started => None,
        Change::Written => Some(ValueChange::Written),
        Change::Touched => Some(ValueChange::Touched),
        Change::Deleted => Some(ValueChange::Deleted),
        Change::Expired => Some(ValueChange::Expired),
    }
}

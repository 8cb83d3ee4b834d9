//! Builds the writes that several commands make.

use bytes::Bytes;
use switchboard_engine::{Expiry, ValueKey, ValueOperation, WriteValue};

pub(crate) fn build_put(key: ValueKey, data: Bytes, expiry: Expiry) -> WriteValue {
    WriteValue::new(key, ValueOperation::Put(data), expiry)
}

pub(crate) fn build_delete(key: ValueKey) -> WriteValue {
    WriteValue::new(key, ValueOperation::Delete, Expiry::Never)
}

pub(crate) fn build_touch(key: ValueKey, expiry: Expiry) -> WriteValue {
    WriteValue::new(key, ValueOperation::Touch, expiry)
}

/// With `Some(0)`, the value must not exist.
pub(crate) fn expect_version(mut write: WriteValue, version: Option<u64>) -> WriteValue {
    write.if_version = version;
    write
}

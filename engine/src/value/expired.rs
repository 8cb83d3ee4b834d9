//! A notice as a worker gets it.

use std::fmt;

use super::{KeyRouting, NoticeId, Value, key::split};

/// A value that has expired in a namespace that [keeps such values](crate::Values::keep_expired).
/// `Debug` prints neither its bytes nor its key.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ExpiredValue {
    value: Value,
    receipt: ExpiryReceipt,
}

impl ExpiredValue {
    /// `None` if the value belonged to no user.
    #[must_use]
    pub fn user(&self) -> Option<&[u8]> {
        let (user, ..) = split(self.value.info.0.name());
        if user.is_empty() { None } else { Some(user) }
    }

    /// The key within its namespace. It may have a newer value by now.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.value.key()
    }

    /// The value as it was when it expired.
    #[must_use]
    pub fn value(&self) -> &Value {
        &self.value
    }

    /// The version that the value had.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.value.version()
    }

    /// The first Unix millisecond in which the value was gone.
    #[must_use]
    pub fn expired_at_ms(&self) -> u64 {
        self.value.info.expires_at_ms().unwrap_or_default()
    }

    /// What [`ack_expired`](crate::Values::ack_expired) needs. A repeat has the same receipt.
    #[must_use]
    pub fn receipt(&self) -> ExpiryReceipt {
        self.receipt
    }
}

/// Builds a notice for a [`ValueBackend`](crate::store::ValueBackend). The expiry of `value` is the
/// time at which it has expired.
#[must_use]
pub fn expired_value(value: Value, receipt: ExpiryReceipt) -> ExpiredValue {
    ExpiredValue { value, receipt }
}

/// Names an [`ExpiredValue`] within its namespace. It stays valid after the lease and after a restart.
///
/// To hand it to another process, use `to_string` and `parse`. The text has only digits and the letters
/// `a` to `f`, and does not contain the key.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ExpiryReceipt(pub(crate) NoticeId);

impl ExpiryReceipt {
    /// The inverse of `Display`.
    pub(crate) fn from_hex(text: &str) -> Option<Self> {
        if text.len() != 2 * NoticeId::BYTES {
            return None;
        }
        let read_digit = |digit: u8| char::from(digit).to_digit(16);
        let (pairs, _) = text.as_bytes().as_chunks();
        let mut bytes = [0; NoticeId::BYTES];
        for (byte, &[high, low]) in bytes.iter_mut().zip(pairs) {
            *byte = (16 * read_digit(high)? + read_digit(low)?) as u8;
        }
        Some(Self(NoticeId::from_bytes(bytes)))
    }
}

impl fmt::Display for ExpiryReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const { assert!(NoticeId::BYTES.is_multiple_of(4)) };
        let bytes = self.0.to_bytes();
        let (words, _) = bytes.as_chunks();
        words.iter().try_for_each(|word| write!(f, "{:08x}", u32::from_be_bytes(*word)))
    }
}

impl fmt::Debug for ExpiryReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ExpiryReceipt({self})")
    }
}

impl From<&ExpiredValue> for ExpiryReceipt {
    fn from(expired: &ExpiredValue) -> Self {
        expired.receipt
    }
}

impl From<ExpiredValue> for ExpiryReceipt {
    fn from(expired: ExpiredValue) -> Self {
        expired.receipt
    }
}

impl From<&Self> for ExpiryReceipt {
    fn from(receipt: &Self) -> Self {
        *receipt
    }
}

/// The hash whose top bits select the shard of a notice.
#[must_use]
pub fn receipt_routing_hash(receipt: &ExpiryReceipt, routing: KeyRouting) -> u64 {
    receipt.0.routing_hash(routing)
}

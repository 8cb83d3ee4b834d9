//! The commands of kept expiries. They concern a whole group, so they have no routing key.

use bytes::{BufMut, Bytes, BytesMut};

use super::{CommandStatus, ShardRange};
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u8_len, put_count},
    limits::{ACKED_NOTICES_MAX, NAMESPACE_BYTES_MAX, NOTICE_LIFETIME_MS_MAX},
    value::{DEADLINE_NAMESPACE, NoticeId},
};

/// Lets a namespace keep each value that expires from now on, as a notice.
///
/// The status is `TooLarge` if [`EXPIRY_RULES_MAX`](crate::limits::EXPIRY_RULES_MAX) other namespaces
/// have a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetExpiryRule {
    /// The rule covers the values of all users.
    pub namespace: Bytes,
    /// How long each later notice waits for its acknowledgement. 0 removes the rule and its notices.
    pub lifetime_ms: u64,
    /// The shard that is meant. A group that has handed a part of it over answers `Unavailable`, so no
    /// successor is left without the rule.
    pub range: ShardRange,
}

impl SetExpiryRule {
    pub(super) fn check(&self) -> Result<(), CommandStatus> {
        let is_valid = self.namespace.len() <= NAMESPACE_BYTES_MAX
            && self.namespace != DEADLINE_NAMESPACE
            && self.lifetime_ms <= NOTICE_LIFETIME_MS_MAX
            && self.range != ShardRange::NONE;
        if is_valid { Ok(()) } else { Err(CommandStatus::Invalid) }
    }

    pub(super) fn encoded_len(&self) -> usize {
        1 + self.namespace.len() + 8 + 4
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_bytes_with_u8_len(out, &self.namespace);
        out.put_u64_le(self.lifetime_ms);
        self.range.encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            namespace: decode_namespace(reader)?,
            lifetime_ms: reader.u64()?,
            range: ShardRange::decode(reader)?,
        })
    }
}

/// Deletes notices. An id without a notice is ignored.
///
/// If an id belongs to another shard, the status is `Unavailable`, and nothing is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AckNotices {
    /// No notice of another namespace is deleted.
    pub namespace: Bytes,
    /// At most [`ACKED_NOTICES_MAX`].
    pub ids: Vec<NoticeId>,
}

impl AckNotices {
    pub(super) fn check(&self) -> Result<(), CommandStatus> {
        let is_valid =
            self.namespace.len() <= NAMESPACE_BYTES_MAX && self.ids.len() <= ACKED_NOTICES_MAX;
        if is_valid { Ok(()) } else { Err(CommandStatus::Invalid) }
    }

    pub(super) fn encoded_len(&self) -> usize {
        1 + self.namespace.len() + 4 + self.ids.len() * NoticeId::BYTES
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_bytes_with_u8_len(out, &self.namespace);
        put_count(out, self.ids.len());
        for id in &self.ids {
            out.put_slice(&id.to_bytes());
        }
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let namespace = decode_namespace(reader)?;
        let ids = reader.list(NoticeId::BYTES, |it| it.array().map(NoticeId::from_bytes))?;
        Ok(Self { namespace, ids })
    }
}

fn decode_namespace(reader: &mut ByteReader) -> Result<Bytes, DecodeError> {
    let len = reader.u8()?;
    reader.bytes(len.into())
}

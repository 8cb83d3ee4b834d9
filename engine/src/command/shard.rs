//! Commands that initialize a shard, or change its limits or its format.

use bytes::{BufMut, BytesMut};

use crate::{
    codec::{ByteReader, DecodeError},
    format::FORMAT_NEWEST,
    limits,
    redacted::redacted_debug,
};

/// The limits of a shard. They are replicated by the log, because all replicas must apply the same
/// limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Maximum number of content messages in a mailbox. Receipts are counted separately, against
    /// the same limit. In store format 1, the limit for receipts is a tenth of this value.
    pub mailbox_messages_max: u32,
    /// Limit for a mailbox's content messages, in total body bytes. Receipts have a separate limit,
    /// derived in the same way as for `mailbox_messages_max`.
    pub mailbox_bytes_max: u64,
    /// Maximum number of devices of a user, including the primary one.
    pub devices_max: u16,
    /// Time in milliseconds after which a device without a session may be evicted, to make room for
    /// a new device.
    pub device_idle_ms: u64,
    /// Maximum time to live of a message in milliseconds. It is also the default.
    pub ttl_ms_max: u64,
    /// How long a repeated message id is recognised, in milliseconds of log time.
    pub dedup_horizon_ms: u64,
    /// Maximum number of message ids in the dedup window.
    pub dedup_ids_max: u32,
    /// If a mailbox is full, drop its oldest content messages instead of refusing the new one. Off
    /// by default, because the senders of the dropped messages were already told that their
    /// messages are stored.
    pub drop_oldest: bool,
}

/// `drop_oldest` is encoded in the top bit of `devices_max`, which needs far fewer than 16 bits.
const DROP_OLDEST: u16 = 1 << 15;
const _: () = assert!(limits::DEVICES_MAX < DROP_OLDEST);

impl Default for Rules {
    fn default() -> Self {
        Self {
            mailbox_messages_max: limits::MAILBOX_MESSAGES_MAX,
            mailbox_bytes_max: limits::MAILBOX_BYTES_MAX,
            devices_max: limits::DEVICES_MAX,
            device_idle_ms: limits::DEVICE_IDLE_MS,
            ttl_ms_max: limits::TTL_MS_MAX,
            dedup_horizon_ms: limits::DEDUP_HORIZON_MS,
            dedup_ids_max: limits::DEDUP_IDS_MAX,
            drop_oldest: false,
        }
    }
}

impl Rules {
    /// Whether each limit is within its range:
    ///
    /// | limit | range |
    /// |---|---|
    /// | `mailbox_messages_max`, `mailbox_bytes_max` | from 10 |
    /// | `devices_max` | 1 to 16 |
    /// | `ttl_ms_max` | 1 ms to 30 days |
    /// | `device_idle_ms` | from `ttl_ms_max` |
    /// | `dedup_horizon_ms` | from 1 |
    /// | `dedup_ids_max` | from 8 |
    pub fn is_valid(&self) -> bool {
        self.mailbox_messages_max >= limits::MAILBOX_RECEIPTS_DIVISOR
            && self.mailbox_bytes_max >= u64::from(limits::MAILBOX_RECEIPTS_DIVISOR)
            && (1..=limits::DEVICES_MAX).contains(&self.devices_max)
            && (1..=limits::TTL_MS_MAX).contains(&self.ttl_ms_max)
            && self.device_idle_ms >= self.ttl_ms_max
            && self.dedup_horizon_ms >= 1
            && self.dedup_ids_max >= limits::DEDUP_SLICES
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.mailbox_messages_max);
        out.put_u64_le(self.mailbox_bytes_max);
        let drop_oldest = if self.drop_oldest { DROP_OLDEST } else { 0 };
        out.put_u16_le(self.devices_max & !DROP_OLDEST | drop_oldest);
        out.put_u64_le(self.device_idle_ms);
        out.put_u64_le(self.ttl_ms_max);
        out.put_u64_le(self.dedup_horizon_ms);
        out.put_u32_le(self.dedup_ids_max);
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let mailbox_messages_max = reader.u32()?;
        let mailbox_bytes_max = reader.u64()?;
        let devices = reader.u16()?;
        Ok(Self {
            mailbox_messages_max,
            mailbox_bytes_max,
            devices_max: devices & !DROP_OLDEST,
            drop_oldest: devices & DROP_OLDEST != 0,
            device_idle_ms: reader.u64()?,
            ttl_ms_max: reader.u64()?,
            dedup_horizon_ms: reader.u64()?,
            dedup_ids_max: reader.u32()?,
        })
    }
}

/// Initializes a shard. A second `Init` with the same or a lower generation changes nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Init {
    /// The generation of all later positions, 0 to 127.
    pub generation: u8,
    /// Key for the hashes of message ids. The caller chooses it randomly.
    pub dedup_key: [u8; 16],
    /// The initial limits.
    pub rules: Rules,
}

redacted_debug!(Init { generation, rules } redacted { dedup_key });

impl Init {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.generation);
        out.put_slice(&self.dedup_key);
        self.rules.encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            generation: reader.u8()?,
            dedup_key: reader.array()?,
            rules: Rules::decode(reader)?,
        })
    }
}

/// Like [`RaiseFormat`](crate::command::RaiseFormat), but a release that lacks the format cannot decode it.
///
/// A node learns from its cluster that it is too old. An embedded store has only its log for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RequireFormat {
    /// The new format, at most [`FORMAT_NEWEST`].
    pub format: u32,
}

impl RequireFormat {
    /// Creates the command that raises a store to `format`.
    #[must_use]
    pub fn new(format: u32) -> Self {
        Self { format }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.format);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        let format = reader.u32()?;
        if format > FORMAT_NEWEST {
            return Err(DecodeError::Range { what: "format of a later release", at });
        }
        Ok(Self { format })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_to_bytes(rules: &Rules) -> BytesMut {
        let mut out = BytesMut::new();
        rules.encode(&mut out);
        out
    }

    #[test]
    fn dropping_the_oldest_is_one_bit_that_is_clear_by_default() {
        let rules = Rules::default();
        let changed = Rules { drop_oldest: true, ..rules };
        let before = encode_to_bytes(&rules);
        let after = encode_to_bytes(&changed);
        let xor: Vec<u8> = before.iter().zip(&after).map(|(a, b)| a ^ b).collect();
        assert_eq!((xor[13], xor.iter().filter(|byte| **byte != 0).count()), (0x80, 1));
        assert_eq!(Rules::decode(&mut ByteReader::new(after.freeze())), Ok(changed));
    }
}

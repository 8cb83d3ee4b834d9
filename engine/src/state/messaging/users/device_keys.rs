//! The public keys that a device has published for other devices.
//!
//! The keys themselves are in a message record on disk. Memory holds the location of this record,
//! and 8 bytes for each one-time key that was assigned.

use std::hash::Hasher as _;

use bytes::{BufMut, BytesMut};
use siphasher::sip::SipHasher13;

use super::{
    QueuedMessage,
    packing::{overwrite_number, put_number, put_padded_number, take_number, take_u32},
};
use crate::{
    codec::{ByteReader, DecodeError},
    command::{ClaimKey, MessageKind, RecordRef},
    limits::{EXPIRY_MS_MAX, KEYS_FOR_ANYBODY, KEYS_PER_CLAIMER_MAX, ONE_TIME_KEYS_MAX},
    log::Position,
};

/// The published keys of one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeviceKeys {
    /// The record with all keys. It never expires.
    pub(crate) record: QueuedMessage,
    /// Number of one-time keys in the record.
    one_time_keys: u16,
    /// `claims[n]` is the claim to which one-time key `n` was assigned.
    claims: Vec<KeyClaim>,
    /// It stands here because only devices that encrypt can ask for missed messages again.
    pub(crate) history: MailboxHistory,
}

/// What has happened to the mailbox of a device that has published keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MailboxHistory {
    /// How often content expired after the longest ttl, was purged or found no room. Wraps around.
    pub losses: u32,
    /// The epoch of the last session in which messages were acknowledged.
    pub acknowledged_epoch: u64,
    /// The highest seq of acknowledged content that had the longest ttl and came from another device.
    pub acknowledged_seq: u64,
}

/// The part of [`DeviceKeys`] that logins read and acknowledgements change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeviceKeyStatus {
    pub(crate) one_time_keys_left: u16,
    pub(crate) history: MailboxHistory,
}

impl DeviceKeyStatus {
    pub(crate) fn pack(&self, out: &mut Vec<u8>) {
        put_number(out, self.one_time_keys_left);
        put_number(out, self.history.losses);
        put_padded_number(out, self.history.acknowledged_epoch);
        put_padded_number(out, self.history.acknowledged_seq);
    }

    /// Replaces the output of [`Self::pack`]. Returns false if it is too short, and must be packed anew.
    #[inline]
    pub(crate) fn overwrite(&self, mut packed: &mut [u8]) -> bool {
        overwrite_number(&mut packed, self.one_time_keys_left.into())
            && overwrite_number(&mut packed, self.history.losses.into())
            && overwrite_number(&mut packed, self.history.acknowledged_epoch)
            && overwrite_number(&mut packed, self.history.acknowledged_seq)
    }

    #[inline]
    pub(crate) fn unpack(mut packed: &[u8]) -> Self {
        let one_time_keys_left = take_number(&mut packed) as u16;
        let history = MailboxHistory {
            losses: take_number(&mut packed) as u32,
            acknowledged_epoch: take_number(&mut packed),
            acknowledged_seq: take_number(&mut packed),
        };
        Self { one_time_keys_left, history }
    }
}

/// Identifies a claim by two keyed hashes: one of the claiming user, and one of the whole claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyClaim {
    user: u32,
    request: u32,
}

impl KeyClaim {
    /// Hashes `command`. `key` is secret, so that no client can craft a claim that collides with
    /// another.
    pub(crate) fn new(key: &[u8; 16], command: &ClaimKey) -> Self {
        let mut hasher = SipHasher13::new_with_key(key);
        hasher.write(&command.claimer.user);
        let user = hasher.finish() as u32;
        hasher.write_u16(command.claimer.device);
        hasher.write(&command.request_id);
        Self { user, request: hasher.finish() as u32 }
    }
}

impl DeviceKeys {
    pub(crate) fn new(record: QueuedMessage, one_time_keys: u16) -> Self {
        Self { record, one_time_keys, claims: Vec::new(), history: MailboxHistory::default() }
    }

    pub(crate) fn build_record(seq: Position, record: RecordRef, keys_len: usize) -> QueuedMessage {
        QueuedMessage::in_log(
            seq,
            0,
            EXPIRY_MS_MAX,
            u32::MAX,
            MessageKind::Content,
            record,
            keys_len,
        )
    }

    /// Whether `record` holds the same keys as the stored record, judged by CRC and length.
    pub(crate) fn has_same_crc_and_length(&self, record: &QueuedMessage) -> bool {
        let fields = |it: &QueuedMessage| (it.crc, it.record_len());
        fields(&self.record) == fields(record)
    }

    /// Number of one-time keys that are not assigned.
    pub(crate) fn one_time_keys_left(&self) -> u16 {
        self.one_time_keys.saturating_sub(u16::try_from(self.claims.len()).unwrap_or(u16::MAX))
    }

    /// Assigns a one-time key and returns its number. A repeated claim gets the same key. `None` if
    /// no key is left, or if the user has claimed their share.
    pub(crate) fn claim(&mut self, claim: KeyClaim, is_stranger: bool) -> Option<u16> {
        let known = self.claims.iter().position(|it| *it == claim);
        let number = known.unwrap_or(self.claims.len());
        if known.is_none() {
            let claimed = self.claims.iter().filter(|it| it.user == claim.user).count();
            let is_scarce = is_stranger && self.claims.len() >= KEYS_FOR_ANYBODY;
            let share = if is_scarce { 1 } else { KEYS_PER_CLAIMER_MAX };
            if self.one_time_keys_left() == 0 || claimed >= share {
                return None;
            }
            self.claims.push(claim);
        }
        u16::try_from(number).ok()
    }

    pub(crate) fn status(&self) -> DeviceKeyStatus {
        DeviceKeyStatus { one_time_keys_left: self.one_time_keys_left(), history: self.history }
    }

    /// Appends what [`Self::status`] lacks.
    pub(crate) fn pack(&self, out: &mut Vec<u8>) {
        self.record.pack_varints(out);
        for claim in &self.claims {
            out.extend_from_slice([claim.user, claim.request].map(u32::to_le_bytes).as_flattened());
        }
    }

    /// Reads only the record from the output of [`Self::pack`].
    pub(crate) fn unpack_record(mut packed: &[u8]) -> QueuedMessage {
        QueuedMessage::unpack_varints(&mut packed)
    }

    pub(crate) fn unpack(mut packed: &[u8], status: DeviceKeyStatus) -> Self {
        let record = QueuedMessage::unpack_varints(&mut packed);
        let unpack_claim = |mut bytes: &[u8]| KeyClaim {
            user: take_u32(&mut bytes),
            request: take_u32(&mut bytes),
        };
        let claims: Vec<_> = packed.chunks(size_of::<KeyClaim>()).map(unpack_claim).collect();
        let one_time_keys = status.one_time_keys_left + claims.len() as u16;
        Self { record, one_time_keys, claims, history: status.history }
    }

    /// Encodes `one_time_keys` and `claims` into `out`, but not `record`.
    pub(super) fn encode_claims(&self, out: &mut BytesMut) {
        out.put_u16_le(self.one_time_keys);
        out.put_u16_le(u16::try_from(self.claims.len()).unwrap_or(u16::MAX));
        for claim in &self.claims {
            out.put_u32_le(claim.user);
            out.put_u32_le(claim.request);
        }
    }

    /// Decodes the output of [`Self::encode_claims`], and then the record with `decode_record`.
    pub(super) fn decode(
        reader: &mut ByteReader,
        decode_record: impl FnOnce(&mut ByteReader) -> Result<QueuedMessage, DecodeError>,
    ) -> Result<Self, DecodeError> {
        let one_time_keys = reader.u16()?;
        let count = reader.u16()?;
        if count > one_time_keys || usize::from(one_time_keys) > ONE_TIME_KEYS_MAX {
            return Err(DecodeError::Range { what: "number of keys", at: reader.offset() });
        }
        let claim = |_| Ok(KeyClaim { user: reader.u32()?, request: reader.u32()? });
        let claims = (0..count).map(claim).collect::<Result<_, DecodeError>>()?;
        Ok(Self { claims, ..Self::new(decode_record(reader)?, one_time_keys) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::DeviceId;

    fn claim(user: &str, device: u16, request: u8) -> KeyClaim {
        let claimer = DeviceId::new(user.to_owned(), device);
        let device = DeviceId::new("bob", 1);
        KeyClaim::new(&[7; 16], &ClaimKey { device, claimer, request_id: [request; 16] })
    }

    #[test]
    fn each_claim_gets_its_own_key_and_a_repeated_claim_gets_the_same() {
        let mut keys = DeviceKeys::new(QueuedMessage::for_test(1, 0), 3);
        assert_eq!(keys.claim(claim("ann", 1, 1), false), Some(0));
        assert_eq!(keys.claim(claim("ann", 2, 1), false), Some(1));
        assert_eq!(keys.claim(claim("ann", 1, 1), false), Some(0));
        assert_eq!(keys.claim(claim("eve", 1, 1), false), Some(2));
        assert_eq!(keys.one_time_keys_left(), 0);
        assert_eq!(keys.claim(claim("eve", 1, 2), false), None);
        assert_eq!(keys.claim(claim("ann", 2, 1), false), Some(1));
    }

    #[test]
    fn a_few_strangers_cannot_claim_all_keys() {
        let mut keys = DeviceKeys::new(QueuedMessage::for_test(1, 0), 100);
        for n in 0..200 {
            keys.claim(claim(&format!("eve-{}", n / 20), 1, n), true);
        }
        assert_eq!(keys.one_time_keys_left(), 44);
        assert!(keys.claim(claim("newcomer", 1, 0), true).is_some());
        assert!((0..16).all(|n| keys.claim(claim("friend", 1, n), false).is_some()));
    }

    #[test]
    fn one_user_cannot_claim_all_keys() {
        let mut keys = DeviceKeys::new(QueuedMessage::for_test(1, 0), 100);
        let claimed = (0..100).filter_map(|n| keys.claim(claim("eve", n.into(), n), false)).count();
        assert_eq!(claimed, KEYS_PER_CLAIMER_MAX);
        assert!(keys.claim(claim("ann", 1, 0), false).is_some());
    }
}

//! The table of recent revocations. Few users have an entry, and users without an entry take no
//! memory.
//!
//! A revocation covers all tokens issued up to a given time, so the store need not know the tokens
//! themselves. An entry leaves the table after [`REVOCATION_LIFE_MS`]. Its time then stays with the
//! user, in the access table, unless the user was erased.
//!
//! The table is limited, because a new leader reads it to find the connections that must still end.
//! The time stays with the user, because a token can outlive the entry. It is then kept as a date,
//! which later corrections of the clock do not shift. A shifted date could cover tokens that were
//! issued just after the revocation.
//!
//! Rejected alternatives:
//! - Refuse every token older than 30 days. Gateways that call gRPC would lose logins that were
//!   never revoked.
//! - Keep the time of an erasure too. The store would keep the names of erased users permanently.

use std::{collections::BTreeMap, ops::Bound};

use bytes::{BufMut, Bytes, BytesMut};

use crate::{
    ALL_DEVICES, DeviceId, ShardRange,
    codec::{ByteReader, DecodeError, put_bytes_with_u8_len},
    device::is_valid_user,
    limits::{REVOCATION_LIFE_MS, REVOCATIONS_MAX},
};

/// In an encoded position, which has only 63 bits.
const IS_LASTING: u64 = 1 << 63;

/// The position and the time of a revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revocation {
    /// Position of the command. Sessions with a lower epoch were claimed before the revocation.
    pub(crate) position: u64,
    /// Tokens that were issued at this log time or earlier are revoked.
    pub(crate) at_ms: u64,
    /// False for an erasure. Earlier formats do not tell erasures apart, so it is false for all their
    /// revocations.
    pub(crate) is_lasting: bool,
}

/// The revocations of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Revocations {
    /// The latest revocation of each device. A revocation for [`ALL_DEVICES`] replaces all older
    /// revocations for that user.
    by_device: BTreeMap<DeviceId, Revocation>,
    /// The same revocations, oldest first.
    by_age: BTreeMap<Revocation, DeviceId>,
}

impl Revocations {
    pub(crate) fn len(&self) -> usize {
        self.by_device.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_device.is_empty()
    }

    pub(crate) fn count_of(&self, user: &Bytes) -> usize {
        let id = |device| DeviceId { user: user.clone(), device };
        self.by_device.range(id(ALL_DEVICES)..=id(u16::MAX)).count()
    }

    /// Adds a revocation. Returns false, and changes nothing, if the shard would have more than
    /// [`REVOCATIONS_MAX`] revocations.
    pub(crate) fn insert(&mut self, device: &DeviceId, revocation: Revocation) -> bool {
        let last = if device.device == ALL_DEVICES { u16::MAX } else { device.device };
        let last = DeviceId { device: last, ..device.clone() };
        let replaced = self.by_device.range::<DeviceId, _>(device..=&last);
        let replaced: Vec<DeviceId> = replaced.map(|(device, _)| device.clone()).collect();
        if replaced.is_empty() && self.len() >= REVOCATIONS_MAX {
            return false;
        }
        for device in &replaced {
            self.remove(device);
        }
        // Copied, so that the user id does not keep the whole log entry in memory.
        let device = DeviceId::new(Bytes::copy_from_slice(&device.user), device.device);
        self.by_age.insert(revocation, device.clone());
        self.by_device.insert(device, revocation);
        true
    }

    pub(in crate::state) fn trim(&mut self, own: ShardRange) {
        self.by_device.retain(|device, _| own.contains(&device.user));
        self.by_age.retain(|_, device| own.contains(&device.user));
    }

    fn remove(&mut self, device: &DeviceId) {
        if let Some(revocation) = self.by_device.remove(device) {
            self.by_age.remove(&revocation);
        }
    }

    /// Whether a token of this device is revoked. `is_issued_by` gets the time of a revocation.
    pub(crate) fn covers(&self, device: &DeviceId, is_issued_by: impl Fn(u64) -> bool) -> bool {
        if self.is_empty() {
            return false;
        }
        let user = DeviceId { user: device.user.clone(), device: ALL_DEVICES };
        [device, &user].into_iter().any(|revoked| {
            let revocation = self.by_device.get(revoked);
            revocation.is_some_and(|revocation| is_issued_by(revocation.at_ms))
        })
    }

    /// Whether the device or its user was revoked after the position `epoch`.
    pub(crate) fn has_revoked_after(&self, device: &DeviceId, epoch: u64) -> bool {
        let user = DeviceId { user: device.user.clone(), device: ALL_DEVICES };
        let mut revocations = [device, &user].into_iter().filter_map(|it| self.by_device.get(it));
        revocations.any(|revocation| revocation.position > epoch)
    }

    /// Whether [`Self::pop_expired`] would return something.
    pub(crate) fn has_expired_revocation(&self, now_ms: u64) -> bool {
        let oldest = self.by_age.first_key_value();
        oldest.is_some_and(|(revocation, _)| {
            revocation.at_ms.saturating_add(REVOCATION_LIFE_MS) <= now_ms
        })
    }

    /// Removes and returns the oldest revocation, if its time in the table is over.
    pub(crate) fn pop_expired(&mut self, now_ms: u64) -> Option<(Revocation, DeviceId)> {
        if !self.has_expired_revocation(now_ms) {
            return None;
        }
        let (revocation, device) = self.by_age.pop_first()?;
        self.by_device.remove(&device);
        Some((revocation, device))
    }

    /// The revocations after a position, oldest first.
    pub(crate) fn newer_than(
        &self,
        position: u64,
    ) -> impl Iterator<Item = (&Revocation, &DeviceId)> {
        let last = Revocation { position, at_ms: u64::MAX, is_lasting: true };
        self.by_age.range((Bound::Excluded(last), Bound::Unbounded))
    }
}

/// Appends all revocations, oldest first.
pub(crate) fn encode_revocations(out: &mut BytesMut, revocations: &Revocations) {
    for (revocation, device) in &revocations.by_age {
        let flag = if revocation.is_lasting { IS_LASTING } else { 0 };
        out.put_u64_le(revocation.position | flag);
        out.put_u64_le(revocation.at_ms);
        out.put_u16_le(device.device);
        put_bytes_with_u8_len(out, &device.user);
    }
}

/// Decodes revocations until the end of the bytes. Fails if the position of a revocation is above
/// `last_position`.
pub(crate) fn decode_revocations(
    bytes: Bytes,
    last_position: u64,
) -> Result<Revocations, DecodeError> {
    let mut reader = ByteReader::new(bytes);
    let mut revocations = Revocations::default();
    let mut previous = 0;
    while reader.remaining() > 0 {
        let flagged_position = reader.u64()?;
        let revocation = Revocation {
            position: flagged_position & !IS_LASTING,
            at_ms: reader.u64()?,
            is_lasting: flagged_position & IS_LASTING != 0,
        };
        let number = reader.u16()?;
        // Copied, so that the user id does not keep the whole input in memory.
        let user = Bytes::copy_from_slice(&reader.bytes_with_u8_len()?);
        let device = DeviceId { user, device: number };
        let is_in_order = (previous + 1..=last_position).contains(&revocation.position);
        if !is_in_order || !is_valid_user(&device.user) {
            return Err(DecodeError::Range { what: "revocation", at: reader.offset() });
        }
        previous = revocation.position;
        revocations.by_age.insert(revocation, device.clone());
        if revocations.by_device.insert(device, revocation).is_some() {
            return Err(DecodeError::Range { what: "revocation", at: reader.offset() });
        }
    }
    Ok(revocations)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revocation(position: u64) -> Revocation {
        Revocation { position, at_ms: 1_000 * position, is_lasting: position.is_multiple_of(2) }
    }

    fn issued(token_ms: u64) -> impl Fn(u64) -> bool {
        move |at_ms| token_ms <= at_ms
    }

    fn encode_to_bytes(revocations: &Revocations) -> Bytes {
        let mut out = BytesMut::new();
        encode_revocations(&mut out, revocations);
        out.freeze()
    }

    #[test]
    fn a_revocation_covers_older_tokens_of_its_device_or_user() {
        let mut revocations = Revocations::default();
        let first = DeviceId::new("ann", 1);
        let second = DeviceId::new("ann", 2);
        let all = DeviceId::new("ann", ALL_DEVICES);
        assert!(!revocations.covers(&first, issued(0)));
        assert!(revocations.insert(&first, revocation(1)));
        assert!(
            revocations.covers(&first, issued(1_000)) && !revocations.covers(&first, issued(1_001))
        );
        assert!(!revocations.covers(&second, issued(0)));
        assert!(revocations.insert(&all, revocation(2)));
        assert_eq!(revocations.len(), 1, "it replaces the revocation of the device");
        assert!(
            revocations.covers(&second, issued(2_000)) && revocations.covers(&first, issued(2_000))
        );
        assert!(!revocations.covers(&DeviceId::new("anna", 1), issued(0)));
        assert!(revocations.insert(&second, revocation(3)));
        assert!(
            revocations.covers(&second, issued(3_000))
                && !revocations.covers(&first, issued(3_000))
        );
        assert_eq!(decode_revocations(encode_to_bytes(&revocations), 3), Ok(revocations.clone()));
        assert!(
            decode_revocations(encode_to_bytes(&revocations), 2).is_err(),
            "after the last entry"
        );
        let position = |(revocation, _): (&Revocation, &DeviceId)| revocation.position;
        assert!(revocations.newer_than(0).map(position).eq([2, 3]));
        assert!(revocations.newer_than(2).map(position).eq([3]));
    }

    #[test]
    fn a_revocation_leaves_the_table_when_its_time_is_over() {
        let mut revocations = Revocations::default();
        for position in 1..=2 {
            let device = DeviceId::new("ann", position as u16);
            assert!(revocations.insert(&device, revocation(position)));
        }
        for (now_ms, len) in [(999, 2), (1_000, 1), (1_999, 1), (2_000, 0)] {
            while revocations.pop_expired(REVOCATION_LIFE_MS + now_ms).is_some() {}
            assert_eq!(revocations.len(), len);
        }
        assert_eq!(revocations, Revocations::default());
    }

    #[test]
    fn a_full_table_takes_only_revocations_that_replace_others() {
        let mut revocations = Revocations::default();
        let device = |number: usize| DeviceId::new(number.to_le_bytes().to_vec(), 1);
        for number in 0..REVOCATIONS_MAX {
            assert!(revocations.insert(&device(number), revocation(1 + number as u64)));
        }
        let next = revocation(1 + REVOCATIONS_MAX as u64);
        assert!(!revocations.insert(&device(REVOCATIONS_MAX), next));
        assert!(revocations.insert(&device(7), next));
        assert_eq!(revocations.len(), REVOCATIONS_MAX);
    }
}

//! The table of recent revocations. Few users have an entry, and users without an entry take no
//! memory.
//!
//! A revocation covers all tokens issued up to a given time, so the store need not know the tokens
//! themselves. An entry leaves the table after [`REVOCATION_LIFE_MS`]. Its time then stays with the
//! user, in the access table, unless the user was erased.
//!
//! The time stays with the user, because a token can outlive the entry. It is then kept as a date,
//! which later corrections of the clock do not shift. A shifted date could cover tokens that were
//! issued just after the revocation.
//!
//! From format 10 on, the table has no limit. So no method visits the whole table, except to encode it.
//!
//! Rejected alternatives:
//! - Refuse every token older than 30 days. Gateways that call gRPC would lose logins that were
//!   never revoked.
//! - Keep the time of an erasure too. The store would keep the names of erased users permanently.
//! - Limit the table by the free memory. Replicas on different machines would disagree.

use std::{collections::BTreeSet, hash::BuildHasher as _, ops::RangeInclusive};

use bytes::{BufMut, Bytes, BytesMut};
use foldhash::quality::RandomState;

use super::position_list::{PositionList, Positioned};
use crate::{
    budget::count_record,
    codec::{ByteReader, DecodeError},
    command::{ALL_DEVICES, DeviceId, ShardRange, is_valid_user},
    limits::{REVOCATION_LIFE_MS, REVOCATIONS_MAX, USER_BYTES_MAX},
    state::memory::{allocation_bytes, tree_entry_bytes},
};

/// In an encoded position, which has only 63 bits.
const IS_LASTING: u64 = 1 << 63;
/// In the encoded length of a user.
const IS_REMOVAL: u8 = 1 << 7;
const _: () = assert!(USER_BYTES_MAX < IS_REMOVAL as usize);
const EVERY_NUMBER: RangeInclusive<u16> = ALL_DEVICES..=u16::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RevocationCause {
    /// Before format 9, it also stands for `Revoke`.
    Erasure,
    /// A call of an operator or of the back end. In format 9, it also stands for a removal.
    Operator,
    /// The user has removed one of their own devices.
    Removal,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Revocation {
    /// Position of the command. Sessions with a lower epoch were claimed before the revocation.
    pub(crate) position: u64,
    /// Tokens that were issued at this log time or earlier are revoked.
    pub(crate) at_ms: u64,
    pub(crate) user: Box<[u8]>,
    /// The number of a device, or [`ALL_DEVICES`].
    pub(crate) device: u16,
    pub(crate) cause: RevocationCause,
}

impl Positioned for Revocation {
    fn position(&self) -> u64 {
        self.position
    }
}

impl Revocation {
    pub(crate) fn device_id(&self) -> DeviceId {
        DeviceId::new(Bytes::copy_from_slice(&self.user), self.device)
    }

    /// True if this revocation of one device also covers the tokens that name no device.
    pub(crate) fn covers_user_tokens(&self) -> bool {
        self.device != ALL_DEVICES && self.cause != RevocationCause::Removal
    }

    pub(crate) fn is_removal_of_one_device(&self) -> bool {
        self.device != ALL_DEVICES && self.cause == RevocationCause::Removal
    }

    fn memory_bytes(&self) -> u64 {
        size_of::<Self>() as u64
            + allocation_bytes(self.user.len())
            + tree_entry_bytes::<DeviceEntry>()
    }

    fn expires_at_ms(&self) -> u64 {
        self.at_ms.saturating_add(REVOCATION_LIFE_MS)
    }

    fn encode(&self, out: &mut BytesMut) {
        let (position_flag, length_flag) = match self.cause {
            RevocationCause::Erasure => (0, 0),
            RevocationCause::Operator => (IS_LASTING, 0),
            RevocationCause::Removal => (IS_LASTING, IS_REMOVAL),
        };
        out.put_u64_le(self.position | position_flag);
        out.put_u64_le(self.at_ms);
        out.put_u16_le(self.device);
        out.put_u8(self.user.len() as u8 | length_flag);
        out.put_slice(&self.user);
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let invalid = DecodeError::Range { what: "revocation", at: reader.offset() };
        let flagged_position = reader.u64()?;
        let at_ms = reader.u64()?;
        let device = reader.u16()?;
        let flagged_length = reader.u8()?;
        let user = reader.slice((flagged_length & !IS_REMOVAL).into())?;
        let cause = match (flagged_position & IS_LASTING, flagged_length & IS_REMOVAL) {
            (0, 0) => RevocationCause::Erasure,
            (IS_LASTING, 0) => RevocationCause::Operator,
            (IS_LASTING, IS_REMOVAL) => RevocationCause::Removal,
            _ => return Err(invalid),
        };
        if !is_valid_user(user) {
            return Err(invalid);
        }
        let position = flagged_position & !IS_LASTING;
        Ok(Self { position, at_ms, user: user.into(), device, cause })
    }
}

/// The revocations of a shard, oldest first. A clone is cheap, and is a snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevocationList(PositionList<Revocation>);

impl RevocationList {
    /// Passes the revocations to `write`, in parts that can each be decoded alone. An empty list has no
    /// part. A list of an earlier format has one, as the releases with that format expect.
    pub(crate) fn encode<E>(&self, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut out = BytesMut::new();
        for (revocation, count) in self.0.iter().zip(1..) {
            count_record();
            revocation.encode(&mut out);
            if count % REVOCATIONS_MAX == 0 || count == self.0.len() {
                write(&out)?;
                out.clear();
            }
        }
        Ok(())
    }
}

/// Finds a revocation without a second copy of the user's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DeviceEntry {
    user_hash: u32,
    device: u16,
    position: u64,
}

/// The revocations of one shard: the latest of each device. A revocation for [`ALL_DEVICES`] replaces
/// all older revocations for that user. From format 11 on, a device can have two: an operator's
/// revocation, and a later removal.
#[derive(Debug, Default)]
pub(crate) struct Revocations {
    by_age: PositionList<Revocation>,
    /// A tree, because a hash table would move all its entries when it grows.
    by_device: BTreeSet<DeviceEntry>,
    /// Its seed is random, so that clients cannot choose names that collide.
    hasher: RandomState,
    removals: usize,
    memory_bytes: u64,
    /// All revocations up to this position lie in this range. It only spares a trim from visiting them
    /// again, so it need not be equal on all replicas.
    trimmed: Option<(u64, ShardRange)>,
}

impl Revocations {
    pub(crate) fn len(&self) -> usize {
        self.by_age.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of revocations with the cause [`RevocationCause::Removal`].
    pub(crate) fn removal_count(&self) -> usize {
        self.removals
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub(crate) fn snapshot(&self) -> RevocationList {
        RevocationList(self.by_age.clone())
    }

    pub(crate) fn of_user(&self, user: &[u8]) -> impl Iterator<Item = &Revocation> {
        self.find(user, EVERY_NUMBER)
    }

    fn find(&self, user: &[u8], devices: RangeInclusive<u16>) -> impl Iterator<Item = &Revocation> {
        let user_hash = self.hash_user(user);
        let first = DeviceEntry { user_hash, device: *devices.start(), position: 0 };
        let last = DeviceEntry { user_hash, device: *devices.end(), position: u64::MAX };
        let entries = self.by_device.range(first..=last);
        let candidates = entries.filter_map(|entry| self.by_age.get(entry.position));
        candidates.filter(move |revocation| *revocation.user == *user)
    }

    /// The revocations of this device, and of all devices of its user.
    fn addressed_to(&self, device: &DeviceId) -> impl Iterator<Item = &Revocation> {
        let numbers = [device.device, ALL_DEVICES].into_iter();
        numbers.flat_map(|number| self.find(&device.user, number..=number))
    }

    fn hash_user(&self, user: &[u8]) -> u32 {
        self.hasher.hash_one(user) as u32
    }

    fn build_entry(&self, revocation: &Revocation) -> DeviceEntry {
        let Revocation { position, device, .. } = *revocation;
        DeviceEntry { user_hash: self.hash_user(&revocation.user), device, position }
    }

    /// Adds the newest revocation. Returns false, and changes nothing, if the table would grow beyond
    /// `len_max`.
    pub(crate) fn insert(&mut self, revocation: Revocation, len_max: usize) -> bool {
        let number = revocation.device;
        let numbers = if number == ALL_DEVICES { EVERY_NUMBER } else { number..=number };
        let replaced = Vec::from_iter(self.find(&revocation.user, numbers).map(|it| it.position));
        if replaced.is_empty() && self.len() >= len_max {
            return false;
        }
        for position in replaced {
            self.remove(position);
        }
        self.push(revocation);
        true
    }

    /// Adds the newest revocation, which removes one device. It replaces only an earlier removal,
    /// because an operator's revocation of the device covers more tokens.
    pub(crate) fn insert_removal(&mut self, removal: Revocation) {
        let earlier = self.find(&removal.user, removal.device..=removal.device);
        let replaced = earlier.filter(|it| !it.covers_user_tokens()).map(|it| it.position).last();
        if let Some(position) = replaced {
            self.remove(position);
        }
        self.push(removal);
    }

    fn push(&mut self, revocation: Revocation) {
        self.removals += usize::from(revocation.cause == RevocationCause::Removal);
        self.memory_bytes += revocation.memory_bytes();
        self.by_device.insert(self.build_entry(&revocation));
        self.by_age.push(revocation);
    }

    fn remove(&mut self, position: u64) -> Option<Revocation> {
        let revocation = self.by_age.remove(position)?;
        self.memory_bytes -= revocation.memory_bytes();
        self.by_device.remove(&self.build_entry(&revocation));
        self.removals -= usize::from(revocation.cause == RevocationCause::Removal);
        Some(revocation)
    }

    /// Removes the oldest `max` revocations that lie outside of `own`. Returns true if there were fewer.
    pub(in crate::state) fn trim(&mut self, own: ShardRange, max: usize) -> bool {
        let mut checked = self.trimmed.filter(|(_, range)| *range == own).map_or(0, |(at, _)| at);
        let later = self.by_age.after(checked).inspect(|it| checked = it.position);
        let foreign = later.filter(|it| !own.contains(&it.user)).map(|it| it.position);
        let foreign = Vec::from_iter(foreign.take(max));
        for position in &foreign {
            self.remove(*position);
        }
        self.trimmed = Some((checked, own));
        foreign.len() < max
    }

    /// Whether a token of this device is revoked. `is_issued_by` gets the time of a revocation.
    pub(crate) fn covers(&self, device: &DeviceId, is_issued_by: impl Fn(u64) -> bool) -> bool {
        !self.is_empty() && self.addressed_to(device).any(|it| is_issued_by(it.at_ms))
    }

    /// Like [`Self::covers`], for the revocations of single devices and a token that names no device.
    pub(crate) fn covers_user_token(
        &self,
        user: &[u8],
        is_issued_by: impl Fn(u64) -> bool,
    ) -> bool {
        !self.is_empty()
            && self.of_user(user).any(|it| it.covers_user_tokens() && is_issued_by(it.at_ms))
    }

    /// Whether the device or its user was revoked after the position `epoch`.
    pub(crate) fn has_revoked_after(&self, device: &DeviceId, epoch: u64) -> bool {
        self.addressed_to(device).any(|revocation| revocation.position > epoch)
    }

    /// The log time at which the oldest revocation leaves the table.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        self.by_age.first().map(Revocation::expires_at_ms)
    }

    /// Whether the time in the table is over for more than `count` revocations.
    pub(crate) fn has_more_expired(&self, count: usize, now_ms: u64) -> bool {
        let mut expired = self.by_age.iter().take_while(|it| it.expires_at_ms() <= now_ms);
        expired.nth(count).is_some()
    }

    /// Removes and returns the oldest revocation, if its time in the table is over.
    pub(crate) fn pop_expired(&mut self, now_ms: u64) -> Option<Revocation> {
        let oldest = self.by_age.first().filter(|it| it.expires_at_ms() <= now_ms)?;
        self.remove(oldest.position)
    }

    /// The revocations after a position, oldest first.
    pub(crate) fn newer_than(&self, position: u64) -> impl Iterator<Item = &Revocation> {
        self.by_age.after(position)
    }

    /// Adds the next part of an encoded [`RevocationList`]. No position may be above `last_position`.
    pub(crate) fn decode(&mut self, part: Bytes, last_position: u64) -> Result<(), DecodeError> {
        let mut reader = ByteReader::new(part);
        while reader.remaining() > 0 {
            count_record();
            let at = reader.offset();
            let revocation = Revocation::decode(&mut reader)?;
            let Revocation { position, device, .. } = revocation;
            let is_in_order = self.by_age.last_position() < position && position <= last_position;
            let may_follow = |earlier: &Revocation| {
                earlier.covers_user_tokens() && revocation.is_removal_of_one_device()
            };
            if !is_in_order || !self.find(&revocation.user, device..=device).all(may_follow) {
                return Err(DecodeError::Range { what: "revocation", at });
            }
            self.push(revocation);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    const CAUSES: [RevocationCause; 3] =
        [RevocationCause::Removal, RevocationCause::Erasure, RevocationCause::Operator];

    fn revocation(user: &str, device: u16, position: u64) -> Revocation {
        let cause = CAUSES[position as usize % CAUSES.len()];
        let user = user.as_bytes().into();
        Revocation { position, at_ms: 1_000 * position, user, device, cause }
    }

    fn revoke_users(count: u64) -> Revocations {
        let mut table = Revocations::default();
        for position in 1..=count {
            assert!(table.insert(revocation(&position.to_string(), 1, position), usize::MAX));
        }
        table
    }

    fn covers(table: &Revocations, user: &'static str, device: u16, token_ms: u64) -> bool {
        table.covers(&DeviceId::new(user, device), |at_ms| token_ms <= at_ms)
    }

    fn encode(table: &Revocations) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let Ok(()) = table.snapshot().encode::<Infallible>(|part| {
            parts.push(Bytes::copy_from_slice(part));
            Ok(())
        });
        parts
    }

    fn decode(parts: Vec<Bytes>, last_position: u64) -> Result<Revocations, DecodeError> {
        let mut table = Revocations::default();
        for part in parts {
            table.decode(part, last_position)?;
        }
        Ok(table)
    }

    #[test]
    fn a_revocation_covers_older_tokens_of_its_device_or_user() {
        let mut table = Revocations::default();
        assert!(!covers(&table, "ann", 1, 0));
        table.insert(revocation("ann", 1, 1), usize::MAX);
        assert!(covers(&table, "ann", 1, 1_000) && !covers(&table, "ann", 1, 1_001));
        assert!(!covers(&table, "ann", 2, 0));
        table.insert(revocation("ann", ALL_DEVICES, 2), usize::MAX);
        assert_eq!(table.len(), 1, "it replaces the revocation of the device");
        assert!(covers(&table, "ann", 2, 2_000) && covers(&table, "ann", 1, 2_000));
        assert!(!covers(&table, "anna", 1, 0));
        table.insert(revocation("ann", 2, 3), usize::MAX);
        assert!(covers(&table, "ann", 2, 3_000) && !covers(&table, "ann", 1, 3_000));
        assert!(table.newer_than(0).map(|it| it.position).eq([2, 3]));
        assert!(table.newer_than(2).map(|it| it.position).eq([3]));
    }

    #[test]
    fn a_revocation_leaves_the_table_when_its_time_is_over() {
        let mut table = revoke_users(3);
        for (now_ms, len) in [(999, 3), (1_000, 2), (1_999, 2), (3_000, 0)] {
            while table.pop_expired(REVOCATION_LIFE_MS + now_ms).is_some() {}
            assert_eq!(table.len(), len);
        }
        assert!(table.by_device.is_empty());
        assert_eq!(table.removal_count(), 0);
    }

    #[test]
    fn a_device_has_two_revocations_only_if_a_removal_follows_an_operator() {
        use RevocationCause::{Operator, Removal};
        let is_readable = |causes: &[RevocationCause]| {
            let mut table = Revocations::default();
            for (&cause, position) in causes.iter().zip(1..) {
                table.push(Revocation { cause, ..revocation("ann", 2, position) });
            }
            decode(encode(&table), 3).is_ok()
        };
        assert!(is_readable(&[Operator, Removal]));
        assert!(!is_readable(&[Removal, Operator]));
        assert!(!is_readable(&[Operator, Operator]));
        assert!(!is_readable(&[Operator, Removal, Removal]));
    }

    #[test]
    fn a_full_table_takes_only_revocations_that_replace_others() {
        let mut table = revoke_users(10);
        assert!(!table.insert(revocation("11", 1, 11), 10));
        assert!(table.insert(revocation("7", 1, 11), 10));
        assert_eq!(table.len(), 10);
    }

    #[test]
    fn only_a_table_beyond_the_earlier_limit_has_several_parts() {
        let last = REVOCATIONS_MAX as u64 + 1;
        assert_eq!(encode(&Revocations::default()).len(), 0);
        assert_eq!(encode(&revoke_users(last - 1)).len(), 1);
        let table = revoke_users(last);
        let parts = encode(&table);
        assert_eq!(parts.len(), 2);
        let decoded = decode(parts.clone(), last).unwrap();
        assert!(decoded.newer_than(0).eq(table.newer_than(0)));
        assert_eq!(decoded.removal_count(), table.removal_count());
        assert!(decode(parts.clone(), last - 1).is_err(), "after the last entry");
        assert!(decode(parts.into_iter().rev().collect(), last).is_err(), "out of order");
    }
}

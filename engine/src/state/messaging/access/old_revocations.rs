//! The dates of revocations that have left the table of recent ones.
//!
//! They stay until their user is erased, so a shard can have many millions. A change beside a snapshot
//! copies only one path of a tree.

use bytes::{BufMut, Bytes, BytesMut};

use super::AccessTable;
use crate::{
    codec::{ByteReader, DecodeError, put_count},
    command::{ALL_DEVICES, DeviceId, ShardRange},
    value::FieldTree,
};

const ENCODED_BYTES: usize = 2 + 8;
/// What a user takes in the tree, beside the name and the revocations.
const USER_OVERHEAD_BYTES: usize = 8;
/// In an encoded date, which has only 63 bits.
const COVERS_USER_TOKENS: u64 = 1 << 63;

#[derive(Clone, Copy, Debug)]
struct OldRevocation {
    /// The number of a device, or [`ALL_DEVICES`].
    device: u16,
    /// Tokens that were issued at this Unix time or earlier are revoked.
    date_ms: u64,
    /// True if this revocation of one device also covers the tokens that name no device.
    covers_user_tokens: bool,
}

impl OldRevocation {
    fn covers(self, device: u16, issued_at_ms: u64) -> bool {
        let is_addressed = self.device == device || self.device == ALL_DEVICES;
        is_addressed && issued_at_ms <= self.date_ms
    }

    /// True if this revocation covers every token that `other` covers.
    fn includes(self, other: Self) -> bool {
        let covers_user_tokens = self.covers_user_tokens || self.device == ALL_DEVICES;
        self.covers(other.device, other.date_ms)
            && (covers_user_tokens || !other.covers_user_tokens)
    }

    fn sort_key(self) -> (u16, bool) {
        (self.device, self.covers_user_tokens)
    }

    fn encode(self, out: &mut Vec<u8>) {
        let flag = if self.covers_user_tokens { COVERS_USER_TOKENS } else { 0 };
        out.put_u16_le(self.device);
        out.put_u64_le(self.date_ms | flag);
    }
}

fn read_revocations(encoded: &[u8]) -> impl Iterator<Item = OldRevocation> {
    let (revocations, _) = encoded.as_chunks::<ENCODED_BYTES>();
    revocations.iter().map(|&[low, high, date @ ..]| OldRevocation {
        device: u16::from_le_bytes([low, high]),
        date_ms: u64::from_le_bytes(date) & !COVERS_USER_TOKENS,
        covers_user_tokens: u64::from_le_bytes(date) & COVERS_USER_TOKENS != 0,
    })
}

fn field_bytes(user: &[u8], encoded: &[u8]) -> u64 {
    (USER_OVERHEAD_BYTES + user.len() + encoded.len()) as u64
}

/// The encoded revocations of each user of a bucket: at most one for each sort key, ascending.
#[derive(Clone, Default)]
pub(super) struct OldRevocations(FieldTree);

impl std::fmt::Debug for OldRevocations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "old revocations of {} users", self.0.len())
    }
}

impl OldRevocations {
    fn of_user(&self, user: &[u8]) -> impl Iterator<Item = OldRevocation> {
        read_revocations(self.0.get(user).unwrap_or_default())
    }

    pub(super) fn count_user_bytes(&self, user: &[u8]) -> u64 {
        self.0.get(user).map_or(0, |encoded| field_bytes(user, encoded))
    }

    pub(super) fn count_bytes(&self) -> u64 {
        self.0.iter_from(0).map(|(user, encoded)| field_bytes(user, encoded)).sum()
    }

    fn covers(&self, device: &DeviceId, issued_at_ms: u64) -> bool {
        self.of_user(&device.user).any(|it| it.covers(device.device, issued_at_ms))
    }

    fn covers_user_token(&self, user: &[u8], issued_at_ms: u64) -> bool {
        self.of_user(user).any(|it| it.covers_user_tokens && issued_at_ms <= it.date_ms)
    }

    fn add(&mut self, user: &[u8], new: OldRevocation) {
        if self.of_user(user).any(|old| old.includes(new)) {
            return;
        }
        let mut revocations = Vec::from_iter(self.of_user(user).filter(|old| !new.includes(*old)));
        revocations.insert(revocations.partition_point(|old| old.sort_key() < new.sort_key()), new);
        let mut encoded = Vec::with_capacity(revocations.len() * ENCODED_BYTES);
        for revocation in revocations {
            revocation.encode(&mut encoded);
        }
        self.0 = self.0.change(&[(user, Some(&encoded))]);
    }

    pub(super) fn remove(&mut self, user: &[u8]) {
        if self.0.get(user).is_some() {
            self.0 = self.0.change(&[(user, None)]);
        }
    }

    pub(super) fn trim(&mut self, own: ShardRange) {
        let foreign = self.0.iter_from(0).filter(|(user, _)| !own.contains(user));
        self.0 = self.0.change(&Vec::from_iter(foreign.map(|(user, _)| (user, None))));
    }

    /// Appends a record for each user. `begin_record` writes its head.
    pub(super) fn encode(&self, out: &mut BytesMut, begin_record: impl Fn(&mut BytesMut, &[u8])) {
        for (user, encoded) in self.0.iter_from(0) {
            begin_record(out, user);
            put_count(out, encoded.len() / ENCODED_BYTES);
            out.put_slice(encoded);
        }
    }

    /// Reads the revocations of one record, for [`Self::fill`].
    pub(super) fn decode_user(reader: &mut ByteReader) -> Result<Bytes, DecodeError> {
        let at = reader.offset();
        let count = reader.count(ENCODED_BYTES)?;
        let encoded = reader.bytes(count * ENCODED_BYTES)?;
        if !read_revocations(&encoded).is_sorted_by(|a, b| a.sort_key() < b.sort_key()) {
            return Err(DecodeError::Range { what: "old revocations", at });
        }
        Ok(encoded)
    }

    /// Adds all users of the bucket at once. Returns false if it has some already, or if their names do
    /// not ascend.
    pub(super) fn fill(&mut self, users: &[(Bytes, Bytes)]) -> bool {
        if self.0.len() > 0 || !users.is_sorted_by(|a, b| a.0 < b.0) {
            return false;
        }
        let changes = users.iter().map(|(user, encoded)| (&user[..], Some(&encoded[..])));
        self.0 = self.0.change(&Vec::from_iter(changes));
        true
    }
}

impl AccessTable {
    pub(in crate::state) fn add_old_revocation(
        &mut self,
        device: &DeviceId,
        date_ms: u64,
        covers_user_tokens: bool,
    ) {
        let date_ms = date_ms.min(COVERS_USER_TOKENS - 1);
        let new = OldRevocation { device: device.device, date_ms, covers_user_tokens };
        let revocations = &mut self.bucket_mut(&device.user).old_revocations;
        let freed_bytes = revocations.count_user_bytes(&device.user);
        revocations.add(&device.user, new);
        let added_bytes = revocations.count_user_bytes(&device.user);
        self.bytes.lists = self.bytes.lists + added_bytes - freed_bytes;
    }

    /// True if an old revocation covers a token that was issued at the Unix time `issued_at_ms`.
    pub(in crate::state) fn has_old_revocation(
        &self,
        device: &DeviceId,
        issued_at_ms: u64,
    ) -> bool {
        self.bucket(&device.user).is_some_and(|it| it.old_revocations.covers(device, issued_at_ms))
    }

    /// Like [`Self::has_old_revocation`], for the revocations of single devices and a token that names
    /// no device.
    pub(in crate::state) fn has_old_user_token_revocation(
        &self,
        user: &[u8],
        issued_at_ms: u64,
    ) -> bool {
        self.bucket(user).is_some_and(|it| it.old_revocations.covers_user_token(user, issued_at_ms))
    }
}

//! The dates of revocations that have left the table of recent ones. They keep out a login token that
//! lives longer than an entry of that table.

use bytes::{BufMut, BytesMut};

use super::AccessTable;
use crate::{
    ALL_DEVICES, DeviceId,
    codec::{ByteReader, DecodeError, put_count},
};

#[derive(Clone, Copy, Debug)]
struct OldRevocation {
    /// The number of a device, or [`ALL_DEVICES`].
    device: u16,
    /// Tokens that were issued at this Unix time or earlier are revoked.
    date_ms: u64,
}

impl OldRevocation {
    fn covers(self, device: u16, issued_at_ms: u64) -> bool {
        let is_addressed = self.device == device || self.device == ALL_DEVICES;
        is_addressed && issued_at_ms <= self.date_ms
    }
}

/// The old revocations of one user: at most one for each device number, ascending.
#[derive(Clone, Debug, Default)]
pub(super) struct OldRevocations(Vec<OldRevocation>);

impl OldRevocations {
    fn covers(&self, device: u16, issued_at_ms: u64) -> bool {
        self.0.iter().any(|revocation| revocation.covers(device, issued_at_ms))
    }

    fn add(&mut self, new: OldRevocation) {
        if self.covers(new.device, new.date_ms) {
            return;
        }
        self.0.retain(|old| !new.covers(old.device, old.date_ms));
        let index = self.0.partition_point(|old| old.device < new.device);
        self.0.reserve_exact(1);
        self.0.insert(index, new);
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_count(out, self.0.len());
        for revocation in &self.0 {
            out.put_u16_le(revocation.device);
            out.put_u64_le(revocation.date_ms);
        }
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        let revocations = reader.list(2 + 8, |reader| {
            Ok(OldRevocation { device: reader.u16()?, date_ms: reader.u64()? })
        })?;
        if !revocations.is_sorted_by(|a, b| a.device < b.device) {
            return Err(DecodeError::Range { what: "old revocations", at });
        }
        Ok(Self(revocations))
    }
}

impl AccessTable {
    pub(in crate::state) fn add_old_revocation(&mut self, device: &DeviceId, date_ms: u64) {
        let by_user = &mut self.bucket_mut(&device.user).old_revocations;
        let revocations = by_user.entry(device.user[..].into()).or_default();
        revocations.add(OldRevocation { device: device.device, date_ms });
    }

    /// True if an old revocation covers a token that was issued at the Unix time `issued_at_ms`.
    pub(in crate::state) fn has_old_revocation(
        &self,
        device: &DeviceId,
        issued_at_ms: u64,
    ) -> bool {
        let Some(bucket) = self.bucket(&device.user) else { return false };
        let revocations = bucket.old_revocations.get(&device.user[..]);
        revocations.is_some_and(|it| it.covers(device.device, issued_at_ms))
    }
}

//! A hash of everything that must be equal on all replicas.
//!
//! The order of users within a bucket may differ between replicas. So each user and value is hashed
//! separately, and the hashes are summed. Locations of messages are left out, because they also
//! differ between replicas. The hash does not cover the last applied log id, which is reported
//! separately.

use std::convert::Infallible;

use bytes::{BufMut, BytesMut};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    StateSnapshot, dedup::encode_dedup, encode_revocations, meta::encode_meta, users::encode_user,
};
use crate::limits::USER_BUCKETS;

impl StateSnapshot {
    pub(crate) fn hash(&self) -> u128 {
        let mut buffer = BytesMut::new();
        let mut users = 0_u128;
        for bucket in 0..USER_BUCKETS {
            self.visit(bucket, |name, user| {
                buffer.clear();
                encode_user(&mut buffer, name, user, None);
                users = users.wrapping_add(xxh3_128(&buffer));
            });
        }
        buffer.clear();
        let values = self.values.take_records().map(|it| xxh3_128(it.replicated_bytes()));
        buffer.put_u128_le(values.fold(users, u128::wrapping_add));
        self.header.encode_content(&mut buffer);
        encode_dedup(&mut buffer, &self.dedup);
        // Adds no bytes if there are no revocations. So builds that do not know revocations compute
        // the same hash.
        encode_revocations(&mut buffer, &self.revocations);
        encode_meta(&mut buffer, &self.meta);
        let Ok(()) = self.access.encode::<Infallible>(|part| {
            buffer.put_u128_le(xxh3_128(part));
            Ok(())
        });
        xxh3_128(&buffer)
    }
}

//! Who has made a request, and what it is about.

use std::net::SocketAddr;

use bytes::Bytes;
use smallvec::SmallVec;
use switchboard_api::{limits::USER_BYTES_MAX, v1};
use switchboard_engine::internal::{KeyRouting, ValueKey, limits::NAMESPACE_BYTES_MAX};
use switchboard_raft::shard_of;
use switchboard_service::grpc::Caller;

/// Only this many bytes are kept of a key, and of the name of a client.
const KEPT_BYTES_MAX: usize = 128;
/// A *route* is the shard that a key or a user would have among 2^31 shards.
pub(super) const ROUTE_BITS: u32 = 31;

/// The connection on which a request has come.
pub struct RequestSource {
    /// See [`v1::LoadClient::interface`].
    pub interface: &'static str,
    /// `None` for a caller in the node's own process.
    pub address: Option<SocketAddr>,
    pub name: String,
}

impl RequestSource {
    pub(super) fn of_caller(caller: Option<&Caller>) -> Self {
        let address = caller.and_then(Caller::address);
        let name = caller.and_then(Caller::name).unwrap_or_default().to_owned();
        Self { interface: if address.is_some() { "grpc" } else { "local" }, address, name }
    }

    pub(super) fn to_client(&self) -> v1::LoadClient {
        v1::LoadClient {
            interface: self.interface.to_owned(),
            host: self.address.map(|it| it.ip().to_canonical().to_string()).unwrap_or_default(),
            name: self.name[..self.name.floor_char_boundary(KEPT_BYTES_MAX)].to_owned(),
        }
    }
}

/// A value or a user. The default is for a request that names neither. No part needs to be valid.
#[derive(Clone, Copy, Default)]
pub struct RequestTarget<'a> {
    pub user: &'a [u8],
    pub namespace: &'a [u8],
    pub key: Option<&'a [u8]>,
}

impl<'a> RequestTarget<'a> {
    #[inline]
    pub fn user(user: &'a [u8]) -> Self {
        Self { user, ..Self::default() }
    }

    #[inline]
    pub fn value(name: &'a ValueKey) -> Self {
        let (user, namespace, key) = name.parts();
        Self { user, namespace, key: Some(key) }
    }

    pub(crate) fn value_ref(name: &'a v1::ValueRef) -> Self {
        Self { user: &name.user, namespace: &name.namespace, key: Some(&name.key) }
    }

    pub(crate) fn write(write: &'a v1::ValueWrite) -> Self {
        write.key.as_ref().map(Self::value_ref).unwrap_or_default()
    }

    /// `None` if the request has no shard.
    pub(super) fn route(self, routing: KeyRouting) -> Option<u32> {
        let routing_key = if self.user.is_empty() { routing.of_key(self.key?) } else { self.user };
        Some(shard_of(routing_key, 1 << ROUTE_BITS))
    }

    pub fn to_message(self) -> v1::LoadTarget {
        TargetCopy::new(self).to_message()
    }
}

/// What is kept of a target. It needs no allocation, and does not keep the request in memory.
pub(super) struct TargetCopy {
    user: SmallVec<[u8; USER_BYTES_MAX]>,
    namespace: SmallVec<[u8; NAMESPACE_BYTES_MAX]>,
    key: Option<SmallVec<[u8; KEPT_BYTES_MAX]>>,
    key_bytes: usize,
    /// 0 if `key` is whole.
    key_hash: u32,
}

impl TargetCopy {
    pub(super) fn new(target: RequestTarget<'_>) -> Self {
        let key = target.key.unwrap_or_default();
        Self {
            user: copy_start(target.user),
            namespace: copy_start(target.namespace),
            key: target.key.map(copy_start),
            key_bytes: key.len(),
            key_hash: if key.len() > KEPT_BYTES_MAX { shard_of(key, 1 << ROUTE_BITS) } else { 0 },
        }
    }

    pub(super) fn to_message(&self) -> v1::LoadTarget {
        v1::LoadTarget {
            user: Bytes::copy_from_slice(&self.user),
            namespace: Bytes::copy_from_slice(&self.namespace),
            key: self.key.as_deref().map(|key| Bytes::copy_from_slice(self.trim_key(key))),
            key_bytes: self.key_bytes as u32,
            key_hash: self.key_hash,
        }
    }

    /// Text that is cut inside a character would be shown as bytes.
    fn trim_key<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        match str::from_utf8(key) {
            Err(error) if key.len() < self.key_bytes && error.error_len().is_none() => {
                &key[..error.valid_up_to()]
            }
            _ => key,
        }
    }
}

fn copy_start<const N: usize>(bytes: &[u8]) -> SmallVec<[u8; N]> {
    SmallVec::from_slice(bytes.get(..N).unwrap_or(bytes))
}

//! The key-value store, for gRPC, HTTP and the Redis protocol. Each of them validates its requests.
//!
//! ```text
//!  any node: get_values, write_values, scan_values ── repeated through an election ──┐
//!  the shard's leader: read.rs, write.rs, scan.rs ◀──────────────────────────────────┘
//!  any replica: watch.rs
//! ```

mod read;
mod retry;
mod scan;
mod watch;
mod write;

use bytes::Bytes;
use switchboard_api::{limits as contract, v1};
use switchboard_engine::{FORMAT_VALUES, ValueInfo, ValueKey, limits as engine_limits};
use tonic::Status;

pub(crate) use self::read::LocalReader;
use crate::{errors, store_node::StoreNode};

impl StoreNode {
    pub(crate) fn check_format_supports_values(&self) -> Result<(), Status> {
        match self.active_format() {
            FORMAT_VALUES.. => Ok(()),
            _ if self.raft_node.shard_count().is_none() => Err(errors::not_initialized()),
            _ => Err(errors::format_too_old("using values", FORMAT_VALUES)),
        }
    }
}

/// The name of `key` with the user and in the namespace of `scope`.
fn engine_key(scope: &v1::ValueRef, key: &[u8]) -> Result<ValueKey, Status> {
    ValueKey::new(&scope.user, &scope.namespace, key).map_err(errors::value_limit)
}

fn is_expired(info: &ValueInfo, now_ms: u64) -> bool {
    info.expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
}

/// Leaves out the key and the data.
fn describe(info: &ValueInfo, now_ms: u64) -> v1::StoredValue {
    let (version, expires_at_ms) = (info.version(), info.expires_at_ms().unwrap_or(0));
    let (size, ttl_ms) = (info.size() as u32, expires_at_ms.saturating_sub(now_ms));
    v1::StoredValue { size, version, expires_at_ms, ttl_ms, ..Default::default() }
}

fn describe_with_key(info: &ValueInfo, now_ms: u64) -> v1::StoredValue {
    v1::StoredValue { key: Bytes::copy_from_slice(info.key()), ..describe(info, now_ms) }
}

const _: () = {
    assert!(contract::VALUE_BYTES_MAX == engine_limits::VALUE_BYTES_MAX);
    assert!(contract::VALUE_KEY_BYTES_MAX == engine_limits::VALUE_KEY_BYTES_MAX);
    assert!(contract::NAMESPACE_BYTES_MAX == engine_limits::NAMESPACE_BYTES_MAX);
    assert!(contract::VALUE_BYTES_MAX <= crate::limits::VALUE_RESPONSE_BYTES);
};

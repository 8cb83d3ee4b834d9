//! Checks the keys of back ends, for the HTTP API and the Redis protocol.
//!
//! A key is `sb_` and 64 hexadecimal digits, which encode 32 random bytes. Only its SHA-256 hash is
//! stored. The hash is in the meta group, so every node has it. The first bytes of the hash are the
//! public id of the key.
//!
//! A node checks a key without asking another node. A plain hash is enough, because a key has 256
//! random bits.
//!
//! Rejected alternatives:
//! - Keys in the configuration. Each change would need a restart.
//! - Signed tokens. Their revocation would still need a replicated list.

use std::time::{Duration, Instant};

use aws_lc_rs::{constant_time::verify_slices_are_equal, digest};
use switchboard_engine::internal::{ApiKeyId, ApiKeyInfo};

use crate::{cluster::replicas::Replicas, hex};

/// A node calls an API key wrong only if its replica of the meta group is at most this stale.
const API_KEYS_STALENESS_MS_MAX: u64 = 1_000;
/// A refused key counts as a refusal of clients for this long.
const REFUSED_KEY_MEMORY: Duration = Duration::from_secs(60);

/// An action that an API key can permit. The discriminant is a bit position in the replicated
/// state, so it must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Send messages as the system or for a user.
    SendMessages = 0,
    /// Read the devices, mailboxes and access lists of users.
    ReadUsers = 1,
    /// Revoke logins.
    RevokeUsers = 2,
    /// Erase users and remove devices.
    EraseUsers = 3,
    /// Read the state of the cluster, and plan actions.
    ReadCluster = 4,
    /// Carry out actions on the cluster.
    OperateCluster = 5,
    /// Change who may write to whom.
    ChangeAccess = 6,
    /// List and remove the reports of users.
    HandleReports = 7,
    /// Read and write values.
    Values = 8,
}

impl Scope {
    /// Every scope, in the order of their bits.
    pub const ALL: [Self; 9] = [
        Self::SendMessages,
        Self::ReadUsers,
        Self::RevokeUsers,
        Self::EraseUsers,
        Self::ReadCluster,
        Self::OperateCluster,
        Self::ChangeAccess,
        Self::HandleReports,
        Self::Values,
    ];

    /// The scope's name, as used in requests and in the documentation.
    pub fn name(self) -> &'static str {
        match self {
            Self::SendMessages => "messages:send",
            Self::ReadUsers => "users:read",
            Self::RevokeUsers => "users:revoke",
            Self::EraseUsers => "users:erase",
            Self::ReadCluster => "cluster:read",
            Self::OperateCluster => "cluster:operate",
            Self::ChangeAccess => "users:access",
            Self::HandleReports => "reports:handle",
            Self::Values => "values",
        }
    }

    /// The scope's bit in the stored set of a key's scopes.
    pub fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// An API key that a request presented and that passed validation.
#[derive(Clone, Copy, Debug)]
pub struct ValidApiKey {
    id: ApiKeyId,
    scopes: u32,
}

impl ValidApiKey {
    pub fn allows(&self, scope: Scope) -> bool {
        self.scopes & scope.bit() != 0
    }

    /// The public id, for log messages.
    pub fn id(&self) -> String {
        hex(&self.id)
    }
}

/// The SHA-256 hash of a key.
pub fn hash_key(key: &str) -> [u8; 32] {
    let mut sha256 = [0; 32];
    sha256.copy_from_slice(digest::digest(&digest::SHA256, key.as_bytes()).as_ref());
    sha256
}

/// True if the key has not been revoked since its validation.
pub fn has_api_key(replicas: &Replicas, key: &ValidApiKey) -> bool {
    replicas.read_meta(|meta| meta.api_key(&key.id).is_some())
}

/// The name of a key; empty if the key has been revoked since its validation.
pub fn api_key_name(replicas: &Replicas, key: &ValidApiKey) -> String {
    let meta = replicas.meta().shard();
    meta.meta(|meta| meta.api_key(&key.id).map(|key| key.name.clone())).unwrap_or_default()
}

/// Checks a key against this node's replica of the meta group. An attacker who measures how
/// long the check takes learns at most the public id of a key.
pub fn check_api_key(replicas: &Replicas, key: &str) -> Option<ValidApiKey> {
    let sha256 = hash_key(key);
    let id = ApiKeyInfo::id_of(&sha256);
    replicas.read_meta(|meta| {
        let known = meta.api_key(&id)?;
        verify_slices_are_equal(&known.sha256, &sha256).ok()?;
        Some(ValidApiKey { id, scopes: known.scopes })
    })
}

/// Records that a client was refused because its key is unknown.
pub fn note_refused_api_key(replicas: &Replicas) {
    *replicas.unknown_key_at.lock() = Some(Instant::now());
}

/// True if a client was lately refused because its key is unknown.
pub fn has_refused_api_key(replicas: &Replicas) -> bool {
    replicas.unknown_key_at.lock().is_some_and(|at| at.elapsed() < REFUSED_KEY_MEMORY)
}

/// Whether a word that [`check_api_key`] has not found may be a valid key all the same, because this
/// node has not heard from the meta group lately.
pub fn may_lack_api_key(replicas: &Replicas, word: &str) -> bool {
    let meta = replicas.meta();
    let is_recent = meta.staleness().ms.is_some_and(|ms| ms <= API_KEYS_STALENESS_MS_MAX);
    let is_current = is_recent && !meta.is_new() && !meta.is_wrong();
    word.starts_with("sb_") && !is_current
}

//! The API keys that back ends use to call the HTTP API.

use super::MetaState;
use crate::{
    command::{AddApiKey, ApiKeyId},
    limits::API_KEYS_MAX,
    redacted::redacted_debug,
    reply::CommandStatus,
};

/// An API key. The key itself is not stored, only its hash.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKeyInfo {
    /// The SHA-256 hash of the key.
    pub sha256: [u8; 32],
    /// What the key allows, one bit for each scope.
    pub scopes: u32,
    /// Log time at which the key was added, Unix milliseconds.
    pub created_at_ms: u64,
    /// A name for the key, chosen by the operator.
    pub name: String,
}

redacted_debug!(ApiKeyInfo { scopes, created_at_ms, name } redacted { sha256 });

impl ApiKeyInfo {
    /// The id of the key with this hash.
    #[must_use]
    pub fn id_of(sha256: &[u8; 32]) -> ApiKeyId {
        let [a, b, c, d, e, f, g, h, ..] = *sha256;
        [a, b, c, d, e, f, g, h]
    }

    /// The public id of the key.
    #[must_use]
    pub fn id(&self) -> ApiKeyId {
        Self::id_of(&self.sha256)
    }
}

impl MetaState {
    /// All API keys, by id.
    pub fn api_keys(&self) -> impl Iterator<Item = &ApiKeyInfo> {
        self.api_keys.values()
    }

    /// The API key with this id.
    pub fn api_key(&self, id: &ApiKeyId) -> Option<&ApiKeyInfo> {
        self.api_keys.get(id)
    }

    pub(super) fn add_api_key(&mut self, command: &AddApiKey, now_ms: u64) -> CommandStatus {
        let AddApiKey { sha256, scopes, name } = command.clone();
        match self.api_key(&ApiKeyInfo::id_of(&sha256)) {
            Some(known) if known.sha256 == sha256 => return CommandStatus::Duplicate,
            Some(_) => return CommandStatus::Invalid,
            None if self.api_keys.len() >= API_KEYS_MAX => return CommandStatus::Invalid,
            None => {}
        }
        let key = ApiKeyInfo { sha256, scopes, created_at_ms: now_ms, name };
        self.api_keys.insert(key.id(), key);
        CommandStatus::Ok
    }

    pub(super) fn remove_api_key(&mut self, id: ApiKeyId) -> CommandStatus {
        self.api_keys.remove(&id);
        CommandStatus::Ok
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;
    use crate::state::{decode_meta, encode_meta};

    fn encode_to_bytes(meta: &MetaState) -> Bytes {
        let mut out = BytesMut::new();
        encode_meta(&mut out, meta);
        out.freeze()
    }

    #[test]
    fn keys_are_bounded_removable_and_survive_a_checkpoint() {
        let mut meta = MetaState::default();
        let without_keys = encode_to_bytes(&meta);
        let key = |n: u64| {
            let mut sha256 = [7; 32];
            sha256[..8].copy_from_slice(&n.to_be_bytes());
            AddApiKey { sha256, scopes: 5, name: format!("key {n}") }
        };
        let max = API_KEYS_MAX as u64;
        for n in 0..max {
            assert_eq!(meta.add_api_key(&key(n), 100), CommandStatus::Ok);
        }
        assert_eq!(meta.add_api_key(&key(max), 100), CommandStatus::Invalid, "too many");
        assert_eq!(meta.add_api_key(&key(3), 200), CommandStatus::Duplicate);
        let same_id = AddApiKey { sha256: [0; 32], ..key(0) };
        assert_eq!(meta.add_api_key(&same_id, 200), CommandStatus::Invalid, "the hash differs");
        assert_eq!(decode_meta(encode_to_bytes(&meta)).as_ref(), Ok(&meta));
        let third = meta.api_key(&3_u64.to_be_bytes()).unwrap();
        assert_eq!((third.name.as_str(), third.scopes, third.created_at_ms), ("key 3", 5, 100));
        for n in 0..max {
            assert_eq!(meta.remove_api_key(n.to_be_bytes()), CommandStatus::Ok);
        }
        assert_eq!(
            encode_to_bytes(&meta),
            without_keys,
            "older releases read a state without keys"
        );
    }
}

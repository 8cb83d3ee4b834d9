//! The keys with which back ends call the HTTP API.
//!
//! A key is `sb_` and 64 hexadecimal digits, which encode 32 random bytes. Only its SHA-256 hash is
//! stored. The hash is in the meta group, so every node has it. The first bytes of the hash are the
//! public id of the key.

use aws_lc_rs::{constant_time::verify_slices_are_equal, digest, rand};
use switchboard_api::{v1, validate};
use switchboard_engine::{
    AddApiKey, ApiKeyId, ApiKeyInfo, Command, FORMAT_API_KEYS, RemoveApiKey, limits::API_KEYS_MAX,
};
use tonic::Status;

use crate::{errors, peers::membership::hex, store_node::StoreNode};

/// An action that an API key can permit. The discriminant is a bit position in the replicated
/// state, so it must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    SendMessages = 0,
    ReadUsers = 1,
    RevokeUsers = 2,
    EraseUsers = 3,
    ReadCluster = 4,
    OperateCluster = 5,
    ChangeAccess = 6,
    HandleReports = 7,
    Values = 8,
}

impl Scope {
    pub(crate) const ALL: [Self; 9] = [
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
    pub(crate) fn name(self) -> &'static str {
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

    fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// An API key that a request presented and that passed validation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValidApiKey {
    id: ApiKeyId,
    scopes: u32,
}

impl ValidApiKey {
    pub(crate) fn allows(&self, scope: Scope) -> bool {
        self.scopes & scope.bit() != 0
    }

    /// The public id, for log messages.
    pub(crate) fn id(&self) -> String {
        hex(&self.id)
    }
}

/// The SHA-256 hash of a key.
fn hash_key(key: &str) -> [u8; 32] {
    let mut sha256 = [0; 32];
    sha256.copy_from_slice(digest::digest(&digest::SHA256, key.as_bytes()).as_ref());
    sha256
}

fn parse_scopes(names: &[String]) -> Result<u32, Status> {
    if names.is_empty() {
        // A back end must not be able to drain nodes just because nobody has limited its key.
        let defaults = Scope::ALL.into_iter().filter(|scope| *scope != Scope::OperateCluster);
        return Ok(defaults.map(Scope::bit).sum());
    }
    names.iter().try_fold(0, |bits, name| {
        let scope = Scope::ALL.into_iter().find(|scope| scope.name() == name);
        scope.map(|scope| bits | scope.bit()).ok_or_else(|| errors::unknown_scope(name))
    })
}

fn describe_key(key: &ApiKeyInfo) -> v1::ApiKey {
    let has = |scope: &Scope| key.scopes & scope.bit() != 0;
    v1::ApiKey {
        id: hex(&key.id()),
        name: key.name.clone(),
        scopes: Scope::ALL.iter().filter(|s| has(s)).map(|s| s.name().to_owned()).collect(),
        created_at_ms: key.created_at_ms,
    }
}

impl StoreNode {
    /// Generates a new key, unless the request supplies a key's hash. Then asks the leader of the
    /// meta group to store the hash.
    pub(crate) async fn create_api_key(
        &self,
        mut request: v1::CreateApiKeyRequest,
    ) -> Result<v1::CreateApiKeyResponse, Status> {
        validate::api_key_name(&request.name).map_err(|fault| errors::invalid_request(&fault))?;
        let mut secret = String::new();
        if request.sha256.is_empty() {
            let mut random = [0; 32];
            rand::fill(&mut random).map_err(|error| errors::internal(error.to_string()))?;
            secret = format!("sb_{}", hex(&random));
            request.sha256 = hash_key(&secret).to_vec().into();
        }
        let created = self.ask_meta_leader(request).await?;
        Ok(v1::CreateApiKeyResponse { secret, ..created })
    }

    /// Stores the hash of a key. Called on the leader of the meta group.
    pub(crate) async fn store_api_key_hash(
        &self,
        request: v1::CreateApiKeyRequest,
    ) -> Result<v1::CreateApiKeyResponse, Status> {
        let v1::CreateApiKeyRequest { name, scopes, sha256 } = request;
        let scopes = parse_scopes(&scopes)?;
        let sha256 = <[u8; 32]>::try_from(sha256.as_ref())
            .map_err(|_| errors::invalid_key_hash_length(sha256.len()))?;
        if self.active_format() < FORMAT_API_KEYS {
            return Err(errors::format_too_old("creating an API key", FORMAT_API_KEYS));
        }
        if self.raft_node.meta().shard().meta(|meta| meta.api_keys().count()) >= API_KEYS_MAX {
            return Err(errors::too_many_api_keys(API_KEYS_MAX));
        }
        self.change_meta(Command::AddApiKey(AddApiKey { sha256, scopes, name })).await?;
        let id = ApiKeyInfo::id_of(&sha256);
        let key = self.raft_node.meta().shard().meta(|meta| meta.api_key(&id).map(describe_key));
        Ok(v1::CreateApiKeyResponse { key, secret: String::new() })
    }

    pub(crate) fn list_api_keys(&self) -> v1::ListApiKeysResponse {
        let keys =
            self.raft_node.meta().shard().meta(|meta| meta.api_keys().map(describe_key).collect());
        v1::ListApiKeysResponse { keys }
    }

    /// Whether a key has not been revoked since its validation.
    pub(crate) fn has_api_key(&self, key: &ValidApiKey) -> bool {
        self.raft_node.meta().shard().meta(|meta| meta.api_key(&key.id).is_some())
    }

    /// The name of a key; empty if the key has been revoked since its validation.
    pub(crate) fn api_key_name(&self, key: &ValidApiKey) -> String {
        let meta = self.raft_node.meta().shard();
        meta.meta(|meta| meta.api_key(&key.id).map(|key| key.name.clone())).unwrap_or_default()
    }

    /// Removes a key. Called on the leader of the meta group.
    pub(crate) async fn revoke_api_key(
        &self,
        request: v1::RevokeApiKeyRequest,
    ) -> Result<v1::RevokeApiKeyResponse, Status> {
        let find = |key: &&ApiKeyInfo| hex(&key.id()) == request.id;
        let id =
            self.raft_node.meta().shard().meta(|m| m.api_keys().find(find).map(ApiKeyInfo::id));
        let id = id.ok_or_else(|| errors::unknown_api_key(&request.id))?;
        self.change_meta(Command::RemoveApiKey(RemoveApiKey { id })).await?;
        Ok(v1::RevokeApiKeyResponse {})
    }

    /// Checks a key against this node's replica of the meta group. An attacker who measures how
    /// long the check takes learns at most the public id of a key.
    pub(crate) fn check_api_key(&self, key: &str) -> Option<ValidApiKey> {
        let sha256 = hash_key(key);
        let id = ApiKeyInfo::id_of(&sha256);
        self.raft_node.meta().shard().meta(|meta| {
            let known = meta.api_key(&id)?;
            verify_slices_are_equal(&known.sha256, &sha256).ok()?;
            Some(ValidApiKey { id, scopes: known.scopes })
        })
    }
}

//! Manages the keys of back ends. The meta group stores only their hashes.

use std::sync::Arc;

use aws_lc_rs::rand;
use switchboard_api::{v1, validate};
use switchboard_engine::internal::{
    AddApiKey, ApiKeyInfo, Command, RemoveApiKey, limits::API_KEYS_MAX,
};
use switchboard_node::{Forwarder, Replicas, Scope, hash_key, hex};
use tonic::Status;

use super::call_marks::compute_mark_id;
use crate::errors;

/// Creates, lists and revokes API keys.
pub struct ApiKeys {
    replicas: Arc<Replicas>,
    forwarder: Arc<Forwarder>,
}

impl ApiKeys {
    pub(crate) fn new(replicas: &Arc<Replicas>, forwarder: &Arc<Forwarder>) -> Arc<Self> {
        Arc::new(Self { replicas: replicas.clone(), forwarder: forwarder.clone() })
    }

    /// Generates a new key, unless the request supplies a key's hash. Then asks the leader of the
    /// meta group to store the hash.
    pub async fn create_api_key(
        &self,
        mut request: v1::CreateApiKeyRequest,
    ) -> Result<v1::CreateApiKeyResponse, Status> {
        validate::api_key_name(&request.name).map_err(|fault| errors::invalid_request(&fault))?;
        let mut secret = String::new();
        if request.sha256.is_empty() {
            secret = generate_api_key().map_err(|error| errors::internal(error.to_string()))?;
            request.sha256 = hash_key(&secret).to_vec().into();
        }
        let created =
            self.forwarder.ask_meta_leader(request, |it| self.store_api_key_hash(it)).await?;
        Ok(v1::CreateApiKeyResponse { secret, ..created })
    }

    /// Stores the hash of a key. Called on the leader of the meta group.
    pub(crate) async fn store_api_key_hash(
        &self,
        request: v1::CreateApiKeyRequest,
    ) -> Result<v1::CreateApiKeyResponse, Status> {
        let key = parse_new_key(&request)?;
        let v1::CreateApiKeyRequest { name, request_id, .. } = request;
        // The hash is left out, because the store makes a new key for each attempt.
        let call = v1::CreateApiKeyRequest { name, request_id, ..Default::default() };
        let mark_id = compute_mark_id(request_id, &call);
        self.replicas.check_serving()?;
        if self.replicas.read_meta(|meta| meta.api_keys().count()) >= API_KEYS_MAX {
            return Err(errors::too_many_api_keys(API_KEYS_MAX));
        }
        let id = ApiKeyInfo::id_of(&key.sha256);
        let mut command = Command::AddApiKey(key);
        if let Some(id) = mark_id {
            command = command.with_mark(id);
        }
        self.replicas.change_meta(command).await?;
        let key = self.replicas.read_meta(|meta| meta.api_key(&id).map(describe_key));
        if key.is_none() && mark_id.is_some() {
            return Err(errors::api_key_created_before());
        }
        Ok(v1::CreateApiKeyResponse { key, secret: String::new() })
    }

    pub(crate) fn list_api_keys(&self) -> v1::ListApiKeysResponse {
        let keys = self.replicas.read_meta(|meta| meta.api_keys().map(describe_key).collect());
        v1::ListApiKeysResponse { keys }
    }

    /// Removes a key. Called on the leader of the meta group.
    pub(crate) async fn revoke_api_key(
        &self,
        request: v1::RevokeApiKeyRequest,
    ) -> Result<v1::RevokeApiKeyResponse, Status> {
        // Otherwise a key that was just created could be reported as unknown, and stay valid.
        self.replicas.confirm_meta_leadership().await?;
        let find = |key: &&ApiKeyInfo| hex(&key.id()) == request.id;
        let id = self.replicas.read_meta(|m| m.api_keys().find(find).map(ApiKeyInfo::id));
        let id = id.ok_or_else(|| errors::unknown_api_key(&request.id))?;
        self.replicas.change_meta(Command::RemoveApiKey(RemoveApiKey { id })).await?;
        Ok(v1::RevokeApiKeyResponse {})
    }
}

/// A new secret key. Fails if the system has no random numbers.
pub fn generate_api_key() -> Result<String, aws_lc_rs::error::Unspecified> {
    let mut random = [0; 32];
    rand::fill(&mut random)?;
    Ok(format!("sb_{}", hex(&random)))
}

/// Converts a request that has the hash of its key.
pub(crate) fn parse_new_key(request: &v1::CreateApiKeyRequest) -> Result<AddApiKey, Status> {
    let scopes = parse_scopes(&request.scopes)?;
    let sha256 = <[u8; 32]>::try_from(request.sha256.as_ref())
        .map_err(|_| errors::invalid_key_hash_length(request.sha256.len()))?;
    Ok(AddApiKey { sha256, scopes, name: request.name.clone() })
}

fn parse_scopes(names: &[String]) -> Result<u32, Status> {
    if names.is_empty() {
        // A key must not be able to drain nodes unless the operator has named that scope.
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

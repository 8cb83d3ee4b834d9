//! The keys that verify login tokens, and a cache of the tokens already verified.

use std::sync::Arc;

use serde_json::Value;
use switchboard_api::device::v1::Hello;
use switchboard_process::decode_base64;

use super::{
    claims::{Claims, ExpectedClaims, GrantCache, TokenGrant, digest},
    key_formats::key_id,
    refusal::TokenRefusal,
    verification_key::VerificationKey,
};

/// Maximum number of keys that are tried for one token, if the token does not say which key signed
/// it.
const AUTH_KEYS_TRIED_MAX: usize = 4;

/// The parts of a JWT (RFC 7515). Nothing in it is verified.
struct SignedToken<'a> {
    algorithm: String,
    key_id: Option<String>,
    /// The header and the claims, as they were signed.
    message: &'a str,
    signature: Vec<u8>,
}

impl<'a> SignedToken<'a> {
    fn parse(token: &'a str) -> Result<Self, TokenRefusal> {
        let parts: Vec<&str> = token.splitn(4, '.').collect();
        let [header, _, signature] = parts[..] else { return Err(TokenRefusal::Malformed) };
        let message = &token[..token.len() - signature.len() - 1];
        let decode = |part| decode_base64(part).map_err(|_| TokenRefusal::Malformed);
        let header: Value =
            serde_json::from_slice(&decode(header)?).map_err(|_| TokenRefusal::Malformed)?;
        let algorithm = header["alg"].as_str().ok_or(TokenRefusal::Malformed)?.to_owned();
        if algorithm.eq_ignore_ascii_case("none") {
            return Err(TokenRefusal::Unsigned);
        }
        // `crit` lists extensions that the gateway must support, but it supports none.
        if !header["crit"].is_null() {
            return Err(TokenRefusal::Malformed);
        }
        Ok(Self { algorithm, key_id: key_id(&header), message, signature: decode(signature)? })
    }
}

/// The current keys of all sources. Each change of the keys creates a new ring, with an empty token
/// cache. So tokens signed by a removed key are refused.
#[derive(Debug)]
pub(super) struct KeyRing {
    /// The keys of each source.
    pub(super) sources: Vec<Arc<Vec<VerificationKey>>>,
    verified_tokens: GrantCache,
}

impl KeyRing {
    pub(super) fn new(sources: Vec<Arc<Vec<VerificationKey>>>) -> Self {
        Self { sources, verified_tokens: GrantCache::new() }
    }

    /// Checks a token against the cache of verified tokens. Returns `None` on a cache miss.
    pub(super) fn check_cached(
        &self,
        hello: &Hello,
        unix_ms: u64,
    ) -> Option<Result<TokenGrant, TokenRefusal>> {
        let grant = self.verified_tokens.get(&digest(hello), unix_ms)?;
        Some(if grant.has_expired(unix_ms) { Err(TokenRefusal::Expired) } else { Ok(grant) })
    }

    /// Verifies the token of `hello` and checks its claims.
    pub(super) fn check_uncached(
        &self,
        hello: &Hello,
        expected: &ExpectedClaims,
        unix_ms: u64,
    ) -> Result<TokenGrant, TokenRefusal> {
        let grant = self.verify(&hello.token)?.check_token(hello, expected, unix_ms)?;
        self.verified_tokens.insert(digest(hello), grant, u64::MAX);
        Ok(grant)
    }

    /// Verifies the signature of `token`, and returns its claims.
    fn verify(&self, token: &str) -> Result<Claims, TokenRefusal> {
        let SignedToken { algorithm, key_id: id, message, signature } = SignedToken::parse(token)?;
        let keys = self.sources.iter().flat_map(|keys| keys.iter());
        let mut usable: Vec<_> = keys.filter(|key| key.allows(&algorithm)).collect();
        if usable.is_empty() {
            return Err(TokenRefusal::Algorithm);
        }
        let claims = Claims::of_token(token);
        let is_of_issuer = |key: &VerificationKey| {
            let issuer = key.issuer.as_deref();
            issuer.is_none_or(|it| claims.as_ref().is_some_and(|claims| claims.is_issued_by(it)))
        };
        // The tenants of a provider may share their keys, so the token's own issuer goes first.
        usable.sort_by_key(|key| !is_of_issuer(key));
        // The key that matches the token's `kid` is tried first. Keys without an id are candidates
        // too.
        let named = usable.iter().filter(|key| id.is_some() && key.id == id);
        let unnamed = usable.iter().filter(|key| id.is_none() || key.id.is_none());
        let mut refusal = TokenRefusal::UnknownKey;
        for key in named.chain(unnamed).take(AUTH_KEYS_TRIED_MAX) {
            if key.verifies(&algorithm, message.as_bytes(), &signature) {
                return if is_of_issuer(key) {
                    claims.ok_or(TokenRefusal::Claims)
                } else {
                    Err(TokenRefusal::Issuer)
                };
            }
            refusal = TokenRefusal::Signature;
        }
        Err(refusal)
    }
}

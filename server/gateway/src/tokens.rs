//! Login tokens: who may log in as which device, and for how long.
//!
//! ```text
//!                      ┌─▶ verifier: the application's own check, if it embeds the gateway
//!  Hello, Renew ─▶ token_checker ─▶ login_keys ─▶ key_ring: signature ─▶ claims ─▶ grant
//!                      └─▶ auth_service: the application's back end answers with claims
//! ```
//! The signature of a token is checked before its claims. So the claims of an unsigned token have
//! no effect.

mod auth_service;
mod claims;
mod key_formats;
mod key_ring;
mod login_keys;
mod mint;
#[cfg(test)]
mod provider_tests;
mod refusal;
mod signature_threads;
#[cfg(test)]
mod tests;
mod token_checker;
mod verification_key;

use std::{fmt, sync::Arc};

use switchboard_api::device::v1::Hello;

pub(crate) use self::{
    claims::{TokenGrant, device_in_token, has_expired},
    refusal::TokenRefusal,
    token_checker::TokenChecker,
};
pub use self::{
    key_formats::LoginKeyFault,
    login_keys::LoginKeyError,
    mint::{MintError, SigningKey, TokenRequest},
    token_checker::TokenCheckerError,
};

/// Why a token was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is not valid for this user and device.
    #[error("invalid token for this device")]
    Invalid,
    /// The token has expired.
    #[error("expired token")]
    Expired,
}

type TokenCheck = dyn Fn(&Hello) -> Result<(), TokenError> + Send + Sync;

/// Checks that the token of a Hello is valid for its user and device. A device that renews its
/// token sends no Hello. So the gateway builds a Hello with the new token and passes it to the
/// check.
///
/// If the configuration has keys for tokens, a token must pass this check and also be verified by
/// those keys.
#[derive(Clone)]
pub struct TokenVerifier(Arc<TokenCheck>);

impl TokenVerifier {
    /// Creates a verifier that calls `check`. `check` runs on the connection's task, so it must not
    /// block.
    pub fn new(check: impl Fn(&Hello) -> Result<(), TokenError> + Send + Sync + 'static) -> Self {
        Self(Arc::new(check))
    }

    /// Accepts every token, even an empty one.
    #[must_use]
    pub fn accept_any() -> Self {
        Self::new(|_| Ok(()))
    }

    pub(crate) fn check(&self, hello: &Hello) -> Result<(), TokenError> {
        (self.0)(hello)
    }
}

impl fmt::Debug for TokenVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenVerifier")
    }
}

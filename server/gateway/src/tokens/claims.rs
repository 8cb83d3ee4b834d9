//! The claims of a login token, and what they allow.

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use serde::Deserialize;
use switchboard_api::{device::v1::Hello, limits::TOKEN_LIFE_MAX_MS};

use super::refusal::TokenRefusal;
use crate::limits::CLOCK_SKEW_MAX;

/// What a valid token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TokenGrant {
    /// When the token expires, Unix time in seconds. 0: never.
    pub(crate) expires_at_s: u32,
    /// The time at which the token was issued, Unix milliseconds. 0: the token cannot be revoked.
    pub(crate) issued_at_ms: u64,
}

impl TokenGrant {
    /// The grant that every login gets if the gateway does not check tokens.
    pub(crate) const UNLIMITED: Self = Self { expires_at_s: 0, issued_at_ms: 0 };

    /// Whether the token expired more than [`CLOCK_SKEW_MAX`] ago. The margin allows for clock
    /// skew.
    pub(crate) fn has_expired(self, unix_ms: u64) -> bool {
        has_expired(self.expires_at_s, unix_ms)
    }

    pub(crate) fn expires_at_ms(self) -> u64 {
        u64::from(self.expires_at_s) * 1_000
    }
}

/// See [`TokenGrant::has_expired`].
pub(crate) fn has_expired(expires_at_s: u32, unix_ms: u64) -> bool {
    let expires_at_ms = u64::from(expires_at_s) * 1_000;
    expires_at_s != 0 && expires_at_ms.saturating_add(skew_ms()) <= unix_ms
}

/// The issuer and the audience that tokens must have, from the gateway's configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExpectedClaims {
    pub(crate) issuer: Option<String>,
    pub(crate) audience: Option<String>,
}

/// The claims of a token (RFC 7519), or the answer of an authentication service.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Claims {
    sub: Option<String>,
    /// Replaces `sub` if the user id is not UTF-8.
    user_base64: Option<String>,
    device: Option<u32>,
    // Times are seconds and may have a fraction.
    exp: Option<f64>,
    nbf: Option<f64>,
    pub(super) iat: Option<f64>,
    iss: Option<String>,
    aud: Option<Audience>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Many(Vec<String>),
}

impl Claims {
    /// Checks that the token is valid for the device of `hello`. The expiry is checked last, so
    /// that a device gets [`TokenRefusal::Expired`] only if a newer token would be accepted.
    /// `expected` is `None` if the application's service has checked issuer and audience.
    pub(super) fn check(
        &self,
        hello: &Hello,
        expected: Option<&ExpectedClaims>,
        unix_ms: u64,
    ) -> Result<TokenGrant, TokenRefusal> {
        let require = |holds, refusal| if holds { Ok(()) } else { Err(refusal) };
        require(self.is_for_user(&hello.user), TokenRefusal::OtherUser)?;
        require(self.device.is_none_or(|it| it == hello.device), TokenRefusal::OtherDevice)?;
        if let Some(ExpectedClaims { issuer, audience }) = expected {
            require(issuer.is_none() || self.iss == *issuer, TokenRefusal::Issuer)?;
            let is_for_gateway = match (&self.aud, audience) {
                (None, expected) => expected.is_none(),
                // A token with an audience is for that audience only (RFC 7519).
                (Some(_), None) => false,
                (Some(Audience::One(one)), Some(name)) => one == name,
                (Some(Audience::Many(many)), Some(name)) => many.contains(name),
            };
            require(is_for_gateway, TokenRefusal::Audience)?;
        }
        let expires_at_ms = to_ms(self.exp.ok_or(TokenRefusal::NoExpiry)?);
        let latest_ms = unix_ms + skew_ms();
        // The store forgets a revocation after `TOKEN_LIFE_MAX_MS`, so no token may live longer.
        let life_ms =
            expires_at_ms.saturating_sub(self.iat.map_or(latest_ms, to_ms).min(latest_ms));
        require(life_ms <= TOKEN_LIFE_MAX_MS, TokenRefusal::LifeTooLong)?;
        let begins_at_ms = self.nbf.into_iter().chain(self.iat).map(to_ms).max();
        require(begins_at_ms.unwrap_or(0) <= latest_ms, TokenRefusal::NotYetValid)?;
        let grant = TokenGrant {
            // 0 would mean that the token never expires.
            expires_at_s: u32::try_from(expires_at_ms / 1_000).unwrap_or(u32::MAX).max(1),
            // A token without `iat` counts as older than every revocation.
            issued_at_ms: self.iat.map_or(1, to_ms).max(1),
        };
        require(!grant.has_expired(unix_ms), TokenRefusal::Expired)?;
        Ok(grant)
    }

    fn is_for_user(&self, user: &[u8]) -> bool {
        match (&self.user_base64, &self.sub) {
            (Some(encoded), _) => STANDARD.decode(encoded).is_ok_and(|decoded| decoded == user),
            (None, Some(name)) => name.as_bytes() == user,
            (None, None) => false,
        }
    }
}

/// Whether a token may have been issued after `unix_ms`, judging by its `iat` and allowing for
/// [`CLOCK_SKEW_MAX`] of clock skew. The signature is not checked. A token without `iat` counts as
/// issued in 1970.
pub(super) fn may_be_issued_after(token: &str, unix_ms: u64) -> bool {
    let claims = token.split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    let claims = claims.and_then(|json| serde_json::from_slice::<Claims>(&json).ok());
    let issued_at_ms = claims.and_then(|claims| claims.iat).map_or(0, to_ms);
    issued_at_ms.saturating_add(skew_ms()) > unix_ms
}

fn skew_ms() -> u64 {
    CLOCK_SKEW_MAX.as_secs() * 1_000
}

/// Converts seconds to milliseconds. Negative times become 0, and times that are too large become
/// `u64::MAX`.
fn to_ms(seconds: f64) -> u64 {
    (seconds * 1_000.0).round() as u64
}

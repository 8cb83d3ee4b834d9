//! The claims of a login token, and what they allow.

use std::{borrow::Cow, fmt, num::NonZeroUsize};

use aws_lc_rs::digest::{Context, SHA256};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use lru::LruCache;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use switchboard_api::{
    device::v1::Hello,
    limits::{TOKEN_LIFE_MAX_MS, USER_BYTES_MAX},
};
use switchboard_process::decode_base64;

use super::refusal::TokenRefusal;
use crate::limits::CLOCK_SKEW_MAX;

/// A token whose `iat` has whole seconds can look revoked although it was issued just after the
/// revocation. For this long after `iat`, the device is told to retry. The time covers the rest of
/// that second, and the token's way to the gateway.
const REVOCATION_DOUBT_MAX_MS: u64 = 5_000;

/// Capacity of the cache of valid tokens, which avoids verifying a signature twice.
const TOKENS_CACHED_MAX: usize = 65_536;

/// The claim that names the user, unless another one is configured.
pub(super) const SUBJECT_CLAIM: &str = "sub";
/// The prefix of a user id that is the hash of a subject. Long subjects are hashed.
const DIGEST_PREFIX: &str = "sha256:";
/// The length of a hashed user id, including [`DIGEST_PREFIX`].
const DIGEST_ID_BYTES: usize = 50;

/// What a valid token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TokenGrant {
    /// When the token expires, Unix time in seconds. 0: never.
    pub(crate) expires_at_s: u32,
    /// The time at which the token was issued, Unix milliseconds. 0: the token cannot be revoked.
    pub(crate) issued_at_ms: u64,
    /// Whether the issuer has cut the time of issue to whole seconds.
    pub(crate) has_whole_seconds: bool,
    /// Whether the token is valid for every device of its user.
    pub(crate) names_no_device: bool,
    /// Whether the device may give its user a new key.
    pub(crate) may_reset: bool,
}

impl TokenGrant {
    /// The grant that every login gets if the gateway does not check tokens.
    pub(crate) const UNLIMITED: Self = Self {
        expires_at_s: 0,
        issued_at_ms: 0,
        has_whole_seconds: false,
        names_no_device: false,
        may_reset: true,
    };

    /// Whether the token expired more than [`CLOCK_SKEW_MAX`] ago. The margin allows for clock
    /// skew.
    pub(crate) fn has_expired(self, unix_ms: u64) -> bool {
        has_expired(self.expires_at_s, unix_ms)
    }

    /// Returns the refusal for a token that the store reports as revoked. If `iat` is recent and
    /// has whole seconds, the token may be from just after the revocation. The device is then told
    /// to retry, because a token from a later second will be accepted.
    ///
    /// `arrived_at_ms` is `None` if the clock of this gateway is wrong.
    pub(crate) fn refusal_if_revoked(self, arrived_at_ms: Option<u64>) -> TokenRefusal {
        let is_recent = |at_ms| at_ms < self.issued_at_ms + REVOCATION_DOUBT_MAX_MS;
        if self.has_whole_seconds && arrived_at_ms.is_none_or(is_recent) {
            TokenRefusal::RevokedJustNow
        } else {
            TokenRefusal::Revoked
        }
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

/// The device that a JWT names. Its signature is not checked.
pub(crate) fn device_in_token(token: &str) -> Option<u32> {
    Some(Claims::of_token(token)?.number("device").ok()?? as u32)
}

/// What the gateway's configuration requires of tokens.
#[derive(Debug, Default)]
pub(crate) struct ExpectedClaims {
    /// Empty: any issuer.
    pub(crate) issuers: Vec<String>,
    /// A token that has an `aud` must name one of these (RFC 7519).
    pub(crate) audiences: Vec<String>,
    pub(crate) user_claim: Option<String>,
}

/// The claims of a token (RFC 7519), or the answer of an authentication service. A claim that is
/// `null` counts as missing. Numbers may be written as strings.
#[derive(Debug)]
pub(super) struct Claims(Map<String, Value>);

impl Claims {
    pub(super) fn parse(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok().map(Self)
    }

    /// Reads the claims of a JWT. Its signature is not checked.
    pub(super) fn of_token(token: &str) -> Option<Self> {
        Self::parse(&decode_base64(token.split('.').nth(1)?).ok()?)
    }

    /// Checks that a token is valid for this gateway and for the device of `hello`.
    pub(super) fn check_token(
        &self,
        hello: &Hello,
        expected: &ExpectedClaims,
        unix_ms: u64,
    ) -> Result<TokenGrant, TokenRefusal> {
        self.check_device(hello, expected.user_claim.as_deref().unwrap_or(SUBJECT_CLAIM))?;
        let is_of_issuer = with_joined(&expected.issuers).any(|it| self.is_issued_by(&it));
        require(expected.issuers.is_empty() || is_of_issuer, TokenRefusal::Issuer)?;
        require(self.is_for(&expected.audiences), TokenRefusal::Audience)?;
        self.check_times(unix_ms)
    }

    /// Like [`Self::check_token`] for the answer of a service, which has checked issuer and
    /// audience. The answer may name the user in `sub` instead of `user_claim`.
    pub(super) fn check_answer(
        &self,
        hello: &Hello,
        user_claim: Option<&str>,
        unix_ms: u64,
    ) -> Result<TokenGrant, TokenRefusal> {
        let user_claim = user_claim.filter(|name| self.get(name).is_some());
        self.check_device(hello, user_claim.unwrap_or(SUBJECT_CLAIM))?;
        self.check_times(unix_ms)
    }

    pub(super) fn is_issued_by(&self, issuer: &str) -> bool {
        self.get("iss").and_then(as_text).is_some_and(|own| is_same_issuer(issuer, &own))
    }

    pub(super) fn has_issue_time(&self) -> bool {
        self.get("iat").is_some()
    }

    fn check_device(&self, hello: &Hello, user_claim: &str) -> Result<(), TokenRefusal> {
        let encoded = if user_claim == SUBJECT_CLAIM { self.get("user_base64") } else { None };
        let text = encoded.or_else(|| self.get(user_claim)).ok_or(TokenRefusal::NoUser)?;
        let text = as_text(text).ok_or(TokenRefusal::Claims)?;
        let user = match encoded {
            Some(_) => decode_base64(&text).map_err(|_| TokenRefusal::Claims)?,
            None => user_id_of(&text).into_bytes(),
        };
        require(user == hello.user, TokenRefusal::OtherUser)?;
        // A user can enter another person's email address at a provider, so refuse unverified ones.
        let is_unverified =
            self.get("email_verified").is_some_and(|it| *it == false || *it == "false");
        require(user_claim != "email" || !is_unverified, TokenRefusal::UnverifiedEmail)?;
        let device = self.number("device")?;
        require(device.is_none_or(|it| it == f64::from(hello.device)), TokenRefusal::OtherDevice)
    }

    fn is_for(&self, audiences: &[String]) -> bool {
        // Cognito's access tokens and Clerk's session tokens have no `aud`, but name their client.
        let client = || self.get("client_id").or_else(|| self.get("azp"));
        let named = match self.get("aud") {
            None if audiences.is_empty() => return true,
            Some(Value::Array(many)) => many.as_slice(),
            one => one.or_else(client).map(std::slice::from_ref).unwrap_or_default(),
        };
        named.iter().filter_map(as_text).any(|name| with_joined(audiences).any(|it| it == name))
    }

    /// The expiry is checked last, so that a device gets [`TokenRefusal::Expired`] only if a newer
    /// token would be accepted.
    fn check_times(&self, unix_ms: u64) -> Result<TokenGrant, TokenRefusal> {
        let time_ms = |name| self.number(name).map(|seconds| seconds.map(to_ms));
        let expires_at_ms = time_ms("exp")?.ok_or(TokenRefusal::NoExpiry)?;
        let issued_at_ms = time_ms("iat")?;
        let latest_ms = unix_ms + skew_ms();
        // The store forgets an erased user after `TOKEN_LIFE_MAX_MS`, so no token may live longer.
        let life_ms =
            expires_at_ms.saturating_sub(issued_at_ms.unwrap_or(latest_ms).min(latest_ms));
        require(life_ms <= TOKEN_LIFE_MAX_MS, TokenRefusal::LifeTooLong)?;
        let begins_at_ms = time_ms("nbf")?.max(issued_at_ms);
        require(begins_at_ms.unwrap_or(0) <= latest_ms, TokenRefusal::NotYetValid)?;
        let grant = TokenGrant {
            // 0 would mean that the token never expires.
            expires_at_s: u32::try_from(expires_at_ms / 1_000).unwrap_or(u32::MAX).max(1),
            // A token without `iat` counts as older than every revocation.
            issued_at_ms: issued_at_ms.unwrap_or(1).max(1),
            has_whole_seconds: self.get("iat").is_some_and(|time| !time.is_f64()),
            names_no_device: self.get("device").is_none(),
            may_reset: self.get("reset").is_none_or(|it| *it == true || *it == "true"),
        };
        require(!grant.has_expired(unix_ms), TokenRefusal::Expired)?;
        Ok(grant)
    }

    fn get(&self, name: &str) -> Option<&Value> {
        find_claim(&self.0, name).filter(|value| !value.is_null())
    }

    fn number(&self, name: &str) -> Result<Option<f64>, TokenRefusal> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
        number.filter(|number| number.is_finite()).map(Some).ok_or(TokenRefusal::Claims)
    }
}

fn require(holds: bool, refusal: TokenRefusal) -> Result<(), TokenRefusal> {
    if holds { Ok(()) } else { Err(refusal) }
}

/// Finds a claim by its name, or by a path with dots. The names in a path may have dots themselves,
/// because many are URLs.
fn find_claim<'a>(object: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    object.get(path).or_else(|| {
        path.match_indices('.')
            .find_map(|(at, _)| find_claim(object.get(&path[..at])?.as_object()?, &path[at + 1..]))
    })
}

/// Returns a string, or the digits of an integer. Other numbers may have been rounded.
fn as_text(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(text.into()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string().into()),
        _ => None,
    }
}

/// Returns each item, and then all items joined by commas. Flags and variables are split at commas,
/// but a comma may be part of a single name.
fn with_joined(items: &[String]) -> impl Iterator<Item = Cow<'_, str>> {
    let joined = (items.len() > 1).then(|| items.join(",").into());
    items.iter().map(Cow::from).chain(joined)
}

/// Whether `named` means the issuer `expected`. Providers differ in the slash at the end, and
/// Google may leave out the scheme.
pub(super) fn is_same_issuer(expected: &str, named: &str) -> bool {
    let [expected, named] = [expected, named].map(|issuer| issuer.trim_end_matches('/'));
    expected == named || expected.strip_prefix("https://") == Some(named)
}

/// Maps a subject to its user id. A subject that looks like a digest is hashed too, so that no user
/// can choose the id of another.
fn user_id_of(subject: &str) -> String {
    let looks_hashed = subject.starts_with(DIGEST_PREFIX) && subject.len() == DIGEST_ID_BYTES;
    if subject.len() <= USER_BYTES_MAX && !looks_hashed {
        return subject.to_owned();
    }
    let hash = aws_lc_rs::digest::digest(&SHA256, subject.as_bytes());
    format!("{DIGEST_PREFIX}{}", URL_SAFE_NO_PAD.encode(hash))
}

/// Whether a token may have been issued after `unix_ms`, judging by its `iat` and allowing for
/// [`CLOCK_SKEW_MAX`] of clock skew. The signature is not checked. A token without `iat` counts as
/// issued in 1970.
pub(super) fn may_be_issued_after(token: &str, unix_ms: u64) -> bool {
    let issued_at_s = Claims::of_token(token).and_then(|claims| claims.number("iat").ok()?);
    let issued_at_ms = issued_at_s.map_or(0, to_ms);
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

type Digest = [u8; 32];

/// Returns the cache key: the SHA-256 hash of the token, user and device in `hello`.
pub(super) fn digest(hello: &Hello) -> Digest {
    let mut context = Context::new(&SHA256);
    context.update(&(hello.user.len() as u64).to_le_bytes());
    context.update(&hello.user);
    context.update(&hello.device.to_le_bytes());
    context.update(hello.token.as_bytes());
    let mut digest = Digest::default();
    digest.copy_from_slice(context.finish().as_ref());
    digest
}

/// Caches the grants of valid tokens, because devices log in with the same token many times.
/// The least recently used entry is evicted. Each entry has its expiry time, in Unix milliseconds.
pub(super) struct GrantCache(Mutex<LruCache<Digest, (TokenGrant, u64)>>);

impl GrantCache {
    pub(super) fn new() -> Self {
        let capacity = const { NonZeroUsize::new(TOKENS_CACHED_MAX).unwrap() };
        Self(Mutex::new(LruCache::sparse(capacity)))
    }

    pub(super) fn get(&self, token: &Digest, unix_ms: u64) -> Option<TokenGrant> {
        let (grant, until_ms) = *self.0.lock().get(token)?;
        (unix_ms < until_ms).then_some(grant)
    }

    pub(super) fn insert(&self, token: Digest, grant: TokenGrant, until_ms: u64) {
        self.0.lock().put(token, (grant, until_ms));
    }
}

impl fmt::Debug for GrantCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GrantCache")
    }
}

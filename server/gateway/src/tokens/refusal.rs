//! The reasons to refuse a login token, as shown to the device and in metrics.

use std::{fmt, time::Duration};

use switchboard_api::device::v1::error::Code;

use super::TokenError;

/// The longest retry time for a device whose token could not be checked.
const AUTH_RETRY_AFTER: Duration = Duration::from_secs(4);

/// Why a login token is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenRefusal {
    Missing,
    TooLong,
    Malformed,
    Unsigned,
    Algorithm,
    UnknownKey,
    Signature,
    Claims,
    NoExpiry,
    Issuer,
    Audience,
    NoUser,
    OtherUser,
    UnverifiedEmail,
    OtherDevice,
    NotYetValid,
    LifeTooLong,
    Expired,
    /// The token is older than the token that it should replace.
    Outdated,
    /// The store knows that the token was revoked.
    Revoked,
    /// Like `Revoked`, but the token may be from the same second, after the revocation.
    RevokedJustNow,
    /// The token names no device, and is older than the revocation of another device of its user.
    OtherDeviceRevoked,
    /// The application has refused the token.
    Rejected,
    /// None of the current keys has signed the token, but a URL may have a new key.
    KeyNotLoaded,
    /// No URL serves usable keys, and only the operator can change that.
    NoKeys,
    /// The application's service does not answer.
    Unavailable,
}

impl TokenRefusal {
    /// Returns the error code for the device, the `reason` label for metrics, and the error
    /// message. The message helps the developer of the application. It never contains a part of the
    /// token.
    fn describe(self) -> (Code, &'static str, &'static str) {
        use Code::{ExpiredToken, Invalid, Unauthenticated, Unavailable};
        match self {
            Self::Missing => (
                Unauthenticated,
                "missing",
                "no token: this gateway requires a token for each login",
            ),
            Self::TooLong => (Invalid, "too_long", "the token has more than 8,192 bytes"),
            Self::Malformed => (
                Unauthenticated,
                "malformed",
                "the token is not a signed JWT (header.claims.signature)",
            ),
            Self::Unsigned => {
                (Unauthenticated, "unsigned", "the token is not signed: its `alg` is `none`")
            }
            Self::Algorithm => {
                (Unauthenticated, "algorithm", "the gateway has no key for the token's `alg`")
            }
            Self::UnknownKey => {
                (Unauthenticated, "unknown_key", "the gateway has no key with the token's `kid`")
            }
            Self::Signature => (
                Unauthenticated,
                "signature",
                "the token's signature is wrong: it was signed with another key, or changed",
            ),
            Self::Claims => (
                Unauthenticated,
                "claims",
                "a claim of the token has a wrong type: the user is a string or an integer, and \
                 `device`, `exp`, `nbf` and `iat` are numbers",
            ),
            Self::NoExpiry => (Unauthenticated, "no_expiry", "the token has no `exp`"),
            Self::Issuer => (
                Unauthenticated,
                "issuer",
                "the token's `iss` is not the `auth_issuer` of this gateway",
            ),
            Self::Audience => (
                Unauthenticated,
                "audience",
                "the token's `aud` is not the `auth_audience` of this gateway",
            ),
            Self::NoUser => (
                Unauthenticated,
                "other_user",
                "the token names no user: it lacks `sub`, or the `auth_user_claim` of this gateway",
            ),
            Self::OtherUser => (
                Unauthenticated,
                "other_user",
                "the token's `sub` (or `auth_user_claim`) is not the user of the Hello; for more \
                 than 64 bytes, the user is `sha256:` and their digest in base64url",
            ),
            Self::UnverifiedEmail => {
                (Unauthenticated, "unverified_email", "the token's `email_verified` is false")
            }
            Self::OtherDevice => (
                Unauthenticated,
                "other_device",
                "the token's `device` is not the device of the Hello",
            ),
            Self::NotYetValid => (
                Unauthenticated,
                "not_yet_valid",
                "the token's `nbf` or `iat` is in the future: check the clock of its issuer, and \
                 that of the gateway",
            ),
            Self::LifeTooLong => (
                Unauthenticated,
                "life_too_long",
                "the token's `exp` is more than 30 days after its `iat` or the current time",
            ),
            Self::Expired => (ExpiredToken, "expired", "the token has expired: get another one"),
            Self::Outdated => (
                Unauthenticated,
                "outdated",
                "the token's `iat` is earlier than the `iat` of the token in use",
            ),
            Self::Revoked => (
                Unauthenticated,
                "revoked",
                "revoked token: the device needs a token whose `iat` is after the revocation",
            ),
            Self::RevokedJustNow => (
                ExpiredToken,
                "revoked",
                "revoked token: its `iat` is not after the second of the revocation; get another one",
            ),
            Self::OtherDeviceRevoked => (
                ExpiredToken,
                "revoked",
                "revoked token: it has no `device`, and another device of the user was revoked; get \
                 one whose `iat` is after that revocation",
            ),
            Self::NoKeys => (
                Unauthenticated,
                "no_keys",
                "the gateway cannot get the keys of tokens: its alarm `login_keys` has the cause",
            ),
            Self::Rejected => (Unauthenticated, "rejected", "invalid token for this device"),
            Self::KeyNotLoaded => (
                Unavailable,
                "key_not_loaded",
                "the gateway may not have the token's key yet: try again later",
            ),
            Self::Unavailable => {
                (Unavailable, "unavailable", "the token cannot be checked now: try again later")
            }
        }
    }

    pub(crate) fn code(self) -> Code {
        self.describe().0
    }

    /// Whether the token was refused because none of the gateway's keys can verify it.
    pub(crate) fn is_unverifiable(self) -> bool {
        use TokenRefusal::{KeyNotLoaded, Malformed, NoKeys, Unsigned};
        matches!(self, Malformed | Unsigned | KeyNotLoaded | NoKeys) || self.may_have_unknown_key()
    }

    /// Whether the token may be signed with a key that the gateway does not have.
    pub(super) fn may_have_unknown_key(self) -> bool {
        matches!(self, Self::Algorithm | Self::UnknownKey | Self::Signature)
    }

    /// Returns the value of the `reason` label in metrics.
    pub(crate) fn reason(self) -> &'static str {
        self.describe().1
    }

    /// How long the device waits before it tries again. Zero: it must not try the same token again.
    pub(crate) fn retry_after(self) -> Duration {
        match self {
            Self::KeyNotLoaded | Self::Unavailable => {
                AUTH_RETRY_AFTER.mul_f64(rand::random_range(0.5..=1.0))
            }
            Self::RevokedJustNow | Self::OtherDeviceRevoked | Self::NotYetValid => {
                Duration::from_secs(1)
            }
            _ => Duration::ZERO,
        }
    }
}

impl fmt::Display for TokenRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.describe().2)
    }
}

impl From<TokenError> for TokenRefusal {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Invalid => Self::Rejected,
            TokenError::Expired => Self::Expired,
        }
    }
}

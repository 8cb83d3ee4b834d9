//! The login token flags, shared by all commands that run a gateway.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

/// Field names are configuration keys.
#[derive(Debug, Args, Serialize)]
pub(super) struct AuthFlags {
    /// Public keys that verify login tokens, as PEM, JWK or JWKS: files, or https:// URLs that
    /// serve the keys. With --auth-keys, --auth-secret-file, --auth-url or --auth-issuer, each login
    /// needs a valid token
    #[arg(long, value_name = "FILE|URL", value_delimiter = ',')]
    auth_keys: Option<Vec<String>>,
    /// File with the shared secret for login tokens that are signed with HMAC; at least 32 bytes
    #[arg(long, value_name = "FILE")]
    auth_secret_file: Option<PathBuf>,
    /// URL of a service that checks the login tokens that no configured key has signed
    #[arg(long, value_name = "URL")]
    auth_url: Option<String>,
    /// Issuers that login tokens may have. Without --auth-keys and --auth-secret-file, their keys
    /// are found by OpenID discovery
    #[arg(long, value_name = "ISS", value_delimiter = ',')]
    auth_issuer: Option<Vec<String>>,
    /// Audiences that login tokens may have
    #[arg(long, value_name = "AUD", value_delimiter = ',')]
    auth_audience: Option<Vec<String>>,
    /// Claim of login tokens that names the user [default: sub]
    #[arg(long, value_name = "CLAIM")]
    auth_user_claim: Option<String>,
}

//! The login tokens of devices, for all benchmarks that log devices in.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use switchboard_gateway::{SigningKey, TokenRequest};
use switchboard_loadgen::LoginTokens;
use switchboard_output::CommandError;

/// Tokens are valid for longer than any run.
const TOKEN_LIFE: Duration = Duration::from_secs(7 * 86_400);

/// One token for all devices, or a key that signs a token for each device.
#[derive(Debug, Clone, Args)]
pub(super) struct TokenArgs {
    /// Login token that all devices use
    #[arg(long, default_value = "", env = "SWITCHBOARD_TOKEN", hide_env_values = true)]
    token: String,
    /// Give each device its own login token instead, signed with this key; accepts the same files
    /// as `token mint --key`
    #[arg(long, value_name = "FILE")]
    token_key: Option<PathBuf>,
    /// Issuer of the tokens signed with --token-key, if gateways have --auth-issuer
    #[arg(long, value_name = "ISS", requires = "token_key")]
    token_issuer: Option<String>,
    /// Audience of the tokens signed with --token-key, if gateways have --auth-audience
    #[arg(long, value_name = "AUD", requires = "token_key")]
    token_audience: Option<String>,
}

impl TokenArgs {
    /// Creates the token source, reading the signing key if `--token-key` is set.
    pub(super) fn load(&self) -> Result<LoginTokens, CommandError> {
        let TokenArgs { token, token_key, token_issuer, token_audience } = self.clone();
        let Some(path) = token_key else { return Ok(LoginTokens::Shared(token)) };
        let key = SigningKey::read(&path).map_err(CommandError::new)?;
        let sign = move |user: &Bytes| {
            let request = TokenRequest {
                user: user.clone(),
                device: None,
                life: TOKEN_LIFE,
                issuer: token_issuer.clone(),
                audience: token_audience.clone(),
            };
            key.mint(&request).map_err(|error| error.to_string())
        };
        Ok(LoginTokens::Signed(Arc::new(sign)))
    }

    /// The arguments that let a worker process sign tokens with the same key.
    pub(super) fn key_arguments(&self) -> Vec<String> {
        let key = self.token_key.as_ref().map(|path| path.display().to_string());
        let flags = [
            ("--token-key", key.as_ref()),
            ("--token-issuer", self.token_issuer.as_ref()),
            ("--token-audience", self.token_audience.as_ref()),
        ];
        let given = flags.into_iter().filter_map(|(flag, value)| Some((flag, value?)));
        given.flat_map(|(flag, value)| [flag.to_owned(), value.clone()]).collect()
    }
}

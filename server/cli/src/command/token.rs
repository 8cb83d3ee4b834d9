//! `token mint|key`: login tokens for devices, and keys that sign them.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_gateway::{SigningKey, TokenRequest};
use switchboard_output::format::parse_user;
use switchboard_output::{CommandError, OutputFormat, print_line, row};
use switchboard_process::config::TimeUnit;

/// Mint login tokens, as your back end does, and create keys that sign them
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard token key login-key
  switchboard gateway --auth-keys login-key.pub
  switchboard token mint --user alice --key login-key
  switchboard device --as alice \\
      --token \"$(switchboard token mint --user alice --key login-key)\" recv")]
pub(crate) enum TokenCommand {
    Mint(TokenMintArgs),
    Key(TokenKeyArgs),
}

/// Print a token with which a user's devices can log in
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard token mint --user alice --key login-key
  switchboard token mint --user alice --device 2 --ttl 7d --key login-key")]
pub(crate) struct TokenMintArgs {
    /// User who may log in
    #[arg(long, value_parser = parse_user)]
    user: Bytes,
    /// Device that may log in [default: all devices of the user]
    #[arg(long, value_name = "DEV", value_parser = clap::value_parser!(u16).range(1..))]
    device: Option<u16>,
    /// How long the token is valid, in seconds or with a unit; at most 30d
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_lifetime)]
    ttl: Duration,
    /// Private key in PEM for EdDSA, ES256 or RS256, or the secret of --auth-secret-file for HS256
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Issuer of the token, if gateways have --auth-issuer
    #[arg(long, value_name = "ISS")]
    issuer: Option<String>,
    /// Audience of the token, if gateways have --auth-audience
    #[arg(long, value_name = "AUD")]
    audience: Option<String>,
    /// Claim that names the user, if gateways have --auth-user-claim
    #[arg(long, value_name = "CLAIM", default_value = "sub")]
    user_claim: String,
}

/// Create an Ed25519 key: FILE signs tokens, and FILE.pub is for --auth-keys of gateways
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard token key login-key")]
pub(crate) struct TokenKeyArgs {
    /// File for the private key, which only your back end needs
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

#[derive(Debug, Serialize)]
struct CreatedKey {
    private_key: PathBuf,
    public_key: PathBuf,
}

impl TokenCommand {
    pub(crate) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            TokenCommand::Mint(mint) => mint.run(),
            TokenCommand::Key(create) => create.run(output),
        }
    }
}

impl TokenMintArgs {
    fn run(self) -> Result<(), CommandError> {
        let request = TokenRequest {
            user: self.user,
            device: self.device,
            life: self.ttl,
            issuer: self.issuer,
            audience: self.audience,
        };
        let key = SigningKey::read(&self.key).map(|key| key.with_user_claim(self.user_claim));
        let token = key.and_then(|key| key.mint(&request));
        print_line(&token.map_err(CommandError::new)?)
    }
}

impl TokenKeyArgs {
    fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let public_key = SigningKey::create(&self.file).map_err(CommandError::new)?;
        let created = CreatedKey { private_key: self.file, public_key };
        let row = row![created.private_key.display(), created.public_key.display()];
        output.print_row(&created, ["private key", "public key"], row)
    }
}

/// Parses the lifetime of a token, whose times have whole seconds.
fn parse_lifetime(text: &str) -> Result<Duration, String> {
    match TimeUnit::Seconds.parse_whole(text)? {
        0 => Err("must be at least 1s".to_owned()),
        seconds => Ok(Duration::from_secs(seconds)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_life_of_a_token_has_whole_seconds() {
        assert_eq!(parse_lifetime("90"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_lifetime("90s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_lifetime("7d"), Ok(Duration::from_secs(604_800)));
        for invalid in ["", "h", "500ms", "0s", "-1h", "1w", "99999999999999999999d"] {
            assert!(parse_lifetime(invalid).is_err(), "{invalid}");
        }
    }
}

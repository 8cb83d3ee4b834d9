//! Options and output that several benchmarks have in common.

use std::{path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use clap::Args;
use switchboard_api::v1::register_request::Kind;
use switchboard_gateway::{SigningKey, TokenRequest};
use switchboard_loadgen::{
    LoginTokens,
    load::{LoadPlan, LoadReport},
    usage::processes::listening_on,
};
use switchboard_output::{CommandError, OutputFormat};
use switchboard_sdk::Client;

use super::write_and_print_report;

/// The load to generate, and a file for the report.
#[derive(Debug, Clone, Args)]
pub(super) struct LoadArgs {
    #[command(flatten)]
    pub(super) plan: LoadPlan,
    /// Also write the report to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
}

impl LoadArgs {
    /// Builds the `LoadPlan`. Without `--pid`, the report includes the CPU time and memory of the
    /// store nodes on this machine, and of the servers of the given kinds.
    pub(super) async fn plan(&self, client: &Client, kinds: &[Kind]) -> LoadPlan {
        let mut plan = self.plan.clone();
        if plan.server_pids.is_empty() {
            // If the store does not answer, the benchmark still runs, but the report omits the
            // servers' CPU and memory usage.
            let map = client.shard_map().await.unwrap_or_default();
            let mut addresses: Vec<_> = map.nodes.into_iter().map(|node| node.address).collect();
            for kind in kinds {
                let servers = client.list_gateways(*kind, false).await.unwrap_or_default();
                addresses.extend(servers.into_iter().map(|server| server.address));
            }
            plan.server_pids = listening_on(&addresses);
        }
        plan
    }

    /// Writes the report to the file of `--json`, if set, and prints it.
    pub(super) fn write_and_print_report(
        &self,
        output: OutputFormat,
        report: &LoadReport,
    ) -> Result<(), CommandError> {
        write_and_print_report(output, self.json.as_deref(), report.settings.command, report)
    }
}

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

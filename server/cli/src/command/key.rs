//! `key create|list|revoke`: the keys with which back ends call the HTTP API.

use clap::{Args, Subcommand};
use switchboard_api::v1::CreateApiKeyRequest;
use switchboard_output::format::format_time;
use switchboard_output::{CommandError, OutputFormat, object, row};

use super::store_client::StoreArgs;

/// Manage the API keys with which your back end calls the HTTP API
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard key create shop --scope messages:send,users:read
  switchboard key list
  switchboard key revoke 5f0c1e2a9b3d4c6e")]
pub(crate) enum KeyCommand {
    Create(KeyCreateArgs),
    List(KeyListArgs),
    Revoke(KeyRevokeArgs),
}

/// Create a key and show it; it cannot be shown again later
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard key create shop
  switchboard key create shop --scope messages:send,users:read
  switchboard key create anna --scope cluster:read,users:read,cluster:operate

Scopes:
  messages:send     send messages for any user, and take their missed deadlines
  users:read        see devices, waiting messages and access lists of users
  users:revoke      end sessions and refuse older login tokens
  users:erase       erase all stored data of users
  users:access      block, allow and forbid users; set policies and budgets
  reports:handle    read and remove the reports of users
  values            read and write all values, by HTTP and the Redis protocol
  cluster:read      see nodes, shards, gateways and chats
  cluster:operate   drain nodes, move shards and transfer leadership")]
pub(crate) struct KeyCreateArgs {
    /// Name of the key in lists
    name: String,
    /// What the key allows [default: all scopes but cluster:operate]
    #[arg(long, value_name = "S[,S]", value_delimiter = ',')]
    scope: Vec<String>,
    #[command(flatten)]
    store: StoreArgs,
}

/// List all keys, without their secret part
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard key list
  switchboard key list --output json")]
pub(crate) struct KeyListArgs {
    #[command(flatten)]
    store: StoreArgs,
}

/// Revoke a key: all nodes refuse it within a second
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard key revoke 5f0c1e2a9b3d4c6e")]
pub(crate) struct KeyRevokeArgs {
    /// Id of the key, from `key list`
    id: String,
    #[command(flatten)]
    store: StoreArgs,
}

impl KeyCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            KeyCommand::Create(create) => create.run(output).await,
            KeyCommand::List(list) => list.run(output).await,
            KeyCommand::Revoke(revoke) => revoke.run(output).await,
        }
    }
}

impl KeyCreateArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let request = CreateApiKeyRequest {
            name: self.name,
            scopes: self.scope,
            ..CreateApiKeyRequest::default()
        };
        let created = client.create_api_key(request).await?;
        let key = created.key.unwrap_or_default();
        let result = object! {
            id: &key.id,
            name: &key.name,
            scopes: &key.scopes,
            created_at_ms: key.created_at_ms,
            secret: &created.secret,
        };
        output.print(&result, |_| {
            format!("{}\n\nStore it now: it cannot be shown again.", created.secret)
        })
    }
}

impl KeyListArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let keys = client.list_api_keys().await?;
        let keys = keys.iter().map(|key| {
            let object = object! {
                id: &key.id,
                name: &key.name,
                scopes: &key.scopes,
                created_at_ms: key.created_at_ms,
            };
            let scopes = key.scopes.join(" ");
            (object, row![key.id, key.name, scopes, format_time(key.created_at_ms)])
        });
        output.print_list(["id", "name", "scopes", "created"], keys)
    }
}

impl KeyRevokeArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        client.revoke_api_key(&self.id).await?;
        let revoked = object! { id: &self.id, revoked: true };
        output.print(&revoked, |_| format!("revoked {}", self.id))
    }
}

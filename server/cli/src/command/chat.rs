//! `chat`: a router between gateways and the store.

use clap::Args;
use switchboard_chat::{ChatConfig, ChatServer, ChatStartError};
use switchboard_output::CommandError;
use switchboard_transport::InProcessNetwork;

use super::block_on_servers;
use super::server::{
    ConfigArgs, ServerLayout, find_store_obstacles, run_server, start_error, start_traces,
};
use super::settings::SettingFlags;

/// Run a chat: a stateless router between gateways and the store
///
/// Any number of chats can run; gateways find them through the store.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard chat --store 127.0.0.1:7400
  switchboard chat --store 10.0.0.1:7400,10.0.0.2:7400 --name chat-1 \\
      --listen 10.0.0.5:7420 --http 10.0.0.5:7421 --insecure
  switchboard chat --push-webhook https://push.example.org/wake \\
      --push-secret-file /etc/switchboard/push
  switchboard chat --vapid-key-file vapid.pem \\
      --vapid-subject mailto:ops@example.org
  switchboard chat --print-config")]
pub(crate) struct ChatCommand {
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    flags: SettingFlags<ChatConfig>,
}

impl ChatCommand {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        let Some(config) =
            self.config.load(&self.flags.values, |config: &ChatConfig| &config.log)?
        else {
            return Ok(());
        };
        let name = config.name.as_ref().or(config.advertise.as_ref());
        start_traces(&config.traces, name.map_or(config.listen.to_string(), String::clone))?;
        let awaited = find_store_obstacles("the store", &config.store, &config.credentials);
        let start = start_chat(config, InProcessNetwork::default(), ServerLayout::Separate);
        block_on_servers(run_server(start, awaited, |_| {}))
    }
}

/// Starts a chat, which reaches the other servers of this process through `local`.
pub(super) async fn start_chat(
    config: ChatConfig,
    local: InProcessNetwork,
    layout: ServerLayout,
) -> Result<ChatServer, CommandError> {
    switchboard_chat::start_in(config, local).await.map_err(|error| match &error {
        ChatStartError::Bind(error) => layout.bind_error("chat", error),
        _ => start_error("chat", &error, error.is_configuration_error()),
    })
}

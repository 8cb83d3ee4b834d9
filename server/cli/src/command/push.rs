//! `push test`: sends one wake-up and explains the answer.

use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_chat::{ChatConfig, EventsConfig, PushConfig, try_wake_up};
use switchboard_output::{CommandError, OutputFormat};
use switchboard_process::settings;

use super::server::ConfigArgs;
use super::settings::SettingFlags;

/// Try the settings for wake-ups
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard push test --config chat.toml apns:00fc13adff785122b4ad28809a3420")]
pub(crate) enum PushCommand {
    Test(PushTestArgs),
}

/// Send one wake-up with the settings of a chat, and explain the answer
///
/// No server has to run. The exit code is 1 if the wake-up is not accepted.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard push test --config chat.toml apns:00fc13adff785122b4ad28809a3420
  switchboard push test --config chat.toml \"fcm:$REGISTRATION_TOKEN\"
  switchboard push test --config chat.toml \"$(cat subscription.json)\"")]
pub(crate) struct PushTestArgs {
    /// Push token, as a device sends it
    #[arg(value_name = "TOKEN")]
    push_token: String,
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    flags: SettingFlags<NotifierSettings>,
}

settings! {
    /// The sections of a chat's configuration whose flags `push test` accepts.
    #[derive(Debug, Serialize)]
    pub(crate) struct NotifierSettings {
        #[shared(ChatConfig)]
        push: PushConfig,
        #[shared(ChatConfig)]
        events: EventsConfig,
    }
}

impl PushCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let PushCommand::Test(PushTestArgs { push_token, config, flags }) = self;
        let Some(config) = config.load(&flags.values, |config: &ChatConfig| &config.log)? else {
            return Ok(());
        };
        let trial = try_wake_up(&config.push, &push_token).await.map_err(CommandError::usage)?;
        output.print(&trial, |trial| format!("{}: {}", trial.channel, trial.explanation))?;
        if trial.accepted { Ok(()) } else { Err(CommandError::new("the wake-up was not accepted")) }
    }
}

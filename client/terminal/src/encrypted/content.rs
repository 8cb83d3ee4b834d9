//! `device --data DIR history|react|edit|delete|clear|timer|mute`.

use std::collections::BTreeMap;

use serde::Serialize;
use switchboard_messenger::{ContentError, MessageKey, Timeline};
use switchboard_output::{
    CommandError, OutputFormat, format::format_user, object, print_json_line,
};

use super::messages::state_name;
use super::{
    super::{
        access::STORE_TIMEOUT,
        content::{DeviceChangeCommand, DeviceHistoryArgs},
        recv::PrintedMessage,
    },
    EncryptedDevice,
};

/// Field names are JSON keys.
#[derive(Serialize)]
struct AnnotatedMessage {
    #[serde(flatten)]
    message: PrintedMessage,
    state: &'static str,
    edited: bool,
    deleted: bool,
    /// By user.
    reactions: BTreeMap<String, String>,
    expires_at_ms: Option<u64>,
}

impl EncryptedDevice {
    pub(crate) async fn history(mut self, history: DeviceHistoryArgs) -> Result<(), CommandError> {
        let Timeline { page, annotations, .. } =
            self.messenger.timeline(history.user, None, history.limit).await?;
        for (message, annotations) in page.messages.iter().zip(annotations) {
            print_json_line(&AnnotatedMessage {
                message: self.save_attachment(message, history.save_to.as_deref()).await?,
                state: state_name(message.state),
                edited: annotations.is_edited,
                deleted: annotations.is_deleted,
                reactions: annotations
                    .reactions
                    .into_iter()
                    .map(|it| (format_user(&it.user), it.emoji))
                    .collect(),
                expires_at_ms: annotations.expires_at_ms,
            })?;
        }
        self.messenger.shutdown().await;
        self.check_saved_files()
    }

    /// The message of either user that has this id in the conversation with `user`.
    pub(super) async fn find_key(
        &self,
        user: &[u8],
        message_id: [u8; 16],
    ) -> Result<MessageKey, CommandError> {
        for author in [self.messenger.user(), user] {
            let key = MessageKey { from_user: author.to_vec(), message_id };
            if self.messenger.message(&key).await?.is_some_and(|(it, _)| it.conversation == user) {
                return Ok(key);
            }
        }
        Err(CommandError::usage(ContentError::NoSuchMessage))
    }

    pub(crate) async fn change(
        mut self,
        change: DeviceChangeCommand,
        output: OutputFormat,
    ) -> Result<(), CommandError> {
        let messenger = &self.messenger;
        let id = match change {
            DeviceChangeCommand::React { user, id, emoji } => {
                messenger.react(&self.find_key(&user, id).await?, emoji).await?
            }
            DeviceChangeCommand::Edit { user, id, text } => {
                messenger.edit(self.find_key(&user, id).await?.message_id, text).await?
            }
            DeviceChangeCommand::Delete { user, id, everyone: true } => {
                messenger.delete_for_everyone(self.find_key(&user, id).await?.message_id).await?
            }
            DeviceChangeCommand::Delete { user, id, everyone: false } => {
                messenger.delete_for_me(&self.find_key(&user, id).await?).await?
            }
            DeviceChangeCommand::Timer { user, seconds } => {
                messenger.set_timer(user, seconds).await?
            }
            DeviceChangeCommand::Mute { user, off } => messenger.set_muted(user, !off).await?,
            DeviceChangeCommand::Clear { user } => {
                messenger.delete_conversation(&user[..]).await?;
                self.try_to_catch_up().await;
                self.finish().await;
                let user = format_user(&user);
                let text = format!("deleted the conversation with {user}");
                return output.print(&object! { user }, |_| text);
            }
        };
        self.report_sent(id, STORE_TIMEOUT, output).await
    }
}

//! The commands of a chat that are about its last message, or about a file.

use std::io::{self, IsTerminal as _};

use switchboard_messenger::{FileOptions, LocalMessage, MessageBody, MessageDetails};
use switchboard_process::telemetry;

use super::{
    super::{super::chat::ContentCommand, files::unused_path},
    EncryptedConversation, RECENT_MESSAGES,
    typed_path::parse_path,
};
use crate::error::DeviceError;

impl EncryptedConversation {
    async fn find_last<T>(
        &self,
        pick: impl Fn(LocalMessage) -> Option<T>,
    ) -> Result<T, DeviceError> {
        let page = self.messenger().page(&self.with[..], None, RECENT_MESSAGES).await?;
        page.messages
            .into_iter()
            .rev()
            .find_map(pick)
            .ok_or_else(|| DeviceError::usage("this chat has no such message"))
    }

    pub(super) async fn run_content_command(
        &mut self,
        command: ContentCommand,
        argument: &str,
    ) -> Result<(), DeviceError> {
        let messenger = self.messenger().clone();
        let with = self.with.clone();
        let theirs = |it: LocalMessage| (it.key.from_user == with).then_some(it.key);
        let own =
            |it: LocalMessage| (it.key.from_user == messenger.user()).then_some(it.key.message_id);
        self.has_changed = true;
        match command {
            ContentCommand::Reply => {
                let body = MessageBody::with_details(
                    argument,
                    &MessageDetails::reply(&self.find_last(theirs).await?),
                );
                messenger.send_body(with, body.map_err(DeviceError::usage)?).await?;
            }
            ContentCommand::React => {
                _ = messenger.react(&self.find_last(theirs).await?, argument).await?
            }
            ContentCommand::Edit => {
                _ = messenger.edit(self.find_last(own).await?, argument).await?
            }
            ContentCommand::Delete => {
                _ = messenger.delete_for_everyone(self.find_last(own).await?).await?
            }
            ContentCommand::File | ContentCommand::AsFile => {
                let mut options = FileOptions::default();
                options.as_file = command == ContentCommand::AsFile;
                let path = parse_path(argument);
                if let Some(warning) = self.device.warn_of_location(&path, &options).await {
                    if io::stdin().is_terminal() {
                        return Err(DeviceError::usage(format!(
                            "{warning}: /asfile sends it anyway"
                        )));
                    }
                    telemetry::print(&format!("  {warning}"));
                }
                let id = self.device.queue_file(with, &path, options).await?;
                self.own_files.push(id);
            }
            ContentCommand::Save => {
                let file = self.find_last(|it| it.body.file()).await?;
                let path = unused_path(&parse_path(argument), &file.name)?;
                self.transfers.spawn(async move {
                    match messenger.save_file(&file, &path, |_, _| {}).await {
                        Ok(()) => format!("saved {}", path.display()),
                        Err(error) => format!("{} was not saved: {error}", file.name),
                    }
                });
            }
        }
        Ok(())
    }

    /// Waits for the downloads, and for the messages that commands have written.
    pub(super) async fn finish_content_commands(&mut self) -> Result<(), DeviceError> {
        self.device.reconnects = false;
        while !self.transfers.is_empty() {
            let ended = tokio::select! {
                ended = self.device.drive(self.transfers.join_next()) => ended?,
                _ = tokio::signal::ctrl_c() => return Err(DeviceError::new("interrupted")),
            };
            ended.iter().flatten().for_each(|notice| telemetry::print(&format!("  {notice}")));
        }
        if self.has_changed {
            self.device.finish().await
        } else {
            self.device.share_timers().await
        }
        Ok(())
    }
}

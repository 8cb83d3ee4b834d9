//! The commands of a chat that are about its last message, or about a file.

use std::{
    io::{self, IsTerminal as _},
    path::{Path, PathBuf, is_separator},
};

use switchboard_messenger::{FileOptions, LocalMessage, MessageBody, MessageDetails};
use switchboard_process::telemetry;

use super::{
    super::{super::chat::ContentCommand, files::unused_path},
    EncryptedConversation, RECENT_MESSAGES,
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

/// Reads a path as people type it, and as terminals paste a file that is dropped on them. A path
/// that exists exactly as it is typed is not changed.
fn parse_path(typed: &str) -> PathBuf {
    match Path::new(typed).symlink_metadata() {
        Ok(_) => typed.into(),
        Err(_) => expand_home(&unquote(typed).unwrap_or(typed.into()), std::env::home_dir()),
    }
}

fn expand_home(path: &str, home: Option<PathBuf>) -> PathBuf {
    let below = path.strip_prefix('~').filter(|it| it.is_empty() || it.starts_with(is_separator));
    match (home, below) {
        (Some(home), Some(below)) => home.join(below.trim_start_matches(is_separator)),
        _ => path.into(),
    }
}

/// Removes quotes and backslashes as a shell does, but spaces need neither. `None` if a quote does
/// not end: then it is an apostrophe.
fn unquote(typed: &str) -> Option<String> {
    let mut path = String::new();
    let mut quote = None;
    let mut characters = typed.chars().peekable();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if character == open => quote = None,
            // On Windows, a backslash separates directories.
            (None, '\\') if !is_separator('\\') => path.push(characters.next()?),
            (Some('"'), '\\') if !is_separator('\\') => {
                path.push(characters.next_if(|it| "\"\\$`".contains(*it)).unwrap_or('\\'));
            }
            _ => path.push(character),
        }
    }
    quote.is_none().then_some(path)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_backslashes_are_removed() {
        for (typed, path) in [
            ("/none/my notes.txt", "/none/my notes.txt"),
            ("'/none/my notes.txt'", "/none/my notes.txt"),
            (r#"/none/"a \"b\" \c""#, r#"/none/a "b" \c"#),
            (r"/none/my\ notes\ \(2\).txt", "/none/my notes (2).txt"),
            (r"'/none/Ann'\''s'", "/none/Ann's"),
            ("/none/Ann's", "/none/Ann's"),
        ] {
            assert_eq!(parse_path(typed), Path::new(path), "{typed}");
        }
    }

    #[test]
    fn only_a_tilde_that_is_a_whole_directory_is_the_home() {
        for (typed, path) in [("~", "/h"), ("~//a", "/h/a"), ("~a", "~a"), ("a/~/b", "a/~/b")] {
            assert_eq!(expand_home(typed, Some("/h".into())), Path::new(path), "{typed}");
        }
    }

    #[test]
    fn a_file_with_quotes_in_its_name_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rock 'n' roll");
        std::fs::write(&path, "").unwrap();
        assert_eq!(parse_path(path.to_str().unwrap()), path);
    }
}

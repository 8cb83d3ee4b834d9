//! `device --data DIR chat TO`: an encrypted chat whose history is kept in a database.
//!
//! The chat shows one conversation from the database, including messages sent or received by other
//! commands that share the directory.

use std::{collections::BTreeSet, io::IsTerminal as _, time::Duration};

use switchboard_messenger::{
    HistoryPage, LocalMessage, MessageKey, MessageState, Messenger, MessengerEvent, Update,
};
use tokio::time::{Instant, sleep_until};

use super::{
    super::chat::{DeviceChatArgs, read_typed_lines},
    EncryptedDevice,
    chat_line::{ChatLine, HELP},
    messages::WAITING_ADVICE,
    notice::key_changed_notice,
    shown_messages::{ShownMessages, format_earlier, format_found},
};
use crate::command::format::format_user;
use crate::output::{CommandError, ErrorContext as _, print_line};

/// Number of messages shown at the start and by each `/history`.
const HISTORY_SHOWN: usize = 20;
/// Maximum number of results that `/search` shows.
const FOUND_SHOWN: usize = 20;
/// When the user quits, the chat waits for unsent messages. It gives up after this long without
/// progress.
const END_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of an interactive encrypted chat with one user.
struct EncryptedChat {
    device: EncryptedDevice,
    /// The other user.
    with: Vec<u8>,
    shown: ShownMessages,
    /// The paging cursor for the next `/history`; `None` if there are no earlier messages.
    earlier: Option<i64>,
    /// Whether nothing can be sent now, because this device is not linked, or because the other
    /// user has no device that encrypts.
    is_blocked: bool,
    /// The time at which the store last accepted or refused a message, or when the user quit.
    /// `END_TIMEOUT` counts from here.
    progress_at: Instant,
}

impl EncryptedDevice {
    pub(in super::super) async fn chat(mut self, chat: DeviceChatArgs) -> Result<(), CommandError> {
        if chat.to.device.is_some() {
            return Err(CommandError::usage("with --data, a chat is with all devices of a user"));
        }
        // A failed connection does not end the chat, because the user can write messages offline.
        self.reconnects = true;
        let mut chat = EncryptedChat {
            device: self,
            with: chat.to.user.to_vec(),
            shown: ShownMessages::default(),
            earlier: None,
            is_blocked: false,
            progress_at: Instant::now(),
        };
        chat.show_start().await?;
        let result = chat.run().await;
        chat.messenger().shutdown().await;
        result?;
        match chat.shown.count_waiting() {
            0 => Ok(()),
            count => Err(CommandError::new(format!("messages that were not sent: {count}"))
                .with_help(WAITING_ADVICE)),
        }
    }
}

impl EncryptedChat {
    fn messenger(&self) -> &Messenger {
        &self.device.messenger
    }

    async fn show_start(&mut self) -> Result<(), CommandError> {
        let unread = self.messenger().unread().await?;
        let others = unread.iter().map(|message| message.conversation.clone());
        let others: BTreeSet<Vec<u8>> = others.filter(|user| *user != self.with).collect();
        let page = self.load_newest_messages(unread).await?;
        self.earlier = page.before;
        for message in &page.messages {
            if self.shown.update(message).is_some() {
                print_line(&format_earlier(message))?;
                self.mark_as_read(message).await?;
            }
        }
        others.iter().for_each(|user| self.device.notify(unread_notice(user)));
        if self.messenger().has_changed_key(&self.with[..]).await? {
            self.device.notify(key_changed_notice(&self.with));
        }
        if std::io::stdin().is_terminal() {
            eprintln!("type a line to write to {}, or /help", format_user(&self.with));
        }
        Ok(())
    }

    /// Loads pages of this conversation, newest first, until they reach the messages already shown.
    /// Also includes this conversation's messages from `unread`, which covers all conversations.
    async fn load_newest_messages(
        &self,
        unread: Vec<LocalMessage>,
    ) -> Result<HistoryPage, CommandError> {
        let mut page = self.messenger().page(&self.with[..], None, HISTORY_SHOWN).await?;
        while self.shown.has_gap_before(&page.messages) && page.before.is_some() {
            let earlier = self.messenger().page(&self.with[..], page.before, HISTORY_SHOWN).await?;
            page = HistoryPage { messages: [earlier.messages, page.messages].concat(), ..earlier };
        }
        let is_on_page =
            |message: &LocalMessage| page.messages.iter().any(|other| other.key == message.key);
        let mut messages = unread;
        messages.retain(|message| message.conversation == self.with && !is_on_page(message));
        messages.extend(page.messages);
        Ok(HistoryPage { messages, ..page })
    }

    async fn run(&mut self) -> Result<(), CommandError> {
        let mut lines = read_typed_lines();
        let mut is_typing = true;
        loop {
            // After the last line, the command waits until everything is sent.
            if !is_typing && (self.is_blocked || self.shown.count_waiting() == 0) {
                return Ok(());
            }
            tokio::select! {
                line = lines.recv(), if is_typing => {
                    let line = line.transpose().context("cannot read standard input")?;
                    match line.as_deref().map_or(Ok(ChatLine::Quit), ChatLine::parse) {
                        Ok(ChatLine::Quit) => {
                            (is_typing, self.progress_at) = (false, Instant::now());
                        }
                        Ok(line) => self.handle_typed_line(line).await?,
                        Err(reason) => print_line(&format!("  {reason}"))?,
                    }
                }
                update = self.device.next_update() => self.show_update(update?).await?,
                () = sleep_until(self.progress_at + END_TIMEOUT), if !is_typing => return Ok(()),
                _ = tokio::signal::ctrl_c() => return Ok(()),
            }
        }
    }

    /// Carries out a typed line. If this fails, the user is told, and the chat continues.
    async fn handle_typed_line(&mut self, line: ChatLine<'_>) -> Result<(), CommandError> {
        let lines = match self.execute_line(line).await {
            Ok(lines) => lines,
            Err(error) => vec![format!("  {}", error.message())],
        };
        lines.iter().try_for_each(|line| print_line(line))
    }

    /// Carries out a typed line. Returns the lines to show.
    async fn execute_line(&mut self, line: ChatLine<'_>) -> Result<Vec<String>, CommandError> {
        Ok(match line {
            ChatLine::Empty | ChatLine::Quit => Vec::new(),
            ChatLine::Message(text) => {
                let message_id = self.messenger().send(&self.with[..], text).await?;
                let from_user = self.messenger().user().to_vec();
                self.shown.add_known(MessageKey { from_user, message_id });
                Vec::new()
            }
            ChatLine::Help => HELP.lines().map(|line| format!("  {line}")).collect(),
            ChatLine::History => self.load_earlier_messages().await?,
            ChatLine::Search(text) => {
                let found = self.messenger().search(text, FOUND_SHOWN).await?;
                found.iter().map(format_found).collect()
            }
            ChatLine::Safety => match self.messenger().safety_number(&self.with[..]).await? {
                Some(number) => {
                    self.messenger().confirm_key(&self.with[..]).await?;
                    vec![format!("  safety number: {number}")]
                }
                None => vec!["  no safety number before the first message".to_owned()],
            },
            ChatLine::Devices => {
                let mut lines = Vec::new();
                for user in [self.messenger().user(), &self.with[..]] {
                    let devices = self.messenger().devices(user).await?;
                    let devices: Vec<String> = devices.iter().map(u16::to_string).collect();
                    lines.push(format!("  {}: {}", format_user(user), devices.join(", ")));
                }
                lines
            }
            ChatLine::Link(code) => {
                let device = self.messenger().link(code).await?;
                vec![format!("  device {device} is being added")]
            }
            ChatLine::Remove(device) => {
                self.device.check_removable(device).await?;
                self.messenger().remove_device(device).await?;
                vec![format!("  device {device} is being removed")]
            }
        })
    }

    /// Loads the next page of older messages for `/history`, and returns the lines to show.
    async fn load_earlier_messages(&mut self) -> Result<Vec<String>, CommandError> {
        let mut messages = Vec::new();
        if self.earlier.is_some() {
            let page = self.messenger().page(&self.with[..], self.earlier, HISTORY_SHOWN).await?;
            (messages, self.earlier) = (page.messages, page.before);
        }
        Ok(match messages.is_empty() {
            true => vec!["  no earlier messages".to_owned()],
            false => messages.iter().map(format_earlier).collect(),
        })
    }

    async fn show_update(&mut self, update: Update) -> Result<(), CommandError> {
        let messages = match update {
            Update::Messenger(event) => self.handle_event(event).await?.into_iter().collect(),
            Update::Changed => {
                let unread = self.messenger().unread().await?;
                self.load_newest_messages(unread).await?.messages
            }
            _ => Vec::new(),
        };
        for message in &messages {
            if let Some(line) = self.shown.update(message) {
                print_line(&line)?;
                self.mark_as_read(message).await?;
            }
        }
        Ok(())
    }

    /// Handles `event`, and returns the message that it adds or changes in this conversation, if
    /// any.
    async fn handle_event(
        &mut self,
        event: MessengerEvent,
    ) -> Result<Option<LocalMessage>, CommandError> {
        match event {
            MessengerEvent::Message(message) if message.conversation == self.with => {
                return Ok(Some(message));
            }
            MessengerEvent::Message(message) if message.state == MessageState::Unread => {
                self.device.notify(unread_notice(&message.conversation));
            }
            MessengerEvent::State { conversation, message_id, .. }
            | MessengerEvent::NotSent { conversation, message_id, .. }
                if conversation == self.with =>
            {
                (self.is_blocked, self.progress_at) = (false, Instant::now());
                let from_user = self.messenger().user().to_vec();
                self.shown.add_known(MessageKey { from_user, message_id });
                return Ok(self.messenger().sent_message(message_id).await?);
            }
            MessengerEvent::WaitingForKeys { user } if user == self.with => self.is_blocked = true,
            MessengerEvent::NotLinked { .. } => self.is_blocked = true,
            MessengerEvent::Linked => self.is_blocked = false,
            _ => {}
        }
        Ok(None)
    }

    async fn mark_as_read(&self, message: &LocalMessage) -> Result<(), CommandError> {
        if message.state == MessageState::Unread {
            let MessageKey { from_user, message_id } = message.key.clone();
            self.messenger().show(from_user, vec![message_id]).await?;
        }
        Ok(())
    }
}

fn unread_notice(user: &[u8]) -> String {
    let user = format_user(user);
    format!("{user} has written to you: `chat {user}` or `recv` shows it")
}

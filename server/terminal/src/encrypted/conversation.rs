//! The device behind a chat with `--data`: it encrypts messages and keeps them in a database.
//!
//! The chat shows one conversation from the database, including messages sent or received by other
//! commands that share the directory.

mod content;
mod details;

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use switchboard_messenger::{
    HistoryPage, LocalMessage, Mark, MarkKind, MessageKey, MessageState, Messenger, MessengerEvent,
    QueuedFile, Timeline, Update,
};
use switchboard_output::format::{DeviceName, format_user};
use switchboard_process::telemetry;
use tokio::{task::JoinSet, time::Instant};

use super::{
    EncryptedDevice, files::describe_unsent, key_changed_notice, messages::WAITING_ADVICE,
};
use crate::error::DeviceError;
use crate::{
    access::{AccessAction, AccessCommand},
    chat::{ChatMessage, Console, Conversation, DatabaseCommand},
};

/// Number of messages shown at the start and by each `/history`.
const HISTORY_SHOWN: usize = 20;
/// Maximum number of results that `/search` shows.
const FOUND_SHOWN: usize = 20;
/// Number of messages that `/retry` and `/cancel` look at.
const RECENT_MESSAGES: usize = 1_000;
/// When the user quits, the chat waits for unsent messages. It gives up after this long without
/// progress.
const END_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct EncryptedConversation {
    device: EncryptedDevice,
    /// The other user.
    with: Vec<u8>,
    /// The paging cursor for the next `/history`; `None` if there are no earlier messages.
    earlier: Option<i64>,
    /// Whether nothing can be sent now, because this device is not linked, or because the other
    /// user has no device that encrypts or an unconfirmed key.
    is_stalled: bool,
    /// The time at which the store last accepted or refused a message.
    progress_at: Instant,
    /// Whether the user has changed a block or made a report in this chat.
    has_protected: bool,
    /// The files that the user has sent in this chat.
    own_files: Vec<[u8; 16]>,
    /// The progress of uploads, as of `progress_at`.
    sent_bytes: u64,
    /// Downloads. Each ends with a notice.
    transfers: JoinSet<String>,
    /// Whether a command has written a message.
    has_changed: bool,
    /// The messages that are printed, and do not count as read yet.
    unseen: Vec<MessageKey>,
    is_online: bool,
}

impl Conversation for EncryptedConversation {
    type Event = Update;

    const HAS_DATABASE: bool = true;

    async fn show_start(&mut self, console: &mut Console) -> Result<(), DeviceError> {
        let unread = self.messenger().unread().await?;
        let others = unread.iter().map(|message| message.conversation.clone());
        let others: BTreeSet<Vec<u8>> = others.filter(|user| *user != self.with).collect();
        let page = self.load_newest_messages(unread, console).await?;
        self.earlier = page.before;
        let count = page.messages.len().max(HISTORY_SHOWN);
        let Timeline { page: newest, marks, .. } =
            self.messenger().timeline(&self.with[..], None, count).await?;
        let mut marks = marks.iter().peekable();
        for message in &page.messages {
            let is_next = |mark: &&Mark| {
                newest.messages.get(mark.position).is_some_and(|it| it.key == message.key)
            };
            while let Some(mark) = marks.next_if(is_next) {
                console.notify(format_mark(mark))?;
            }
            if console.show(&self.describe(message, ChatMessage::earlier).await?)? {
                self.note_printed(message);
            }
        }
        marks.try_for_each(|mark| console.notify(format_mark(mark)))?;
        others.iter().for_each(|user| self.device.notify(unread_notice(user)));
        if self.messenger().has_changed_key(&self.with[..]).await? {
            self.device.notify(key_changed_notice(&self.with));
        }
        self.notify_of_similar_name().await?;
        for file in self.queued_files().await? {
            self.device.notify(describe_unsent(&file));
        }
        self.notify_of_block().await?;
        self.show_notices(console)?;
        console.greet(&format!("type a line to write to {}, or /help", format_user(&self.with)))
    }

    async fn next_event(&mut self) -> Result<Update, DeviceError> {
        tokio::select! {
            update = self.device.receive_update() => update,
            Some(Ok(notice)) = self.transfers.join_next() => {
                self.device.notify(notice);
                Ok(Update::Changed)
            }
        }
    }

    async fn show_event(
        &mut self,
        update: Update,
        console: &mut Console,
    ) -> Result<(), DeviceError> {
        let messages = match update {
            Update::Messenger(event) => {
                self.handle_event(event, console).await?.into_iter().collect()
            }
            Update::Changed => {
                let unread = self.messenger().unread().await?;
                self.load_newest_messages(unread, console).await?.messages
            }
            Update::Online | Update::Offline { .. } => {
                self.is_online = update == Update::Online;
                Vec::new()
            }
            Update::FileFailed(file) => {
                self.device.notify(describe_unsent(&file));
                Vec::new()
            }
            _ => Vec::new(),
        };
        self.show_notices(console)?;
        for message in &messages {
            let quoting = self.add_quote(ChatMessage::stored(message), message).await?;
            if console.show(&quoting)? {
                self.note_printed(message);
            }
        }
        Ok(())
    }

    async fn report_seen(&mut self) -> Result<(), DeviceError> {
        for key in std::mem::take(&mut self.unseen) {
            if !self.is_online && self.device.has_disappearing_file(&key).await? {
                self.unseen.push(key);
            } else {
                self.messenger().show(key.from_user, vec![key.message_id]).await?;
            }
        }
        Ok(())
    }

    async fn send(&mut self, text: &str) -> Result<Option<MessageKey>, DeviceError> {
        if text.trim().is_empty() {
            return Ok(None);
        }
        let message_id = self.messenger().send(&self.with[..], text).await?;
        Ok(Some(MessageKey { from_user: self.messenger().user().to_vec(), message_id }))
    }

    async fn execute(&mut self, command: DatabaseCommand<'_>) -> Result<Vec<String>, DeviceError> {
        Ok(match command {
            DatabaseCommand::Content(command, argument) => {
                self.run_content_command(command, argument).await?;
                Vec::new()
            }
            DatabaseCommand::History => self.load_earlier_messages().await?,
            DatabaseCommand::Search(text) => {
                let found = self.messenger().search(text, FOUND_SHOWN).await?;
                self.format_all(&found, ChatMessage::found).await?
            }
            DatabaseCommand::Safety => self.format_safety_number().await?,
            DatabaseCommand::Confirm
                if self.messenger().has_changed_key(&self.with[..]).await? =>
            {
                self.messenger().confirm_key(&self.with[..]).await?;
                self.is_stalled = false;
                vec![format!("  confirmed the new key of {}", format_user(&self.with))]
            }
            DatabaseCommand::Confirm => vec!["  there is no new key to confirm".to_owned()],
            DatabaseCommand::Retry => {
                let failed = self.find_recent(MessageState::Refused).await?;
                for id in &failed {
                    self.messenger().retry(*id).await?;
                }
                let mut files = self.queued_files().await?;
                files.retain(|it| it.failure.is_some());
                for file in &files {
                    self.messenger().retry_file(file.message_id).await?;
                    self.own_files.push(file.message_id);
                }
                vec![format!("  messages that are sent again: {}", failed.len() + files.len())]
            }
            DatabaseCommand::Cancel => {
                for file in self.queued_files().await? {
                    self.messenger().cancel_file(file.message_id).await?;
                }
                for id in self.find_recent(MessageState::Waiting).await? {
                    self.messenger().cancel(id).await?;
                }
                let left = self.find_recent(MessageState::Waiting).await?.len();
                vec![format!("  messages that are on their way and cannot be cancelled: {left}")]
            }
            DatabaseCommand::Devices => self.format_devices().await?,
            DatabaseCommand::Link(code) => {
                let device = self.messenger().link(code).await?;
                vec![format!("  device {device} is being added")]
            }
            DatabaseCommand::Remove(device) => {
                self.device.check_removable(device).await?;
                self.messenger().remove_device(device).await?;
                vec![format!("  device {device} is being removed")]
            }
        })
    }

    async fn protect(
        &mut self,
        action: AccessAction,
        user: Option<Bytes>,
    ) -> Result<String, DeviceError> {
        let command =
            AccessCommand { user: user.unwrap_or_else(|| self.with.clone().into()), action };
        self.has_protected = true;
        Ok(command.format(&command.store(self.messenger()).await?))
    }

    async fn has_unsent(&mut self) -> Result<bool, DeviceError> {
        self.find_unsent().await
    }

    fn give_up_at(&self, quit_at: Instant) -> Option<Instant> {
        Some(if self.is_stalled { quit_at } else { self.progress_at.max(quit_at) + END_TIMEOUT })
    }

    async fn close(mut self, _: usize) -> Result<(), DeviceError> {
        if self.has_protected {
            self.device.reconnects = false;
            for is_report in [false, true] {
                self.device.wait_for_server(is_report).await?;
            }
        }
        self.finish_content_commands().await?;
        self.messenger().shutdown().await;
        self.check_all_sent().await
    }
}

impl EncryptedConversation {
    pub(crate) fn new(mut device: EncryptedDevice, with: &DeviceName) -> Result<Self, DeviceError> {
        if with.device.is_some() {
            return Err(DeviceError::usage("with --data, a chat is with all devices of a user"));
        }
        // A failed connection does not end the chat, because the user can write messages offline.
        device.reconnects = true;
        Ok(Self {
            device,
            with: with.user.to_vec(),
            earlier: None,
            is_stalled: false,
            has_protected: false,
            own_files: Vec::new(),
            sent_bytes: 0,
            transfers: JoinSet::new(),
            has_changed: false,
            unseen: Vec::new(),
            is_online: false,
            progress_at: Instant::now(),
        })
    }

    fn messenger(&self) -> &Messenger {
        &self.device.messenger
    }

    /// Loads pages of this conversation, newest first, until they reach the messages already shown.
    /// Also includes this conversation's messages from `unread`, which covers all conversations.
    async fn load_newest_messages(
        &self,
        unread: Vec<LocalMessage>,
        console: &Console,
    ) -> Result<HistoryPage, DeviceError> {
        let mut page = self.messenger().page(&self.with[..], None, HISTORY_SHOWN).await?;
        let has_gap_before = |page: &HistoryPage| {
            console.shown().has_gap_before(page.messages.iter().map(|message| &message.key))
        };
        while has_gap_before(&page) && page.before.is_some() {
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

    /// Loads the next page of older messages for `/history`, and returns the lines to show.
    async fn load_earlier_messages(&mut self) -> Result<Vec<String>, DeviceError> {
        let mut lines = Vec::new();
        if self.earlier.is_some() {
            let timeline = self.messenger().timeline(&self.with[..], self.earlier, HISTORY_SHOWN);
            let Timeline { page, marks, .. } = timeline.await?;
            self.earlier = page.before;
            lines = self.format_all(&page.messages, ChatMessage::earlier).await?;
            marks.iter().rev().for_each(|it| lines.insert(it.position, format_mark(it).to_owned()));
        }
        Ok(if lines.is_empty() { vec!["  no earlier messages".to_owned()] } else { lines })
    }

    /// The ids of the recent messages of this conversation that have a state.
    async fn find_recent(&self, state: MessageState) -> Result<Vec<[u8; 16]>, DeviceError> {
        let page = self.messenger().page(&self.with[..], None, RECENT_MESSAGES).await?;
        Ok(page
            .messages
            .iter()
            .filter(|it| it.state == state)
            .map(|it| it.key.message_id)
            .collect())
    }

    /// Handles `event`, and returns the message that it adds or changes in this conversation, if
    /// any.
    async fn handle_event(
        &mut self,
        event: MessengerEvent,
        console: &mut Console,
    ) -> Result<Option<LocalMessage>, DeviceError> {
        match event {
            MessengerEvent::Message(message) if message.conversation == self.with => {
                return Ok(Some(message));
            }
            MessengerEvent::Message(message) if message.state == MessageState::Unread => {
                let settings =
                    self.messenger().conversation_settings(&message.conversation[..]).await?;
                if !settings.is_muted {
                    self.device.notify(unread_notice(&message.conversation));
                }
            }
            MessengerEvent::MessageChanged(message, it)
                if message.conversation == self.with
                    && (it.is_edited || it.is_deleted || !it.reactions.is_empty()) =>
            {
                console.print(&ChatMessage::changed(&message, &it))?;
            }
            MessengerEvent::State { conversation, message_id, .. }
            | MessengerEvent::NotSent { conversation, message_id, .. }
                if conversation == self.with =>
            {
                self.is_stalled = false;
                self.progress_at = Instant::now();
                let from_user = self.messenger().user().to_vec();
                console.add_known(&MessageKey { from_user, message_id });
                return Ok(self.messenger().sent_message(message_id).await?);
            }
            MessengerEvent::WaitingForKeys { user }
            | MessengerEvent::WaitingForConfirmation { user }
                if user == self.with =>
            {
                self.is_stalled = true
            }
            MessengerEvent::NotLinked { .. } => self.is_stalled = true,
            MessengerEvent::AccessChanged => self.notify_of_block().await?,
            MessengerEvent::Linked => self.is_stalled = false,
            _ => {}
        }
        Ok(None)
    }

    async fn notify_of_block(&mut self) -> Result<(), DeviceError> {
        if self.messenger().access_list().await?.is_blocked(&self.with) {
            self.device.notify(format!(
                "you get nothing from {} until you type /unblock",
                format_user(&self.with)
            ));
        }
        Ok(())
    }

    fn show_notices(&mut self, console: &mut Console) -> Result<(), DeviceError> {
        self.device.notices.drain(..).try_for_each(|notice| console.notify(&notice))
    }

    fn note_printed(&mut self, message: &LocalMessage) {
        if message.state == MessageState::Unread {
            self.unseen.push(message.key.clone());
        }
    }

    async fn unsent_messages(&self) -> Result<Vec<LocalMessage>, DeviceError> {
        let mut messages = self.messenger().unsent_messages().await?;
        messages.retain(|it| it.conversation == self.with);
        Ok(messages)
    }

    async fn queued_files(&self) -> Result<Vec<QueuedFile>, DeviceError> {
        let mut files = self.messenger().queued_files().await?;
        files.retain(|it| it.to_user == self.with);
        Ok(files)
    }

    /// True if a message or a file of this chat waits. Also notes the progress of an upload.
    async fn find_unsent(&mut self) -> Result<bool, DeviceError> {
        // A file leaves the queue after its message is written, so the queue is read first.
        let files = self.messenger().queued_files().await?;
        let sent_bytes = files.iter().map(|it| it.sent_bytes).sum();
        if std::mem::replace(&mut self.sent_bytes, sent_bytes) != sent_bytes {
            self.progress_at = Instant::now();
        }
        let has_file = files.iter().any(|it| it.to_user == self.with && it.failure.is_none());
        Ok(has_file || !self.unsent_messages().await?.is_empty())
    }

    /// Fails if anything waits, or if a file of this chat has failed. Prints each unsent item
    /// that has no line of its own in the chat.
    async fn check_all_sent(&self) -> Result<(), DeviceError> {
        let mut files = self.queued_files().await?;
        let messages = self.unsent_messages().await?;
        files.retain(|it| it.failure.is_none() || self.own_files.contains(&it.message_id));
        for file in &files {
            telemetry::print(&format!("  {}", describe_unsent(file)));
        }
        for message in &messages {
            if self.messenger().message(&message.key).await?.is_none() {
                let text = message.body.text().unwrap_or_default();
                telemetry::print(&format!("  not sent yet: {text:?}"));
            }
        }
        let count = files.len() + messages.len();
        let error = DeviceError::new(format!("messages that were not sent: {count}"));
        match count {
            0 => Ok(()),
            _ if files.iter().any(|it| it.failure.is_some()) => Err(error),
            _ => Err(error.with_help(WAITING_ADVICE)),
        }
    }
}

fn unread_notice(user: &[u8]) -> String {
    let user = format_user(user);
    format!("{user} has written to you: `chat {user}` or `recv` shows it")
}

fn format_mark(mark: &Mark) -> &'static str {
    match mark.kind {
        MarkKind::KeyChange => "  (the key has changed here)",
        _ => "  (messages are missing here)",
    }
}

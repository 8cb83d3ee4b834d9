//! What a chat looks up to show it: quotes and reactions, the safety number, devices and names.

use switchboard_messenger::{LocalMessage, MessageState};
use switchboard_output::format::format_user;

use super::{super::super::chat::ChatMessage, EncryptedConversation, HISTORY_SHOWN};
use crate::error::DeviceError;

/// One of the constructors of [`ChatMessage`], which differ in the heading.
type MessageStyle = fn(&LocalMessage) -> ChatMessage;

impl EncryptedConversation {
    /// A message with its quote, the mark of an edit, and its reactions.
    pub(super) async fn describe(
        &self,
        message: &LocalMessage,
        style: MessageStyle,
    ) -> Result<ChatMessage, DeviceError> {
        let annotations = self.messenger().message(&message.key).await?.map(|(_, it)| it);
        let annotated = style(message).with_annotations(&annotations.unwrap_or_default());
        self.add_quote(annotated, message).await
    }

    pub(super) async fn add_quote(
        &self,
        shown: ChatMessage,
        message: &LocalMessage,
    ) -> Result<ChatMessage, DeviceError> {
        let Some(key) = message.body.details().and_then(|it| it.replies_to()) else {
            return Ok(shown);
        };
        let original = self.messenger().message(&key).await?.map(|(original, _)| original);
        // A sender can name a message of any conversation.
        let original = original.filter(|it| it.conversation == message.conversation);
        Ok(shown.with_quote(original.as_ref()))
    }

    pub(super) async fn format_all(
        &self,
        messages: &[LocalMessage],
        style: MessageStyle,
    ) -> Result<Vec<String>, DeviceError> {
        let mut lines = Vec::new();
        for message in messages {
            lines.push(self.describe(message, style).await?.format());
        }
        Ok(lines)
    }

    pub(super) async fn format_safety_number(&mut self) -> Result<Vec<String>, DeviceError> {
        // A chat connects while it waits for events, and a script types its lines before that.
        self.device.turn.check(&self.device.messenger).await;
        let messenger = self.messenger();
        let user = format_user(&self.with);
        let Some(number) = messenger.safety_number(&self.with[..]).await? else {
            return Ok(vec![format!("  no safety number: this device has no key of {user}")]);
        };
        let mut lines = vec![format!("  safety number: {number}")];
        if !messenger.has_current_key(&self.with[..]).await? {
            let cause = if self.device.turn.is_taken() {
                "the server has not confirmed the key"
            } else {
                "another command with this directory has the connection"
            };
            lines.push(format!("  it is outdated if {user} has a new key: {cause}"));
        }
        Ok(lines)
    }

    pub(super) async fn format_devices(&self) -> Result<Vec<String>, DeviceError> {
        let messenger = self.messenger();
        let own_names = messenger.device_names().await?;
        let mut lines = Vec::new();
        for (user, names) in [(messenger.user(), &own_names[..]), (&self.with[..], &[])] {
            let devices = format_numbers(&messenger.devices(user).await?, names);
            lines.push(format!("  {}: {devices}", format_user(user)));
        }
        let unlinked = messenger.unlinked_devices().await?;
        if !unlinked.is_empty() {
            let unlinked = format_numbers(&unlinked, &[]);
            lines.push(format!("  logged in as you, but not linked: {unlinked}"));
        }
        Ok(lines)
    }

    /// Warns of a typing error or an impostor, until a message of this user has arrived here.
    pub(super) async fn notify_of_similar_name(&mut self) -> Result<(), DeviceError> {
        let Ok(name) = str::from_utf8(&self.with) else { return Ok(()) };
        let is_similar = |user: &&Vec<u8>| {
            let other = String::from_utf8_lossy(user);
            other != name && other.to_uppercase() == name.to_uppercase()
        };
        let users = self.messenger().search_contacts(name).await?;
        let Some(similar) = users.iter().find(is_similar) else { return Ok(()) };
        let page = self.messenger().page(&self.with[..], None, HISTORY_SHOWN).await?;
        let has_arrived =
            |it: &LocalMessage| matches!(it.state, MessageState::Delivered | MessageState::Read);
        if !page.messages.iter().any(has_arrived) {
            let user = format_user(&self.with);
            let similar = format_user(similar);
            self.device
                .notify(format!("{user} is not your contact {similar}: letter case matters"));
        }
        Ok(())
    }
}

fn format_numbers(devices: &[u16], names: &[(u16, String)]) -> String {
    let format = |device: &u16| match names.iter().find(|(named, _)| named == device) {
        Some((_, name)) => format!("{device} ({name})"),
        None => device.to_string(),
    };
    devices.iter().map(format).collect::<Vec<_>>().join(", ")
}

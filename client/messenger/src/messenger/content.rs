//! The calls about kinds of content. Each returns when its change is stored on this device. An id that
//! it returns is that of the message which carries the change.

use switchboard_api::validate;
use switchboard_core::{
    Annotations, ConversationSettings, CustomContent, MessengerState,
    messenger::{LocalMessage, MessageKey},
    runtime::{Call, CallOutput, ContentCall},
};
use switchboard_device::new_message_id;

use super::Messenger;
use crate::error::{ConversationError, MessengerError};

pub(super) fn check_user(user: impl Into<Vec<u8>>) -> Result<Vec<u8>, MessengerError> {
    let user = user.into();
    validate::user(&user).map_err(MessengerError::InvalidUser)?;
    Ok(user)
}

impl Messenger {
    /// Like [`Self::call_with_output`], but refused content is an error too.
    #[doc(hidden)]
    pub async fn call_checked(&self, call: Call) -> Result<CallOutput, ConversationError> {
        if let Call::Content(_, ContentCall::DeleteConversation(user)) = &call {
            self.cancel_files_to(user).await?;
        }
        let output = self.call_with_output(call).await?;
        output.refusal.map_or(Ok(output), |error| Err(error.into()))
    }

    pub(super) async fn call_content(
        &self,
        call: ContentCall,
    ) -> Result<[u8; 16], ConversationError> {
        Ok(self.call_checked(Call::Content(new_message_id(), call)).await?.message_id)
    }

    /// Reacts to a message. An empty `emoji` takes the reaction back.
    pub async fn react(
        &self,
        message: &MessageKey,
        emoji: impl Into<String>,
    ) -> Result<[u8; 16], ConversationError> {
        self.call_content(ContentCall::React(message.clone(), emoji.into())).await
    }

    /// Replaces the text or the caption of a message of this user.
    pub async fn edit(
        &self,
        message_id: [u8; 16],
        text: impl Into<String>,
    ) -> Result<[u8; 16], ConversationError> {
        self.call_content(ContentCall::Edit(message_id, text.into())).await
    }

    /// Replaces a message of this user with a placeholder, for both users.
    pub async fn delete_for_everyone(
        &self,
        message_id: [u8; 16],
    ) -> Result<[u8; 16], ConversationError> {
        self.call_content(ContentCall::DeleteForEveryone(message_id)).await
    }

    /// Deletes a message on all devices of this user.
    pub async fn delete_for_me(&self, message: &MessageKey) -> Result<[u8; 16], ConversationError> {
        self.call_content(ContentCall::DeleteForMe(message.clone())).await
    }

    /// Like [`Self::delete_for_me`], for all messages that this device has with `user`.
    pub async fn delete_conversation(
        &self,
        user: impl Into<Vec<u8>>,
    ) -> Result<(), ConversationError> {
        self.call_content(ContentCall::DeleteConversation(check_user(user)?)).await.map(drop)
    }

    /// Lets new messages of both users disappear this long after they were sent or shown; 0:
    /// never.
    pub async fn set_timer(
        &self,
        user: impl Into<Vec<u8>>,
        seconds: u32,
    ) -> Result<[u8; 16], ConversationError> {
        self.call_content(ContentCall::SetTimer(check_user(user)?, seconds)).await
    }

    /// Mutes a conversation on all devices of this user, or ends that.
    pub async fn set_muted(
        &self,
        user: impl Into<Vec<u8>>,
        is_muted: bool,
    ) -> Result<[u8; 16], ConversationError> {
        self.call_content(ContentCall::SetMuted(check_user(user)?, is_muted)).await
    }

    /// Sets whether senders learn that this user has read their messages, on all devices of this
    /// user.
    pub async fn set_read_receipts(&self, are_sent: bool) -> Result<[u8; 16], ConversationError> {
        self.call_content(ContentCall::SetReadReceipts(are_sent)).await
    }

    /// The setting of [`Self::set_read_receipts`]. It is on by default.
    pub async fn sends_read_receipts(&self) -> Result<bool, MessengerError> {
        self.read_state(MessengerState::sends_read_receipts).await
    }

    /// Names a linked device of this user, with up to 64 bytes. An empty name removes the name.
    pub async fn set_device_name(
        &self,
        device: u16,
        name: impl Into<String>,
    ) -> Result<[u8; 16], ConversationError> {
        self.call_content(ContentCall::SetDeviceName(device, name.into())).await
    }

    /// The linked devices of this user that have a name, each with its number.
    pub async fn device_names(&self) -> Result<Vec<(u16, String)>, MessengerError> {
        self.read_state(|state| state.device_names().map(|(at, it)| (at, it.into())).collect())
            .await
    }

    /// Sends content of the application. Clients that do not know the kind show `fallback`.
    pub async fn send_custom(
        &self,
        to_user: impl Into<Vec<u8>>,
        content: CustomContent,
        fallback: impl Into<String>,
    ) -> Result<[u8; 16], ConversationError> {
        self.call_content(ContentCall::SendCustom {
            to_user: check_user(to_user)?,
            content,
            fallback: fallback.into(),
        })
        .await
    }

    /// A message as a page shows it, for example one that a reply names.
    pub async fn message(
        &self,
        key: &MessageKey,
    ) -> Result<Option<(LocalMessage, Annotations)>, MessengerError> {
        let key = key.clone();
        Ok(self.read_store(async move |store| store.find_annotated(&key).await).await??)
    }

    /// The settings of the conversation with `user`.
    pub async fn conversation_settings(
        &self,
        user: impl Into<Vec<u8>>,
    ) -> Result<ConversationSettings, MessengerError> {
        let user = user.into();
        Ok(self.read_store(async move |store| store.settings(&user).await).await??)
    }
}

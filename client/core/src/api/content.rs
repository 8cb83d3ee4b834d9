//! Converts reactions, attachments, settings and the status of recovery.

use super::{Attachment, ConversationSettings, Reaction, RecoveryStatus, Upload};
use crate::{
    content,
    messenger::{self, LocalMessage},
    text_ids::{format_hex, format_message_id, format_user},
};

impl From<&content::Reaction> for Reaction {
    fn from(reaction: &content::Reaction) -> Self {
        Self { user: format_user(&reaction.user), emoji: reaction.emoji.clone() }
    }
}

impl Attachment {
    pub(super) fn new(file: content::Attachment, message: &LocalMessage) -> Self {
        let caption = message
            .body
            .text()
            .filter(|text| *text != file.fallback_text())
            .unwrap_or_default()
            .to_owned();
        let content::Attachment { name, media_type, bytes, thumbnail, width, height, reference } =
            file;
        let (thumbnail, reference) =
            ((!thumbnail.is_empty()).then_some(thumbnail), format_hex(&reference));
        Self { name, media_type, bytes, caption, thumbnail, width, height, reference }
    }
}

impl From<&messenger::Upload> for Upload {
    fn from(messenger::Upload { message, file, .. }: &messenger::Upload) -> Self {
        Self {
            id: format_message_id(message.key.message_id),
            to: format_user(&message.conversation),
            file: Attachment::new(file.clone(), message),
        }
    }
}

impl From<content::ConversationSettings> for ConversationSettings {
    fn from(settings: content::ConversationSettings) -> Self {
        Self { muted: settings.is_muted, timer_seconds: settings.timer_seconds }
    }
}

impl Default for ConversationSettings {
    fn default() -> Self {
        content::ConversationSettings::default().into()
    }
}

impl From<messenger::RecoveryStatus> for RecoveryStatus {
    fn from(status: messenger::RecoveryStatus) -> Self {
        Self {
            key: status.key,
            busy: status.is_busy,
            failure: status.failure.map(|it| it.to_string()),
        }
    }
}

impl Default for RecoveryStatus {
    fn default() -> Self {
        messenger::RecoveryStatus::default().into()
    }
}

//! The two facts about a stored message: whether it has its text, and how far it has come.
//!
//! A receipt can arrive before the text. While the text is lacking, the state of the row says why,
//! and the progress is kept in the content of the row.

use prost::Message as _;

use crate::{
    content::{Amendment, AmendmentKind, Amendments, Annotations, DELETED_TEXT, describe_timer},
    encryption::Stamp,
    messenger::{LocalMessage, MessageBody, MessageState},
};

/// The state of a row that is no message.
const NOTE_STATE: u8 = 32;

/// Further fields of an encoded [`LocalMessage`].
#[derive(Clone, PartialEq, prost::Message)]
struct ProgressRecord {
    #[prost(uint32, optional, tag = "11")]
    progress: Option<u32>,
    #[prost(message, optional, tag = "12")]
    stamp: Option<Stamp>,
    #[prost(bool, tag = "19")]
    is_key_change: bool,
    #[prost(message, repeated, tag = "21")]
    amendments: Vec<Amendment>,
    #[prost(bool, tag = "25")]
    is_withheld: bool,
}

/// What a row stands for if it is no message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Note {
    /// The sender has given up on the message with this key, so it is not missing.
    Withdrawn,
    /// The other user of the conversation got a new key.
    KeyChange,
}

pub(super) struct StoredMessage {
    /// For a note, its state is `Missing`.
    pub(super) message: LocalMessage,
    pub(super) stamp: Option<Stamp>,
    pub(super) note: Option<Note>,
    /// `message` keeps its first text, which repeats and reports need.
    pub(super) amendments: Amendments,
    /// True while the message is hidden because its timer may have ended on another device.
    pub(super) is_withheld: bool,
    progress_without_text: Option<MessageState>,
}

/// Whether a row's state says that its message lacks the text.
pub(super) fn is_without_text(state: u8) -> bool {
    state == MessageState::Missing as u8 || state == MessageState::Unsupported as u8
}

impl StoredMessage {
    pub(super) fn new(mut message: LocalMessage) -> Self {
        let mut progress_without_text = None;
        // Release 0.2 let a receipt overwrite the state of a message without text.
        if let MessageBody::Unreadable(body) = &message.body
            && !is_without_text(message.state as u8)
        {
            let reason =
                if body.is_empty() { MessageState::Missing } else { MessageState::Unsupported };
            progress_without_text = Some(std::mem::replace(&mut message.state, reason));
        }
        Self {
            message,
            stamp: None,
            note: None,
            amendments: Amendments::default(),
            is_withheld: false,
            progress_without_text,
        }
    }

    pub(super) fn row_state(&self) -> u8 {
        if self.note.is_some() { NOTE_STATE } else { self.message.state as u8 }
    }

    pub(super) fn has_text(&self) -> bool {
        !is_without_text(self.message.state as u8)
    }

    pub(super) fn progress(&self) -> Option<MessageState> {
        if self.has_text() { Some(self.message.state) } else { self.progress_without_text }
    }

    pub(super) fn raise(&mut self, state: MessageState) {
        let has_arrived = matches!(state, MessageState::Delivered | MessageState::Read);
        if self.message.state == MessageState::Refused && has_arrived {
            self.message.state = state;
            self.message.refusal = None;
        } else if self.has_text() {
            self.message.state = self.message.state.max(state);
        } else {
            self.progress_without_text = self.progress_without_text.max(Some(state));
        }
    }

    /// The application sees only messages that have their text.
    pub(super) fn into_visible(self) -> Option<LocalMessage> {
        self.into_annotated().map(|(message, _)| message)
    }

    pub(super) fn into_annotated(mut self) -> Option<(LocalMessage, Annotations)> {
        if !self.has_text() || self.is_hidden() {
            return None;
        }
        if let Some(seconds) = self.message.amendment().and_then(|it| it.timer_seconds()) {
            // The sender can neither reword nor delete a change of the timer.
            self.message.body = self.message.body.with_text(&describe_timer(seconds));
            self.amendments.0.retain(|it| it.kind() == AmendmentKind::Reaction);
        }
        if self.amendments.is_deleted() {
            self.message.body = MessageBody::Text(DELETED_TEXT.to_owned());
        } else if let Some(edit) = self.amendments.get(AmendmentKind::Edit) {
            self.message.body = self.message.body.with_text(edit.text());
        }
        let annotations = self.amendments.annotations(self.expires_at_ms());
        Some((self.message, annotations))
    }

    pub(super) fn expires_at_ms(&self) -> Option<u64> {
        self.stamp.as_ref().map(|it| it.expires_at_ms).filter(|at_ms| *at_ms != 0)
    }

    /// See [`Stamp::unstarted_life_ms`].
    pub(super) fn unstarted_life_ms(&self) -> Option<u64> {
        if self.note.is_some() {
            return None;
        }
        self.stamp.as_ref()?.unstarted_life_ms()
    }

    /// Another device has shown the message at this time. Returns false unless it disappears.
    pub(super) fn adopt_timer_start(&mut self, at_ms: u64) -> bool {
        let timed = self.stamp.as_mut().filter(|stamp| stamp.life_ms().is_some());
        let Some(stamp) = timed else { return false };
        stamp.start_timer(at_ms);
        stamp.is_timer_shared = true;
        true
    }

    /// An amendment that has failed is visible, so that its sender can retry it.
    pub(super) fn is_hidden(&self) -> bool {
        self.message.key.from_user.is_empty()
            || self.is_withheld
            || self.amendments.is_removed()
            || self.message.amendment().is_some_and(|it| match it.kind() {
                AmendmentKind::Timer => false,
                AmendmentKind::Tombstone => !self.amendments.is_deleted(),
                _ => self.message.state != MessageState::Refused,
            })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let progress = self.progress_without_text.map(|state| state as u32);
        let mut content = self.message.encode();
        let stamp = self.stamp.clone();
        let is_key_change = self.note == Some(Note::KeyChange);
        let amendments = self.amendments.0.clone();
        let is_withheld = self.is_withheld;
        let record = ProgressRecord { progress, stamp, is_key_change, amendments, is_withheld };
        content.extend(record.encode_to_vec());
        content
    }

    pub(super) fn decode(content: &[u8], state: u8) -> Option<Self> {
        let ProgressRecord { progress, stamp, is_key_change, amendments, is_withheld } =
            ProgressRecord::decode(content).ok()?;
        let kind = if is_key_change { Note::KeyChange } else { Note::Withdrawn };
        let note = (state == NOTE_STATE).then_some(kind);
        let state =
            note.map_or(MessageState::from_number(state), |_| Some(MessageState::Missing))?;
        let mut stored = Self {
            stamp,
            note,
            amendments: Amendments(amendments),
            is_withheld,
            ..Self::new(LocalMessage::decode(content, state)?)
        };
        if !stored.has_text()
            && let Some(progress) = progress
        {
            stored.raise(MessageState::from_number(progress.try_into().ok()?)?);
        }
        Some(stored)
    }
}

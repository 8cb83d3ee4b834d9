//! What a sender can ask for beyond the delivery of a message.

use std::time::Duration;

use bytes::Bytes;

use super::error::DirectoryError;
use crate::{
    command::MessageDeadline,
    limits::{DEADLINE_MS_MAX, NOTE_BYTES_MAX, TTL_MS_MAX},
};

/// The options of [`Directory::send_with`](super::Directory::send_with). By default, a message waits as
/// long as the store allows, and has no deadline.
#[derive(Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct SendOptions {
    ttl: Option<Duration>,
    ack_within: Option<Duration>,
    note: Option<Bytes>,
}

/// Does not print the note.
impl std::fmt::Debug for SendOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SendOptions")
            .field("ttl", &self.ttl)
            .field("ack_within", &self.ack_within)
            .finish_non_exhaustive()
    }
}

impl SendOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets the message expire after `ttl`, and at most after 30 days.
    /// [`SendOutcome::expires_at`](super::SendOutcome::expires_at) has the real expiry.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Sets a deadline of at most 30 days. Unless a device of the recipient acknowledges the message
    /// within this time, [`Directory::take_expired`](super::Directory::take_expired) gets a notice. The
    /// message itself stays.
    ///
    /// A repeated, refused or blocked send sets no deadline. So do not show a sender whether a notice
    /// has come.
    pub fn ack_within(self, time: Duration) -> Self {
        Self { ack_within: Some(time), ..self }
    }

    /// Adds up to 1 KiB to the notice of the deadline. The recipient does not get the note.
    pub fn note(self, note: impl AsRef<[u8]>) -> Self {
        Self { note: Some(Bytes::copy_from_slice(note.as_ref())), ..self }
    }

    pub(super) fn check_ttl_ms(&self) -> Result<u64, DirectoryError> {
        match self.ttl.map(round_up_to_ms) {
            None => Ok(TTL_MS_MAX),
            // In a command, 0 would stand for the longest ttl.
            Some(0) => Err(DirectoryError::ZeroTtl),
            Some(ttl_ms) => Ok(ttl_ms.min(TTL_MS_MAX)),
        }
    }

    pub(super) fn into_deadline(self) -> Result<Option<Box<MessageDeadline>>, DirectoryError> {
        let Some(ack_within_ms) = self.ack_within.map(round_up_to_ms) else {
            let has_note = self.note.is_some();
            return if has_note { Err(DirectoryError::NoteWithoutDeadline) } else { Ok(None) };
        };
        if !(1..=DEADLINE_MS_MAX).contains(&ack_within_ms) {
            return Err(DirectoryError::InvalidDeadline { ack_within_ms });
        }
        let note = self.note.unwrap_or_default();
        if note.len() > NOTE_BYTES_MAX {
            return Err(DirectoryError::NoteTooLarge { bytes: note.len() });
        }
        Ok(Some(Box::new(MessageDeadline { ack_within_ms, note })))
    }
}

fn round_up_to_ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

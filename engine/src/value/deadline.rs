//! The deadline of a message, as a value of its recipient.
//!
//! ```text
//! key    the message's seq, in decimal
//! data   message id 16 bytes, sender's device u16, sender's length u8, sender, note
//! ```

use std::io::Write as _;

use bytes::Bytes;

use super::{ValueKey, key::split};
use crate::{
    command::DeviceId,
    limits::{MESSAGE_ID_BYTES, NOTE_BYTES_MAX, SMALL_VALUE_BYTES_MAX, USER_BYTES_MAX},
};

/// The namespace of the deadlines of messages. It always keeps its expiries. Its notices can be taken
/// and acknowledged, and all other calls for values refuse it.
pub const DEADLINE_NAMESPACE: &str = "switchboard.unacknowledged";

/// The digits of the highest seq.
const SEQ_DIGITS_MAX: usize = 20;
const HEAD_BYTES_MAX: usize = MESSAGE_ID_BYTES + 2 + 1 + USER_BYTES_MAX;

// A deadline stays in memory, so it needs no location in the log.
const _: () = assert!(HEAD_BYTES_MAX + NOTE_BYTES_MAX <= SMALL_VALUE_BYTES_MAX);

impl ValueKey {
    pub(crate) fn of_deadline(recipient: &[u8], seq: u64) -> Self {
        let mut digits = [0; SEQ_DIGITS_MAX];
        let mut unused = &mut digits[..];
        write!(unused, "{seq}").expect("every seq fits");
        let len = SEQ_DIGITS_MAX - unused.len();
        let namespace = DEADLINE_NAMESPACE.as_bytes();
        let user_len = [recipient.len() as u8];
        Self::join(&[&user_len, recipient, &[namespace.len() as u8], namespace, &digits[..len]])
    }

    #[inline]
    pub(crate) fn is_deadline(name: &[u8]) -> bool {
        let (_, namespace, _) = split(name);
        namespace == DEADLINE_NAMESPACE.as_bytes() && !Self::is_reserved(name)
    }
}

/// What the value of a deadline says about its message.
#[derive(Clone, PartialEq, Eq)]
pub struct DeadlineData {
    /// The id that the sender has chosen.
    pub message_id: [u8; MESSAGE_ID_BYTES],
    /// The sending device.
    pub from: DeviceId,
    /// The sender's note.
    pub note: Bytes,
}

crate::redacted::redacted_debug!(DeadlineData { message_id, from } redacted { note });

impl DeadlineData {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let DeviceId { user, device } = &self.from;
        [&self.message_id[..], &device.to_le_bytes(), &[user.len() as u8], user, &self.note]
            .concat()
    }

    /// Returns `None` if `data` is not that of a deadline.
    #[must_use]
    pub fn decode(data: &[u8]) -> Option<Self> {
        let (message_id, rest) = data.split_first_chunk()?;
        let (device, rest) = rest.split_first_chunk()?;
        let (user_len, rest) = rest.split_first()?;
        let (user, note) = rest.split_at_checked(usize::from(*user_len))?;
        Some(Self {
            message_id: *message_id,
            from: DeviceId::new(Bytes::copy_from_slice(user), u16::from_le_bytes(*device)),
            note: Bytes::copy_from_slice(note),
        })
    }
}

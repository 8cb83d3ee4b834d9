//! Messages that wake no device, because they have nothing to read: notices, reactions, deletions.
//!
//! A silent message to any user has a mark in the random part of its id. Between the devices of one
//! user, a fixed prefix of the id has the same effect.

use crate::{
    own_copy,
    v1::{Message, message::Kind},
};

/// No UUIDv7 begins with these bytes before the year 10,000.
const ID_PREFIX: [u8; 6] = *b"\xffQUIET";

/// Replaces bytes 8 to 11. No ordinary UUID has the variant in its first bits.
const MARK: [u8; 4] = *b"\xffSHH";

/// Turns a UUIDv7 into the id of a silent message to any user.
#[must_use]
pub fn mark(mut id: [u8; 16]) -> [u8; 16] {
    id[8..12].copy_from_slice(&MARK);
    id
}

/// Turns 16 random bytes into the id of a silent message to the own user.
#[must_use]
pub fn id(mut random: [u8; 16]) -> [u8; 16] {
    random[..ID_PREFIX.len()].copy_from_slice(&ID_PREFIX);
    // A message to oneself is refused if it has the id of a copy.
    own_copy::original(&random).unwrap_or(random)
}

/// Whether a message must not wake the devices that it is for.
#[must_use]
pub fn is_silent(message_id: &[u8], from_user: &[u8], to_user: &[u8]) -> bool {
    (message_id.starts_with(&ID_PREFIX) && from_user == to_user)
        || message_id.get(8..12) == Some(&MARK)
}

/// Whether a message in the mailbox of `user` wakes a device that has not received it.
#[must_use]
pub fn wakes_device(message: &Message, user: &[u8]) -> bool {
    let from_user = message.from.as_ref().map_or(&[][..], |from| &from.user);
    let is_own_copy = from_user == user && own_copy::original(&message.message_id).is_some();
    message.kind() == Kind::Content
        && !message.is_muted
        && !is_own_copy
        && !is_silent(&message.message_id, from_user, user)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::DeviceRef;

    #[test]
    fn only_a_message_with_something_to_read_wakes_a_device() {
        let message = |from: &'static str, id: [u8; 16]| Message {
            from: Some(DeviceRef { user: from.into(), device: 1 }),
            message_id: id.to_vec().into(),
            ..Message::default()
        };
        let text = message("alice", [0x70; 16]);
        assert!(wakes_device(&text, b"bob"));
        for quiet in [
            Message { is_muted: true, ..text.clone() },
            Message { kind: Kind::Receipt.into(), ..text },
            message("alice", mark([0x70; 16])),
            message("bob", id([0x70; 16])),
            message("bob", own_copy::id(&[0x70; 16]).unwrap()),
        ] {
            assert!(!wakes_device(&quiet, b"bob"), "{quiet:?}");
        }
    }

    #[test]
    fn no_silent_message_has_the_id_of_a_copy() {
        for byte in 0..=u8::MAX {
            let id = id([byte; 16]);
            assert!(is_silent(&id, b"bob", b"bob") && own_copy::original(&id).is_none(), "{id:?}");
        }
    }
}

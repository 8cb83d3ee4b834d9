//! Messages between the devices of one user that wake no device, such as a notice about what the
//! user has read. Their message ids begin with a fixed prefix.
//!
//! A message to another user, such as a reaction, needs a UUIDv7. It has a mark in its random part.

use crate::own_copy;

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

/// Turns 16 random bytes into the id of a silent message.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_silent_message_has_the_id_of_a_copy() {
        for byte in 0..=u8::MAX {
            let id = id([byte; 16]);
            assert!(is_silent(&id, b"bob", b"bob") && own_copy::original(&id).is_none(), "{id:?}");
        }
    }
}

//! Copies of a message for the sender's other devices.
//!
//! A copy is a message that a device sends to its own user. It is delivered to all devices of the
//! user except the sending one. The store recognises a repeated message by its sender and message
//! id. A copy has the same sender as the message, so it needs another id. That id is the message's
//! id with UUID version 15 instead of 7. The version distinguishes copies from messages that users
//! send to themselves. The original id can be restored from the copy's id. The sending device does
//! not receive its copy, and a copy causes no receipt.
//!
//! ```
//! use switchboard_api::own_copy;
//!
//! let id = [0x01, 0x9a, 0xcb, 0x41, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, 7];
//! let copy = own_copy::id(&id).unwrap();
//! assert_eq!(own_copy::original(&copy), Some(id));
//! assert_eq!(own_copy::original(&id), None);
//! ```

/// Index of the UUID byte whose high four bits hold the version.
const VERSION_BYTE: usize = 6;
const VERSION_7: u8 = 0x70;
const VERSION_15: u8 = 0xf0;

/// The id for the copy of a message. `None` if `message_id` is not a UUIDv7.
#[must_use]
pub fn id(message_id: &[u8]) -> Option<[u8; 16]> {
    replace_version(message_id, VERSION_7, VERSION_15)
}

/// The id of the message that was copied. `None` if `copy_id` is not the id of a copy.
#[must_use]
pub fn original(copy_id: &[u8]) -> Option<[u8; 16]> {
    replace_version(copy_id, VERSION_15, VERSION_7)
}

fn replace_version(id: &[u8], from: u8, to: u8) -> Option<[u8; 16]> {
    let mut id: [u8; 16] = id.try_into().ok()?;
    if id[VERSION_BYTE] & 0xf0 != from {
        return None;
    }
    id[VERSION_BYTE] = to | (id[VERSION_BYTE] & 0x0f);
    Some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_uuid_of_version_7_has_a_copy() {
        let mut message = [0xab; 16];
        for version in 0..16_u8 {
            message[VERSION_BYTE] = version << 4 | 0x0b;
            assert_eq!(id(&message).is_some(), version == 7);
            assert_eq!(original(&message).is_some(), version == 15);
        }
        assert_eq!(id(&[0x70; 15]), None);
    }
}

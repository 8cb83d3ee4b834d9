//! Turns an id that a program already has, such as `order-4711`, into the id of a message. The HTTP API
//! and the pipe both do it like this, so each recognises a repeat of the other.

use sha2::{Digest as _, Sha256};

/// The longest such id.
pub const BYTES_MAX: usize = 256;

/// Returns a UUID of version 8. The recipient is part of it, and must stay so: a repeat may come
/// through another release.
#[must_use]
pub fn derive_message_id(text: &str, recipient: &[u8]) -> [u8; 16] {
    let mut sha256 = Sha256::new();
    // The length makes the boundary between the recipient and the text unambiguous.
    sha256.update((recipient.len() as u64).to_le_bytes());
    sha256.update(recipient);
    sha256.update(text);
    let mut id = [0; 16];
    id.copy_from_slice(&sha256.finalize()[..16]);
    // The version and the variant, as in RFC 9562.
    id[6] = 0x80 | id[6] & 0x0f;
    id[8] = 0x80 | id[8] & 0x3f;
    id
}

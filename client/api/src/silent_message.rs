//! Messages between the devices of one user that wake no device, such as a notice about what the
//! user has read. Their message ids begin with a fixed prefix.

/// No UUIDv7 begins with these bytes before the year 10,000.
const ID_PREFIX: [u8; 6] = *b"\xffQUIET";

/// Turns 16 random bytes into the id of a silent message.
#[must_use]
pub fn id(mut random: [u8; 16]) -> [u8; 16] {
    random[..ID_PREFIX.len()].copy_from_slice(&ID_PREFIX);
    random
}

/// Whether a message must not wake the devices that it is for.
#[must_use]
pub fn is_silent(message_id: &[u8], from_user: &[u8], to_user: &[u8]) -> bool {
    message_id.starts_with(&ID_PREFIX) && from_user == to_user
}

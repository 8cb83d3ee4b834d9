//! Ids of users and messages as text, in the same form as in `client/web`.

use switchboard_api::validate;
use uuid::Uuid;

use crate::error::MessengerError;

/// Marks a user id that is not UTF-8. The rest of the text has its bytes in hexadecimal.
const BYTES_MARK: char = '\u{FFFD}';

/// The text of a user id. No two ids have the same text.
pub(crate) fn format_user(user: &[u8]) -> String {
    match str::from_utf8(user) {
        Ok(text) if !text.starts_with(BYTES_MARK) => text.to_owned(),
        _ => format!("{BYTES_MARK}{}", format_hex(user)),
    }
}

pub(crate) fn parse_user(text: &str) -> Result<Vec<u8>, MessengerError> {
    let user = text.strip_prefix(BYTES_MARK).and_then(parse_hex).unwrap_or_else(|| text.into());
    validate::user(&user).map_err(MessengerError::invalid_argument)?;
    Ok(user)
}

pub(crate) fn format_message_id(id: [u8; 16]) -> String {
    Uuid::from_bytes(id).to_string()
}

pub(crate) fn parse_message_id(text: &str) -> Result<[u8; 16], MessengerError> {
    let id = Uuid::parse_str(text).map(Uuid::into_bytes);
    id.map_err(|_| MessengerError::invalid_argument(format!("not a message id: `{text}`")))
}

pub(crate) fn format_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn parse_hex(digits: &str) -> Option<Vec<u8>> {
    let pairs = (0..digits.len()).step_by(2);
    pairs.map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok()).collect()
}

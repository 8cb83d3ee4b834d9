//! A reply names the message that it answers. That message may be missing on a device.

use crate::text_ids::{parse_message_id, parse_valid_user};

pub(crate) fn parse(user: &str, id: &str) -> Result<(Vec<u8>, [u8; 16]), String> {
    Ok((parse_valid_user(user)?, parse_message_id(id)?))
}

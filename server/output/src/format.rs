//! Parses the names of devices on the command line, and formats ids and times for output.

use std::error::Error;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chrono::DateTime;
use switchboard_api::limits::USER_BYTES_MAX;
pub use switchboard_engine::internal::format_bytes;
use uuid::Uuid;

/// `USER` or `USER/DEV`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceName {
    /// From 1 to [`USER_BYTES_MAX`] bytes.
    pub user: Bytes,
    /// From 1 to 65535.
    pub device: Option<u16>,
}

impl FromStr for DeviceName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (user, device) = match text.rsplit_once('/') {
            Some((user, device)) => {
                let number = device.parse::<u16>().ok().filter(|number| *number > 0);
                let invalid = || {
                    format!("invalid device `{device}` after the last `/`: must be from 1 to 65535")
                };
                (user, Some(number.ok_or_else(invalid)?))
            }
            None => (text, None),
        };
        Ok(DeviceName { user: parse_user(user)?, device })
    }
}

/// Checks the name of a user.
pub fn parse_user(name: &str) -> Result<Bytes, String> {
    if !(1..=USER_BYTES_MAX).contains(&name.len()) {
        return Err(format!("invalid user `{name}`: must have 1 to {USER_BYTES_MAX} bytes"));
    }
    Ok(Bytes::copy_from_slice(name.as_bytes()))
}

/// Formats a user id as text, or as `base64:…` if it is not printable.
pub fn format_user(user: &[u8]) -> String {
    match std::str::from_utf8(user) {
        Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
        _ => format!("base64:{}", STANDARD.encode(user)),
    }
}

/// Formats a device as `USER/DEV`, or as just `USER` for the primary device.
pub fn format_device(user: &[u8], device: u32) -> String {
    match device {
        1 => format_user(user),
        _ => format!("{}/{device}", format_user(user)),
    }
}

/// Formats a 16-byte id as a UUID.
pub fn format_id(id: &[u8]) -> String {
    match Uuid::from_slice(id) {
        Ok(uuid) => uuid.to_string(),
        Err(_) => STANDARD.encode(id),
    }
}

/// Encodes bytes as text, because JSON has no type for bytes.
pub fn encode_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Formats a time in Unix milliseconds; 0 becomes a dash.
pub fn format_time(unix_ms: u64) -> String {
    format_time_as(unix_ms, "%Y-%m-%d %H:%M:%S%.3f UTC")
}

/// Like [`format_time`], without seconds.
pub fn format_minute(unix_ms: u64) -> String {
    format_time_as(unix_ms, "%Y-%m-%d %H:%M UTC")
}

fn format_time_as(unix_ms: u64, format: &str) -> String {
    i64::try_from(unix_ms)
        .ok()
        .filter(|ms| *ms > 0)
        .and_then(DateTime::from_timestamp_millis)
        .map_or_else(|| "-".to_owned(), |time| time.format(format).to_string())
}

/// Quotes `text` as a shell argument, if it needs quoting.
pub fn quote_argument(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:@+,".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// The id of a node as text, or `none` if it is 0.
pub fn format_node(node_id: u64) -> String {
    if node_id == 0 { "none".to_owned() } else { node_id.to_string() }
}

/// A value, or a dash if it is unknown.
pub fn format_option(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats an error followed by its causes. Causes that its message already contains are left out.
pub fn format_with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let cause = error.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_names_are_parsed() {
        let name: DeviceName = "alice".parse().unwrap();
        assert_eq!((name.user.as_ref(), name.device), (b"alice".as_ref(), None));
        let name: DeviceName = "a/b/7".parse().unwrap();
        assert_eq!((name.user.as_ref(), name.device), (b"a/b".as_ref(), Some(7)));
        for bad in ["", "/1", "alice/", "alice/0", "alice/65536", "alice/x", &"x".repeat(65)] {
            assert!(bad.parse::<DeviceName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn unprintable_users_are_shown_as_base64() {
        assert_eq!(format_device(b"alice", 1), "alice");
        assert_eq!(format_device(b"alice", 2), "alice/2");
        assert_eq!(format_user(&[0xff]), "base64:/w==");
        assert_eq!(format_user(b"a\x1b[2J"), "base64:YRtbMko=", "no escape reaches a terminal");
        assert_eq!(format_time(0), "-");
        assert_eq!(format_time(1_525_289_895_123), "2018-05-02 19:38:15.123 UTC");
        assert_eq!(format_minute(1_525_289_895_123), "2018-05-02 19:38 UTC");
    }

    #[test]
    fn only_special_arguments_are_quoted() {
        assert_eq!(quote_argument("./alice/2"), "./alice/2");
        assert_eq!(quote_argument("it's data"), r"'it'\''s data'");
        assert_eq!(quote_argument(""), "''");
    }
}

//! Sessions: which gateway each device is connected to, and whether its login is still valid.

mod claims;
mod gateway_notice;
mod locate;
mod locate_stream;
mod located_users;
mod revocations;
pub(crate) mod revoked_sessions;

pub(crate) use gateway_notice::{notify_access_changed, notify_keys_low};

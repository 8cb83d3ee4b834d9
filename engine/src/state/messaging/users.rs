//! The data of one user: devices, their sessions, their public keys, and their queued messages.

mod details;
mod device_keys;
mod device_record;
mod encode;
mod mailbox;
mod packing;
mod queued_message;
mod user_record;

pub use device_keys::MailboxHistory;
pub(crate) use device_keys::{DeviceKeys, KeyClaim};
pub(crate) use device_record::DeviceRecord;
pub use device_record::SessionRecord;
pub(crate) use encode::{
    DecodedUser, UserDecodeContext, decode_user_count, decode_users, encode_user,
    encode_user_count, put_location,
};
pub(crate) use mailbox::{Mailbox, MailboxUsage, MessageQueue};
pub(crate) use packing::{put_bytes, take_bytes};
pub(crate) use queued_message::{MessageLocation, QueuedMessage};
pub(crate) use user_record::{StoredDeviceList, UserRecord, UserTotals};

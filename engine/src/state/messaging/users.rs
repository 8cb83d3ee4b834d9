//! The data of one user: devices, their sessions, their public keys, and their queued messages.

mod device_keys;
mod encode;
mod mailbox;
mod packing;
mod queued_message;
mod user_record;

pub use device_keys::MailboxHistory;
pub(crate) use device_keys::{DeviceKeyStatus, DeviceKeys, KeyClaim};
pub(crate) use encode::{
    DecodedUser, UserDecodeContext, decode_user_count, decode_users, encode_user,
    encode_user_count, put_location,
};
pub(crate) use mailbox::{Mailbox, MailboxUsage};
pub(crate) use packing::{pack_buffer, put_bytes, put_field, put_number, take_bytes, take_number};
pub(crate) use queued_message::{MessageLocation, PackedLocation, QueuedMessage};
pub use user_record::SessionRecord;
pub(crate) use user_record::{DeviceRecord, LiveRecord, StoredDeviceList, UserRecord, UserTotals};

//! Commands for the public keys of devices. The engine stores the keys as opaque bytes.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    Enqueue, MessageKind, RecordRef,
    mailbox::{RecordHead, decode_record, encode_record},
    session::{decode_device, decode_user, encode_device},
};
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u8_len, put_bytes_with_u16_len, put_varint},
    command::DeviceId,
    limits::{DEVICE_LIST_BYTES_MAX, DEVICES_MAX, MESSAGE_ID_BYTES},
    redacted::redacted_debug,
};

/// Replaces the keys that a device has published.
#[derive(Clone, PartialEq, Eq)]
pub struct PublishKeys {
    /// The device.
    pub device: DeviceId,
    /// Number of one-time keys in `keys`.
    pub one_time_keys: u16,
    /// The one-time keys, and the fallback key.
    pub keys: Bytes,
}

redacted_debug!(PublishKeys { device, one_time_keys } redacted { keys });

/// Assigns a one-time key of a device to the device that asks for it. Each key is assigned once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimKey {
    /// The device whose key is assigned.
    pub device: DeviceId,
    /// The device that gets the key.
    pub claimer: DeviceId,
    /// Chosen by the claimer. A repeated claim with the same id gets the same key.
    pub request_id: [u8; MESSAGE_ID_BYTES],
}

/// Replaces a user's device list. The list is signed with the user's key.
#[derive(Clone, PartialEq, Eq)]
pub struct SetDeviceList {
    /// The user.
    pub user: Bytes,
    /// The version of the current list; 0 if there is none.
    pub previous_version: u64,
    /// Must be higher than the version of the current list.
    pub version: u64,
    /// The signed list.
    pub list: Bytes,
}

redacted_debug!(SetDeviceList { user, previous_version, version } redacted { list });

/// Tells the shard which devices a user's signed list contains, because it cannot read the list.
///
/// Until the list changes, only these devices get an [`EnqueueForDevices`], and the primary device
/// exists only if it is listed or has logged in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SetListedDevices {
    /// The user.
    pub user: Bytes,
    /// The version of the list. If the user has another one, the command is refused with `Fenced`.
    pub version: u64,
    /// The numbers of the devices.
    pub devices: Vec<u16>,
}

/// An [`Enqueue`] that is refused with `Fenced` unless the recipient's device list is at version
/// `device_list_version`. The refusal tells the sender that the recipient's devices have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnqueueForDevices {
    /// The device list version for which the message was encrypted; 0 if the recipient has no list.
    pub device_list_version: u64,
    /// The message.
    pub enqueue: Enqueue,
}

impl PublishKeys {
    /// The keys are stored like a message from the device to itself. Builds the head of that
    /// message record.
    fn build_record_head(&self) -> RecordHead {
        let message_id = [0; MESSAGE_ID_BYTES];
        RecordHead { kind: MessageKind::Content, message_id, from: self.device.clone() }
    }

    pub(super) fn record_len(&self) -> usize {
        RecordHead::encoded_len(&self.device) + self.keys.len()
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_varint(out, u64::from(self.one_time_keys));
        let RecordHead { kind, message_id, from } = self.build_record_head();
        encode_record(out, kind, &message_id, &from, &self.keys);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<(Self, RecordRef), DecodeError> {
        let one_time_keys = reader.varint_u16("number of one-time keys")?;
        let (head, keys, record) = decode_record(reader)?;
        let publish = Self { device: head.from.clone(), one_time_keys, keys };
        if head != publish.build_record_head() {
            return Err(DecodeError::Range { what: "record of keys", at: reader.offset() });
        }
        Ok((publish, record))
    }
}

impl ClaimKey {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_device(out, &self.device);
        encode_device(out, &self.claimer);
        out.put_slice(&self.request_id);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            device: decode_device(reader)?,
            claimer: decode_device(reader)?,
            request_id: reader.array()?,
        })
    }
}

impl SetDeviceList {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_bytes_with_u8_len(out, &self.user);
        put_varint(out, self.previous_version);
        put_varint(out, self.version);
        put_bytes_with_u16_len(out, &self.list);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            user: decode_user(reader)?,
            previous_version: reader.varint()?,
            version: reader.varint()?,
            list: reader.bytes_with_u16_len("list of devices", DEVICE_LIST_BYTES_MAX)?,
        })
    }
}

impl SetListedDevices {
    /// Creates the command.
    #[must_use]
    pub fn new(user: Bytes, version: u64, devices: Vec<u16>) -> Self {
        Self { user, version, devices }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_bytes_with_u8_len(out, &self.user);
        put_varint(out, self.version);
        encode_device_numbers(out, &self.devices);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self::new(decode_user(reader)?, reader.varint()?, decode_device_numbers(reader)?))
    }
}

pub(crate) fn encode_device_numbers(out: &mut BytesMut, numbers: &[u16]) {
    out.put_u16_le(u16::try_from(numbers.len()).unwrap_or(u16::MAX));
    for number in numbers {
        out.put_u16_le(*number);
    }
}

pub(crate) fn decode_device_numbers(reader: &mut ByteReader) -> Result<Vec<u16>, DecodeError> {
    let count = reader.u16()?;
    if count > DEVICES_MAX {
        return Err(DecodeError::Range { what: "number of devices", at: reader.offset() });
    }
    (0..count).map(|_| reader.u16()).collect()
}

impl EnqueueForDevices {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_varint(out, self.device_list_version);
        self.enqueue.encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<(Self, RecordRef), DecodeError> {
        let device_list_version = reader.varint()?;
        let (enqueue, record) = Enqueue::decode(reader)?;
        Ok((Self { device_list_version, enqueue }, record))
    }
}

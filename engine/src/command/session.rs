//! Session commands, and commands that remove devices and sessions.

use bytes::{BufMut, Bytes, BytesMut};

use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u8_len, put_bytes_with_u16_len, put_varint},
    command::DeviceId,
    limits::{PUSH_TOKEN_BYTES_MAX, USER_BYTES_MAX},
    redacted::redacted_debug,
};

/// Starts a session for a device that has connected to a gateway, and ends the device's previous
/// session.
///
/// The epoch of the new session is the position of this command. The first claim of a device
/// registers the device.
#[derive(Clone, PartialEq, Eq)]
pub struct Claim {
    /// The connected device.
    pub device: DeviceId,
    /// The gateway that holds the connection.
    pub gateway_id: u32,
    /// The incarnation of that gateway.
    pub incarnation: u64,
    /// Chosen by the gateway; unique within one incarnation.
    pub connection_id: u64,
    /// The new push token of the device. If empty, the stored token remains. [`NO_PUSH_TOKEN`]
    /// disables wake-ups.
    pub push_token: Bytes,
}

redacted_debug!(Claim { device, gateway_id, incarnation, connection_id } redacted { push_token });

/// The push token in a [`Claim`] of a device that wants no wake-ups. It is stored like any other
/// token, so that replicas that run different software versions have the same state.
pub const NO_PUSH_TOKEN: &[u8] = &[0];

/// Removes a device's push token because the push service no longer accepts it.
#[derive(Clone, PartialEq, Eq)]
pub struct ForgetPushToken {
    /// The device that registered the token.
    pub device: DeviceId,
    /// The token to forget. If the device has registered another token meanwhile, that token
    /// remains.
    pub push_token: Bytes,
}

redacted_debug!(ForgetPushToken { device } redacted { push_token });

/// Ends the session of a device that has disconnected, provided that the session still has the
/// given epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// The device that owns the session.
    pub device: DeviceId,
    /// Epoch of the session; 0 for any.
    pub epoch: u64,
}

/// Removes a device with its session and mailbox. A primary device stays, and loses only its
/// session and mailbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unregister {
    /// The device to remove.
    pub device: DeviceId,
}

/// Removes the sessions of a gateway's ended incarnations. Visits the shard's user buckets in
/// order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sweep {
    /// The gateway.
    pub gateway_id: u32,
    /// Removes the sessions of this incarnation and of older ones.
    pub up_to_incarnation: u64,
    /// The bucket at which the sweep starts: 0, or `next_cursor` from the previous reply.
    pub cursor: u32,
    /// After this many removed sessions, the sweep stops at the end of the current bucket.
    pub sessions_max: u32,
}

pub(super) fn encode_device(out: &mut BytesMut, device: &DeviceId) {
    put_varint(out, u64::from(device.device));
    put_bytes_with_u8_len(out, &device.user);
}

pub(super) fn decode_user(reader: &mut ByteReader) -> Result<Bytes, DecodeError> {
    let user = reader.bytes_with_u8_len()?;
    if user.len() > USER_BYTES_MAX {
        return Err(DecodeError::Range { what: "user", at: reader.offset() });
    }
    Ok(user)
}

pub(super) fn decode_device(reader: &mut ByteReader) -> Result<DeviceId, DecodeError> {
    let device = reader.varint_u16("device")?;
    Ok(DeviceId { user: decode_user(reader)?, device })
}

impl Claim {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_device(out, &self.device);
        out.put_u32_le(self.gateway_id);
        out.put_u64_le(self.incarnation);
        out.put_u64_le(self.connection_id);
        put_bytes_with_u16_len(out, &self.push_token);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            device: decode_device(reader)?,
            gateway_id: reader.u32()?,
            incarnation: reader.u64()?,
            connection_id: reader.u64()?,
            push_token: reader.bytes_with_u16_len("push token", PUSH_TOKEN_BYTES_MAX)?,
        })
    }
}

impl ForgetPushToken {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_device(out, &self.device);
        put_bytes_with_u16_len(out, &self.push_token);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            device: decode_device(reader)?,
            push_token: reader.bytes_with_u16_len("push token", PUSH_TOKEN_BYTES_MAX)?,
        })
    }
}

impl Release {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_device(out, &self.device);
        out.put_u64_le(self.epoch);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { device: decode_device(reader)?, epoch: reader.u64()? })
    }
}

impl Unregister {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_device(out, &self.device);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { device: decode_device(reader)? })
    }
}

impl Sweep {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.gateway_id);
        out.put_u64_le(self.up_to_incarnation);
        out.put_u32_le(self.cursor);
        out.put_u32_le(self.sessions_max);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            gateway_id: reader.u32()?,
            up_to_incarnation: reader.u64()?,
            cursor: reader.u32()?,
            sessions_max: reader.u32()?,
        })
    }
}

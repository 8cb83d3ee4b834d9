//! Commands that revoke login tokens, and the claim that is refused if its token was revoked.

use bytes::{BufMut, Bytes, BytesMut};

use super::session::{Claim, decode_device, decode_user, encode_device};
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u8_len},
    command::DeviceId,
};

/// A [`Claim`] with the time at which the device's login token was issued. The claim is refused
/// with `Fenced` if the token was revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimWithToken {
    /// The claim.
    pub claim: Claim,
    /// The time at which the token was issued, Unix milliseconds.
    pub token_issued_at_ms: u64,
}

/// Takes over the tab with the claim's device number, and replaces a session that it still has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResumeTab {
    /// A token's time of 0 is not checked.
    pub login: ClaimWithToken,
    /// True if the token names no device.
    pub has_user_token: bool,
}

/// Revokes the login tokens that were issued up to the log time of this command. Sessions remain
/// until they are released: see [`Shard::revoked_sessions`](crate::shard::Shard::revoked_sessions).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoke {
    /// The device. [`ALL_DEVICES`](crate::ALL_DEVICES) stands for all devices of the user,
    /// including future ones.
    pub device: DeviceId,
}

/// Removes the devices, mailboxes and push tokens of a user, and revokes the user's login tokens. A
/// device that has a session is removed when the session is released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erase {
    /// The user.
    pub user: Bytes,
}

impl ClaimWithToken {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.token_issued_at_ms);
        self.claim.encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { token_issued_at_ms: reader.u64()?, claim: Claim::decode(reader)? })
    }
}

impl ResumeTab {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.has_user_token.into());
        self.login.encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let has_user_token = reader.bool("user token flag")?;
        Ok(Self { has_user_token, login: ClaimWithToken::decode(reader)? })
    }
}

impl Revoke {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_device(out, &self.device);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { device: decode_device(reader)? })
    }
}

impl Erase {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_bytes_with_u8_len(out, &self.user);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { user: decode_user(reader)? })
    }
}

//! Meta group commands that manage API keys. Back ends use these keys to call the HTTP API.

use bytes::{BufMut, BytesMut};

use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u16_len},
    limits::NAME_BYTES_MAX,
    redacted::redacted_debug,
};

/// The public id of a key: the first bytes of its hash.
pub type ApiKeyId = [u8; 8];

/// Adds a key. Only its hash is stored. Adding it again changes nothing.
#[derive(Clone, PartialEq, Eq)]
pub struct AddApiKey {
    /// The SHA-256 hash of the key.
    pub sha256: [u8; 32],
    /// What the key allows, one bit for each scope. The engine does not interpret the scopes.
    pub scopes: u32,
    /// A name for the key, chosen by the operator.
    pub name: String,
}

redacted_debug!(AddApiKey { scopes, name } redacted { sha256 });

/// Removes a key. Removing an unknown key changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoveApiKey {
    /// The key.
    pub id: ApiKeyId,
}

impl AddApiKey {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&self.sha256);
        out.put_u32_le(self.scopes);
        put_bytes_with_u16_len(out, self.name.as_bytes());
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            sha256: reader.array()?,
            scopes: reader.u32()?,
            name: reader.string("name", NAME_BYTES_MAX)?,
        })
    }
}

impl RemoveApiKey {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&self.id);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { id: reader.array()? })
    }
}

//! The response of `LocateStream`, whose results a server may encode by itself.

use bytes::{Buf, BufMut, Bytes};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType},
};

use crate::v1::LocateResponse;

/// A message, or its encoded bytes.
///
/// ```
/// use prost::Message as _;
/// use switchboard_api::{PreEncoded, v1::LocateResponse};
///
/// let response = LocateResponse { staleness_ms: 7, ..Default::default() };
/// let encoded = PreEncoded::<LocateResponse>::Encoded(response.encode_to_vec().into());
/// assert_eq!(encoded.encode_to_vec(), response.encode_to_vec());
/// assert_eq!(encoded.into_message()?, response);
/// # Ok::<(), prost::DecodeError>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
pub enum PreEncoded<M> {
    /// A decoded message, for example a received one.
    Message(M),
    /// The bytes of a message, which are sent unchanged.
    Encoded(Bytes),
}

impl<M: Default> Default for PreEncoded<M> {
    fn default() -> Self {
        Self::Message(M::default())
    }
}

impl<M: Message + Default> PreEncoded<M> {
    /// Returns the message, and decodes it if necessary.
    ///
    /// # Errors
    /// If the bytes are not a message of this type.
    pub fn into_message(self) -> Result<M, DecodeError> {
        match self {
            Self::Message(message) => Ok(message),
            Self::Encoded(bytes) => M::decode(bytes),
        }
    }
}

impl<M: Message + Default> Message for PreEncoded<M> {
    fn encode_raw(&self, out: &mut impl BufMut) {
        match self {
            Self::Message(message) => message.encode_raw(out),
            Self::Encoded(bytes) => out.put_slice(bytes),
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        if let Self::Encoded(bytes) = self {
            *self = Self::Message(M::decode(std::mem::take(bytes))?);
        }
        match self {
            Self::Message(message) => message.merge_field(tag, wire_type, from, context),
            Self::Encoded(_) => Ok(()),
        }
    }

    fn encoded_len(&self) -> usize {
        match self {
            Self::Message(message) => message.encoded_len(),
            Self::Encoded(bytes) => bytes.len(),
        }
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// The response to one request of `SessionService.LocateStream`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LocateStreamResponse {
    /// The id of the request.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The results.
    #[prost(message, optional, tag = "2")]
    pub response: Option<PreEncoded<LocateResponse>>,
}

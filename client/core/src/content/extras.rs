//! What a text can have beside it. On the wire it is JSON of details, or a zero byte and this message.

use prost::Message as _;

use super::{Amendment, AmendmentKind, Attachment, CustomContent};
use crate::encryption::DetailedText;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Extras {
    /// JSON of `MessageDetails`.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) details: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    pub(crate) amendment: Option<Amendment>,
    #[prost(message, optional, tag = "3")]
    pub(crate) file: Option<Attachment>,
    #[prost(message, optional, tag = "4")]
    pub(crate) custom: Option<CustomContent>,
    /// Not 0: the message is never stored, and is dropped after this time of the servers.
    #[prost(uint64, tag = "5")]
    pub(crate) transient_until_ms: u64,
}

impl Extras {
    pub(crate) fn pack(&self, text: &str) -> Vec<u8> {
        DetailedText { text, details: &[&[0][..], &self.encode_to_vec()].concat() }.pack()
    }

    /// Leaves out what is invalid or unknown.
    pub(crate) fn unpack(data: &[u8]) -> Self {
        let mut extras = match DetailedText::unpack(data).map_or(&[][..], |it| it.details) {
            [0, encoded @ ..] => Self::decode(encoded).unwrap_or_default(),
            json => Self { details: json.to_vec(), ..Self::default() },
        };
        extras.amendment.take_if(|it| it.kind() == AmendmentKind::Unknown);
        extras
    }
}

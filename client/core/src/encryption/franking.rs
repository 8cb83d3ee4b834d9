//! The device's part of [message franking](switchboard_api::franking).

use bytes::Bytes;
use switchboard_api::{
    franking::{KEY_BYTES, TAG_BYTES},
    v1::{ReportableContent, ReportedMessage},
};

use super::{Content, ContentKind, DetailedText};

/// Opens the commitment of one envelope, and nothing else.
pub(crate) type FrankingKey = [u8; KEY_BYTES];
pub(crate) type FrankingTag = [u8; TAG_BYTES];

/// The stored form of what a report needs beside the content.
pub(crate) fn encode_proof(key: &FrankingKey, enqueued_at_ms: u64, tag: &FrankingTag) -> Vec<u8> {
    [key, &enqueued_at_ms.to_le_bytes()[..], tag].concat()
}

impl Content {
    /// `None` for a content that no user sees. A text is reported without its details.
    pub(super) fn to_reportable(&self, message_id: [u8; 16]) -> Option<ReportableContent> {
        let (body, is_text) = match &self.kind {
            ContentKind::Text(text) => (text.as_bytes(), true),
            ContentKind::Data(data) => DetailedText::unpack(data)
                .map_or((&data[..], false), |it| (it.text.as_bytes(), true)),
            _ => return None,
        };
        let message_id = Bytes::copy_from_slice(&self.repeats.unwrap_or(message_id));
        Some(ReportableContent { message_id, body: Bytes::copy_from_slice(body), is_text })
    }

    /// `proof` is from [`encode_proof`]. Returns `None` if it is empty.
    pub(crate) fn to_reported(
        &self,
        message_id: [u8; 16],
        proof: &[u8],
    ) -> Option<ReportedMessage> {
        let (key, rest) = proof.split_at_checked(KEY_BYTES)?;
        let (time, tag) = rest.split_first_chunk()?;
        Some(ReportedMessage {
            content: Some(self.to_reportable(message_id)?),
            franking_key: Bytes::copy_from_slice(key),
            enqueued_at_ms: u64::from_le_bytes(*time),
            franking_tag: Bytes::copy_from_slice(tag),
        })
    }
}

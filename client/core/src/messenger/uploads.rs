//! Remembers the keys of unfinished uploads, so that they can be resumed. An upload is in no queue
//! until its chunks are durable, so it delays no message.

use switchboard_api::device::v1::file_request::Operation;

use super::{Change, KeyRequestPurpose, LocalMessage, MessageBody, MessageState, MessengerState};
use crate::{
    content::{Attachment, ContentError, Extras},
    encryption::{StoredRecord, hex, random_bytes},
    limits::{MESSAGE_BYTES_MAX, UPLOADS_MAX},
};

pub(super) const RECORD_PREFIX: &str = "upload-";

/// A file whose message is not written yet.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Upload {
    /// The message that will be sent.
    pub message: LocalMessage,
    /// Its attachment.
    pub file: Attachment,
    /// Of the content. A key must never encrypt other bytes.
    digest: [u8; 32],
}

impl Upload {
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let (&digest, message) = value.split_first_chunk()?;
        let message = LocalMessage::decode(message, MessageState::Waiting)?;
        Some(Self { file: message.body.file()?, message, digest })
    }
}

fn record_name(id: [u8; 16]) -> String {
    format!("{RECORD_PREFIX}{}", hex(&id))
}

impl MessengerState {
    /// The files that are being uploaded, or whose upload was interrupted.
    #[must_use]
    pub fn uploads(&self) -> &[Upload] {
        &self.uploads
    }

    /// Continues the upload with the same recipient, name and content, if there is one.
    pub(crate) fn begin_upload(
        &mut self,
        mut id: [u8; 16],
        to_user: Vec<u8>,
        caption: &str,
        mut extras: Extras,
        digest: [u8; 32],
    ) -> Result<Upload, ContentError> {
        let file = extras.file.take().unwrap_or_default();
        file.check()?;
        let mut file = file.sanitize().ok_or(ContentError::InvalidFileName)?;
        file.reference = [&random_bytes()[..], &random_bytes()[..16], &self.user].concat();
        let is_same = |it: &&Upload| {
            it.digest == digest && it.message.conversation == to_user && it.file.name == file.name
        };
        if let Some(earlier) = self.uploads.iter().find(is_same) {
            (id, file.reference) = (earlier.message.key.message_id, earlier.file.reference.clone());
        }
        let text = if caption.is_empty() { file.fallback_text() } else { caption.to_owned() };
        extras.file = Some(file);
        let mut message = LocalMessage::missing(self.own_key(id), to_user, self.now_ms);
        message.body = MessageBody::Data(extras.pack(&text));
        let value = [&digest[..], &message.encode()].concat();
        let upload = Upload::decode(&value)
            .filter(|_| message.body.as_bytes().len() <= MESSAGE_BYTES_MAX)
            .ok_or(ContentError::TooLong)?;
        self.take_upload(id);
        if self.uploads.len() >= UPLOADS_MAX {
            self.cancel_upload(
                self.uploads.iter().map(|it| it.message.key.message_id).fold(id, Ord::min),
            );
        }
        self.output.changes.push(Change::PutRecord(StoredRecord { name: record_name(id), value }));
        self.uploads.push(upload.clone());
        Ok(upload)
    }

    pub(crate) fn take_upload(&mut self, id: [u8; 16]) -> Option<Upload> {
        let position = self.uploads.iter().position(|it| it.message.key.message_id == id)?;
        self.output.changes.push(Change::DeleteRecord { name: record_name(id) });
        Some(self.uploads.swap_remove(position))
    }

    pub(crate) fn cancel_upload(&mut self, id: [u8; 16]) {
        if let Some(upload) = self.take_upload(id) {
            self.delete_file(&upload.file);
        }
    }

    /// If this process ends before the request leaves, the file expires later.
    pub(crate) fn delete_file(&mut self, file: &Attachment) {
        self.send_key_request(
            KeyRequestPurpose::DeleteFile,
            file.request(Operation::Delete, 0, &[]),
        );
    }
}

//! Remembers the keys of unfinished uploads, so that they can be resumed. An upload is in no queue
//! until its chunks are durable, so it delays no message.

use prost::Message as _;

use super::file_deletions::delete_file;
use crate::{
    content::{Attachment, ContentError, Extras, MessageDetails, NewUpload},
    encryption::{Extension, Stamp, StoredRecord, TimerSetting, hex, random_bytes},
    limits::MESSAGE_BYTES_MAX,
    messenger::{
        io::MessengerIo,
        local_message::{LocalMessage, MessageBody, MessageState},
    },
};

/// Unfinished uploads that a device remembers. A further one replaces the oldest.
const UPLOADS_MAX: usize = 256;

const RECORD_PREFIX: &str = "upload-";

/// A file whose message is not written yet.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Upload {
    /// The message that will be sent.
    pub message: LocalMessage,
    /// Its attachment.
    pub file: Attachment,
    /// A hash of the content. It keeps a resumed upload from encrypting other bytes with the same
    /// key.
    digest: [u8; 32],
    /// The timer under which the user has sent the file. `None` in a record of release 0.4.
    pub(crate) timer_seconds: Option<u32>,
}

impl Upload {
    fn decode(value: &[u8]) -> Option<Self> {
        let (&digest, message) = value.split_first_chunk()?;
        let stamp = Extension::decode(message).ok()?.stamp;
        let timer_seconds = stamp.and_then(|stamp| Some(stamp.timer?.seconds));
        let message = LocalMessage::decode(message, MessageState::Waiting)?;
        Some(Self { file: message.body.file()?, message, digest, timer_seconds })
    }
}

fn record_name(id: [u8; 16]) -> String {
    format!("{RECORD_PREFIX}{}", hex(&id))
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Uploads(Vec<Upload>);

impl Uploads {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        self.0.push(Upload::decode(&record.value)?);
        Some(())
    }

    pub(crate) fn as_slice(&self) -> &[Upload] {
        &self.0
    }

    /// Continues the upload with the same recipient, name and content, if there is one. The shorter
    /// of the two timers then holds.
    pub(crate) fn begin(
        &mut self,
        mut id: [u8; 16],
        new: NewUpload,
        io: &mut MessengerIo,
    ) -> Result<Upload, ContentError> {
        let NewUpload { to_user, file, caption, details, digest, timer_seconds } = new;
        let mut seconds = timer_seconds.unwrap_or(0);
        let mut file = file.prepare()?;
        file.reference = [&random_bytes()[..], &random_bytes()[..16], io.user()].concat();
        let is_same = |it: &&Upload| {
            it.digest == digest && it.message.conversation == to_user && it.file.name == file.name
        };
        if let Some(earlier) = self.0.iter().find(is_same) {
            id = earlier.message.key.message_id;
            file.reference = earlier.file.reference.clone();
            if let Some(earlier_seconds @ 1..) = earlier.timer_seconds
                && (seconds == 0 || earlier_seconds < seconds)
            {
                seconds = earlier_seconds;
            }
        }
        let text = if caption.is_empty() { file.fallback_text() } else { caption };
        let details = details.as_ref().map(MessageDetails::to_json).unwrap_or_default();
        let extras = Extras { file: Some(file), details, ..<_>::default() };
        let mut message = LocalMessage::missing(io.own_key(id), to_user, io.now_ms());
        message.body = MessageBody::Data(extras.pack(&text));
        let timer = Some(TimerSetting { seconds, ..<_>::default() });
        let extension = Extension { stamp: Some(Stamp { timer, ..<_>::default() }), notice: None };
        let value = [&digest[..], &message.encode(), &extension.encode_to_vec()].concat();
        let upload = Upload::decode(&value).ok_or(ContentError::TooLong)?;
        if message.body.as_bytes().len() > MESSAGE_BYTES_MAX {
            return Err(ContentError::TooLong);
        }
        self.take(id, io);
        if self.0.len() >= UPLOADS_MAX {
            let oldest = self.0.iter().map(|it| it.message.key.message_id).fold(id, Ord::min);
            self.cancel(oldest, io);
        }
        io.put_record(StoredRecord { name: record_name(id), value });
        self.0.push(upload.clone());
        Ok(upload)
    }

    pub(crate) fn take(&mut self, id: [u8; 16], io: &mut MessengerIo) -> Option<Upload> {
        let position = self.0.iter().position(|it| it.message.key.message_id == id)?;
        io.delete_record(record_name(id));
        Some(self.0.swap_remove(position))
    }

    pub(crate) fn cancel(&mut self, id: [u8; 16], io: &mut MessengerIo) {
        if let Some(upload) = self.take(id, io) {
            delete_file(&upload.file, io);
        }
    }
}

//! Deletes files of this user at the server. Each request has a record until it is answered, so
//! it also leaves if the process ends first.

use prost::Message as _;
use switchboard_api::device::v1::{FileRequest, file_request::Operation, key_request::Request};

use crate::{
    content::Attachment,
    encryption::{StoredRecord, hex},
    messenger::io::{KeyRequestPurpose, MessengerIo},
};

const RECORD_PREFIX: &str = "deleted-file-";

fn record_name(request: &FileRequest) -> String {
    format!("{RECORD_PREFIX}{}", hex(&request.id))
}

fn send_request(request: FileRequest, io: &mut MessengerIo) {
    io.send_request(KeyRequestPurpose::DeleteFile(record_name(&request)), Request::File(request));
}

pub(crate) fn delete_file(file: &Attachment, io: &mut MessengerIo) {
    if let Request::File(request) = file.request(Operation::Delete, 0, &[]) {
        io.put_record(StoredRecord { name: record_name(&request), value: request.encode_to_vec() });
        send_request(request, io);
    }
}

/// The requests that an earlier or another process has left.
#[derive(Debug, Default)]
pub(crate) struct FileDeletions(Vec<FileRequest>);

impl FileDeletions {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        self.0.push(FileRequest::decode(&record.value[..]).ok()?);
        Some(())
    }

    pub(crate) fn is_in_flight(io: &MessengerIo) -> bool {
        io.has_request(|it| matches!(it, KeyRequestPurpose::DeleteFile(_)))
    }

    pub(crate) fn send_next(&self, io: &mut MessengerIo) {
        if let Some(request) = self.0.last()
            && !Self::is_in_flight(io)
        {
            send_request(request.clone(), io);
        }
    }

    /// Call it after any answer: a file whose deletion is refused expires later.
    pub(crate) fn end(&mut self, name: String, io: &mut MessengerIo) {
        self.0.retain(|it| record_name(it) != name);
        io.delete_record(name);
        self.send_next(io);
    }
}

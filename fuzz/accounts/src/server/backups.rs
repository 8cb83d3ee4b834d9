//! Keeps the backups of users as a gateway does.

use std::collections::BTreeMap;

use bytes::Bytes;
use switchboard_api::{
    device::v1::{FileRequest, FileResponse, file_request::Operation, file_response::Outcome},
    files::SEALED_CHUNK_BYTES,
};

use super::Server;

/// The last write of each user's index, with the version that it got.
pub(super) type Indexes = BTreeMap<Bytes, FileRequest>;
pub(super) type Parts = BTreeMap<Bytes, Bytes>;

impl Server {
    pub(super) fn answer_backup_request(
        &mut self,
        user: &Bytes,
        request: FileRequest,
    ) -> FileResponse {
        assert!(request.data.len() <= SEALED_CHUNK_BYTES);
        let index = self.state.indexes.entry(user.clone()).or_default();
        let (mut outcome, mut data) = (Outcome::Done, Bytes::new());
        match request.operation() {
            Operation::Write => drop(self.parts.insert(request.id, request.data)),
            Operation::Read => match self.parts.get(&request.id) {
                Some(part) => data = part.clone(),
                None => outcome = Outcome::NotFound,
            },
            Operation::ReadIndex => data = index.data.clone(),
            Operation::WriteIndex if request.version != index.version => {
                outcome = Outcome::Conflict
            }
            Operation::WriteIndex => {
                let missing = request.parts.chunks(16).filter(|id| !self.parts.contains_key(*id));
                data = missing.flatten().copied().collect();
                if data.is_empty() {
                    let dropped = index
                        .parts
                        .chunks(16)
                        .filter(|id| request.parts.chunks(16).all(|it| it != *id));
                    dropped.for_each(|id| drop(self.parts.remove(id)));
                    *index = FileRequest { version: request.version + 1, ..request };
                } else {
                    outcome = Outcome::NotFound;
                }
            }
            Operation::Create | Operation::Delete => panic!("no simulated user sends files"),
        }
        FileResponse { outcome: outcome.into(), data, version: index.version }
    }
}

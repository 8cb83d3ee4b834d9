//! Answers as a gateway does: about backups, files, blocks and mutes, and while the cell of another user is
//! cut off. Other devices learn of a change of the blocks only at their next login.

use std::collections::BTreeMap;

use bytes::Bytes;
use switchboard_api::{
    device::v1::{
        Error, FileRequest, FileResponse, KeyRequest, KeyResponse, client_frame, error::Code,
        file_request::Operation, file_response::Outcome, key_request::Request,
        key_response::Response, server_frame::Frame,
    },
    files::SEALED_CHUNK_BYTES,
    limits::{ACCESS_PAGE_ENTRIES_MAX, ACCESS_USERS_MAX},
    v1::{AccessEntry, GetAccessResponse, change_access_request::Item, change_access_response},
};
use switchboard_engine::internal::{AccessChange, AccessCommand, AccessMark, Command};

use super::{Connection, Server};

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
        let mut outcome = Outcome::Done;
        let mut data = Bytes::new();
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
            Operation::Delete => drop(self.deleted_files.insert(request.id.to_vec())),
            Operation::Create => panic!("no simulated user transfers chunks"),
        }
        FileResponse { outcome: outcome.into(), data, version: index.version }
    }

    pub(super) fn access_version(&self, user: &[u8]) -> u64 {
        self.shard.access_status(user, self.now_ms).version
    }

    pub(super) fn change_blocks(&mut self, item: &Item) -> change_access_response::Result {
        let mut change = AccessChange::default();
        for entry in &item.entries {
            let marks = [(AccessMark::Blocked, entry.blocked), (AccessMark::Muted, entry.muted)];
            let to_change =
                |(mark, is_set): (_, Option<_>)| Some((entry.user.clone(), mark, is_set?));
            change.marks.extend(marks.into_iter().filter_map(to_change));
        }
        change.users_max = ACCESS_USERS_MAX;
        self.apply(&Command::Access(item.user.clone(), AccessCommand::Change(change)));
        change_access_response::Result {
            version: self.access_version(&item.user),
            ..<_>::default()
        }
    }

    pub(super) fn read_blocks(&self, user: &[u8]) -> GetAccessResponse {
        let entries = self.shard.access_list(user, &[], ACCESS_PAGE_ENTRIES_MAX).into_iter();
        let entries = entries.map(|(user, marks)| AccessEntry {
            user,
            blocked: Some(marks.has(AccessMark::Blocked)),
            muted: Some(marks.has(AccessMark::Muted)),
            ..<_>::default()
        });
        let entries = entries.collect();
        let version = self.access_version(user);
        GetAccessResponse { entries, version, ..<_>::default() }
    }

    /// `None` if the frame can be served.
    pub(super) fn refuse_unreachable(
        &self,
        connection: &mut Connection,
        frame: &client_frame::Frame,
    ) -> Option<Frame> {
        let is_cut_off = |user: &Bytes| self.cut_off.iter().any(|it| it == user);
        let is_unreachable = |user| is_cut_off(user) != is_cut_off(&connection.device.user);
        match frame {
            client_frame::Frame::Send(send) => {
                let user = &send.to_user;
                let id = &send.message_id;
                let first = connection.first_refused.entry(user.clone()).or_insert(id.clone());
                if first != id || is_unreachable(user) {
                    return Some(Frame::Error(unavailable(id.clone())));
                }
                connection.first_refused.remove(user);
                None
            }
            client_frame::Frame::Read(read) if is_unreachable(&read.to_user) => {
                Some(Frame::Error(unavailable(read.message_ids[0].clone())))
            }
            client_frame::Frame::KeyRequest(KeyRequest { id, request, .. }) => {
                let user = match request.as_ref()? {
                    Request::Devices(it) => &it.user,
                    Request::Claim(it) => &it.user,
                    _ => return None,
                };
                let response = Some(Response::Error(unavailable(Bytes::new())));
                is_unreachable(user)
                    .then_some(Frame::KeyResponse(KeyResponse { id: *id, response }))
            }
            _ => None,
        }
    }
}

fn unavailable(message_id: Bytes) -> Error {
    Error { code: Code::Unavailable.into(), retry_after_ms: 1_000, message_id, ..<_>::default() }
}

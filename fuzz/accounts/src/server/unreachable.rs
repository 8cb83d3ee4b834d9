//! Answers as a gateway does while the cell of another user is cut off.

use bytes::Bytes;
use switchboard_api::device::v1::{
    Error, KeyRequest, KeyResponse, client_frame, error::Code, key_request::Request,
    key_response::Response, server_frame::Frame,
};

use super::{Connection, Server};

fn unavailable(message_id: Bytes) -> Error {
    Error { code: Code::Unavailable.into(), retry_after_ms: 1_000, message_id, ..<_>::default() }
}

impl Server {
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
                let (user, id) = (&send.to_user, &send.message_id);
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
            client_frame::Frame::KeyRequest(KeyRequest { id, request }) => {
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

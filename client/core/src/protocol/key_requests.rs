//! Requests about public keys. They are repeated until a gateway has answered them.
//!
//! Chunks of files are such requests too. They leave after all other frames, and so few are in
//! flight that a message waits for little more than one of them.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use switchboard_api::device::v1::{
    KeyRequest, KeyResponse, error::Code, file_request::Operation, key_request::Request,
    key_response::Response,
};

use super::{
    Callback,
    chunk_window::ChunkWindow,
    event::SendError,
    retry::{ProbeBackoff, retry_after},
};
use crate::limits::ANSWER_TIMEOUT;

#[derive(Debug)]
struct PendingRequest {
    request: KeyRequest,
    on_response: Callback<Result<Response, SendError>>,
    /// The time at which the request is sent, or sent again. Zero for a request that was not sent
    /// on this connection.
    due_at: Duration,
    is_chunk: bool,
    /// True if no chunk was in flight when the request was sent.
    was_alone: bool,
    backoff: ProbeBackoff,
}

impl PendingRequest {
    /// True if a late attempt of the request could undo a later one.
    fn is_change(&self) -> bool {
        use Request::{ChangeAccess, Publish, Remove, Report};
        matches!(self.request.request, Some(Publish(_) | Remove(_) | ChangeAccess(_) | Report(_)))
    }

    /// The user whose keys are requested.
    fn user(&self) -> Option<Bytes> {
        match &self.request.request {
            Some(Request::Devices(it)) => Some(it.user.clone()),
            Some(Request::Claim(it)) => Some(it.user.clone()),
            _ => None,
        }
    }
}

/// The requests that no gateway has answered.
#[derive(Debug, Default)]
pub(super) struct KeyRequests {
    pending: VecDeque<PendingRequest>,
    last_id: u64,
    window: ChunkWindow,
    /// The epoch of the latest connection.
    pub(super) epoch: u64,
}

impl KeyRequests {
    pub(super) fn push(
        &mut self,
        request: Request,
        on_response: Callback<Result<Response, SendError>>,
    ) {
        self.last_id += 1;
        let is_chunk = matches!(&request, Request::File(it) if matches!(it.operation(), Operation::Read | Operation::Write));
        let request = KeyRequest { id: self.last_id, request: Some(request), first_epoch: 0 };
        self.pending.push_back(PendingRequest {
            request,
            on_response,
            due_at: Duration::ZERO,
            is_chunk,
            was_alone: false,
            backoff: ProbeBackoff::default(),
        });
    }

    /// Marks all requests to be sent again on a new connection.
    pub(super) fn restart(&mut self) {
        self.window = ChunkWindow::default();
        self.pending.iter_mut().for_each(|pending| pending.due_at = Duration::ZERO);
    }

    pub(super) fn next_to_send(&mut self, is_chunk: bool, now: Duration) -> Option<KeyRequest> {
        let in_flight =
            self.pending.iter().filter(|it| it.is_chunk && !it.due_at.is_zero()).count();
        let has_room = !is_chunk || self.window.has_room(in_flight);
        let due = self.pending.iter_mut().find(|it| {
            it.is_chunk == is_chunk && it.due_at <= now && (has_room || !it.due_at.is_zero())
        })?;
        due.due_at = now + ANSWER_TIMEOUT;
        due.was_alone = in_flight == 0;
        if due.request.first_epoch == 0 && due.is_change() {
            due.request.first_epoch = self.epoch;
        }
        Some(due.request.clone())
    }

    /// The time at which the next request has to be sent again. `None` if no sent request waits for
    /// its answer.
    pub(super) fn wake_at(&self) -> Option<Duration> {
        let due = self.pending.iter().map(|pending| pending.due_at);
        due.filter(|due_at| !due_at.is_zero()).min()
    }

    /// Returns the user whose keys were requested, at the first `UNAVAILABLE` for a request.
    pub(super) fn receive(&mut self, response: KeyResponse, now: Duration) -> Option<Bytes> {
        let position = self.pending.iter().position(|it| it.request.id == response.id)?;
        let result = match response.response {
            Some(Response::Error(error)) => match error.code() {
                Code::RateLimited | Code::Overloaded | Code::Unavailable => {
                    let probes = self.pending.len();
                    let pending = &mut self.pending[position];
                    let is_unreachable = error.code() == Code::Unavailable;
                    let user = if is_unreachable { pending.user() } else { None };
                    let is_first = !pending.backoff.was_refused();
                    let mut pause = retry_after(error.retry_after_ms);
                    if user.is_some() {
                        pause = pending.backoff.next_pause(pause, probes);
                    }
                    pending.due_at = now + pause;
                    return if is_first { user } else { None };
                }
                code => Err(SendError::Refused { code, message: error.message }),
            },
            Some(response) => Ok(response),
            None => {
                let message = "the response has an unknown kind".to_owned();
                Err(SendError::Refused { code: Code::Protocol, message })
            }
        };
        if let Some(answered) = self.pending.remove(position) {
            if answered.is_chunk {
                let delay = (now + ANSWER_TIMEOUT).saturating_sub(answered.due_at);
                self.window.count_answer(delay, answered.was_alone);
            }
            answered.on_response.call(result);
        }
        None
    }

    /// Fails all requests, because the device shuts down.
    pub(super) fn close(&mut self) {
        for pending in self.pending.drain(..) {
            pending.on_response.call(Err(SendError::Closed));
        }
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::device::v1::{ServerFrame, client_frame::Frame, server_frame};

    use super::*;
    use crate::protocol::{DeviceProtocol, Outgoing};

    /// Sends all that may leave, and answers the chunks after a delay. Returns their number.
    fn exchange(protocol: &mut DeviceProtocol, now: &mut Duration, delay: Duration) -> usize {
        let frames: Vec<_> = std::iter::from_fn(|| protocol.next_frame(*now)?.frame).collect();
        *now += delay;
        for frame in &frames {
            let Frame::KeyRequest(KeyRequest { id, .. }) = *frame else { panic!("{frame:?}") };
            let response = KeyResponse { id, response: Some(Response::File(<_>::default())) };
            protocol
                .receive_frame(
                    ServerFrame { frame: Some(server_frame::Frame::KeyResponse(response)) },
                    *now,
                )
                .unwrap();
        }
        frames.len()
    }

    #[test]
    fn a_change_keeps_its_first_epoch_on_later_connections() {
        let mut protocol = DeviceProtocol::new(true, 16);
        protocol.send_key_request(Request::ChangeAccess(<_>::default()), Callback::new(drop));
        for epoch in [7, 8] {
            protocol.start_connection(epoch, 0, 0);
            let frame = protocol.next_frame(Duration::ZERO).unwrap().frame;
            assert!(matches!(frame, Some(Frame::KeyRequest(KeyRequest { first_epoch: 7, .. }))));
        }
    }

    #[test]
    fn a_text_passes_waiting_chunks_and_a_constant_delay_opens_the_window() {
        let mut protocol = DeviceProtocol::new(true, 16);
        let mut now = Duration::ZERO;
        protocol.start_connection(1, 0, 0);
        (0..99).for_each(|_| {
            protocol.send_key_request(Request::File(<_>::default()), Callback::new(drop))
        });
        let text = Outgoing {
            message_id: [1; 16],
            to_user: "bob".into(),
            to_device: 0,
            ttl_ms: 0,
            body: "hi".into(),
        };
        protocol.send_encrypted(text, <_>::default());
        assert!(matches!(protocol.next_frame(now).unwrap().frame, Some(Frame::Send(_))));
        let in_flight =
            [300; 7].map(|ms| exchange(&mut protocol, &mut now, Duration::from_millis(ms)));
        assert_eq!(in_flight, [1, 2, 3, 5, 9, 16, 16]);
    }
}

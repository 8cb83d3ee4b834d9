//! Counts the work that a connection causes, and stops reading its socket while the user has to
//! wait. Refusing each frame instead would cost the gateway as much as handling it.

use std::time::Instant;

use prost::Message as _;
use switchboard_api::device::v1::{
    KeyRequest, client_frame::Frame, file_request::Operation, key_request::Request, key_response,
    server_frame::Frame as Response,
};

use crate::{
    clock::now,
    connection::PlainFrame,
    limits::{CHUNK_WORK, CLOSE_WORK_MAX, LOG_WRITE_WORK, WORK_STEP, WORK_UNIT_BYTES},
    user_limits::UserLimits,
};

#[derive(Debug, Default)]
pub(super) struct ReadThrottle {
    /// Work that is not yet reported to the user's account, in bytes. One unit of work is
    /// [`WORK_UNIT_BYTES`].
    work_bytes: u32,
    /// The bytes of the socket that need no further counting: all up to the last poll, and the file
    /// chunks received since.
    bytes_read: u32,
    /// The number of acks and read receipts that the device may send for free, because they answer
    /// frames that it has received.
    expected_answers: u32,
    /// Boxed to keep idle connections small.
    paused_until: Option<Box<Instant>>,
}

impl ReadThrottle {
    /// Counts the work of a received frame, and returns it. `frame` is `None` for a partial or unknown frame.
    pub(super) fn count_received(&mut self, frame: Option<&Frame>) -> u32 {
        let units = match frame {
            None => {
                self.add(WORK_UNIT_BYTES / 16);
                0
            }
            Some(Frame::Ack(_)) => self.count_unexpected(1),
            Some(Frame::Read(read)) => self.count_unexpected(read.message_ids.len().max(1) as u32),
            Some(Frame::KeyRequest(KeyRequest { request: Some(request), .. })) => match request {
                Request::Devices(_) | Request::GetAccess(_) => 2,
                Request::Claim(claim) => 2 + claim.devices.len() as u32,
                Request::File(it)
                    if !it.is_backup
                        && matches!(it.operation(), Operation::Read | Operation::Write) =>
                {
                    self.bytes_read = self.bytes_read.wrapping_add(it.data.len() as u32);
                    CHUNK_WORK
                }
                _ => LOG_WRITE_WORK,
            },
            Some(_) => 1,
        };
        self.add(units.saturating_mul(WORK_UNIT_BYTES));
        units
    }

    pub(super) fn count_written_plain(&mut self, frame: PlainFrame<'_>) {
        let answers = match frame {
            PlainFrame::Accepted { .. } => 0,
            PlainFrame::Receipt { .. } => 1,
            PlainFrame::Deliver { .. } => 2,
        };
        self.expected_answers = self.expected_answers.saturating_add(answers);
    }

    pub(super) fn count_written(&mut self, frame: &Response) {
        match frame {
            Response::Receipt(_) => self.expected_answers = self.expected_answers.saturating_add(1),
            Response::KeyResponse(response) => match response.response {
                Some(key_response::Response::File(_)) => {}
                _ => self.add(response.encoded_len() as u32),
            },
            _ => {}
        }
    }

    /// Counts unacknowledged messages as work when the connection closes, because the gateway has
    /// to deliver them again at the next login.
    pub(super) fn count_close(&mut self, unacked_bytes: usize) {
        self.add(unacked_bytes.min((CLOSE_WORK_MAX * WORK_UNIT_BYTES) as usize) as u32);
    }

    fn count_unexpected(&mut self, answers: u32) -> u32 {
        let expected = answers.min(self.expected_answers);
        self.expected_answers -= expected;
        answers - expected
    }

    fn add(&mut self, work_bytes: u32) {
        self.work_bytes = self.work_bytes.saturating_add(work_bytes);
    }

    /// False during a pause, and if [`Self::poll`] must be called before the next frame.
    pub(super) fn allows_reading(&self, now: Instant) -> bool {
        !self.is_due() && self.paused_until.as_ref().is_none_or(|until| **until <= now)
    }

    fn is_due(&self) -> bool {
        self.work_bytes >= WORK_STEP * WORK_UNIT_BYTES
    }

    /// Returns the time before which the socket must not be read.
    pub(super) fn poll(
        &mut self,
        limits: &UserLimits,
        user: &[u8],
        bytes_read: u32,
    ) -> Option<Instant> {
        // The difference is negative if earlier polls counted the first pieces of a chunk as
        // ordinary bytes. Later bytes are then free until it is positive again.
        let new_bytes = bytes_read.wrapping_sub(self.bytes_read).cast_signed();
        if new_bytes > 0 {
            self.add(new_bytes.cast_unsigned());
            self.bytes_read = bytes_read;
        }
        if self.is_due() {
            let units = std::mem::take(&mut self.work_bytes) / WORK_UNIT_BYTES;
            let now = now();
            self.paused_until = limits.count_work(user, units, now).map(|it| Box::new(now + it));
        }
        self.paused_until.take_if(|until| **until <= now());
        self.paused_until.as_deref().copied()
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::device::v1::{FileRequest, Read};

    use super::*;

    #[test]
    fn answers_to_delivered_messages_are_free_and_everything_else_is_work() {
        let ack = Frame::Ack(Default::default());
        let read = Frame::Read(Read { message_ids: vec!["id".into(); 100], ..Read::default() });
        let mut throttle = ReadThrottle::default();
        let deliver = PlainFrame::Deliver { message: &Default::default(), own_copy: false };
        for _ in 0..100 {
            throttle.count_written_plain(deliver);
            throttle.count_received(Some(&ack));
        }
        throttle.count_received(Some(&read));
        assert_eq!(throttle.work_bytes, 0);
        for frame in [ack, read, Frame::Ping(Default::default()), Frame::Renew(Default::default())]
        {
            throttle.count_received(Some(&frame));
        }
        throttle.count_close(7 * WORK_UNIT_BYTES as usize);
        assert_eq!(throttle.work_bytes / WORK_UNIT_BYTES, 110);
    }

    #[test]
    fn an_upload_of_20_mb_does_not_hold_back_the_texts_of_its_user() {
        let limits = UserLimits::new(&<_>::default());
        let mut throttle = ReadThrottle::default();
        let chunk = FileRequest {
            operation: Operation::Write.into(),
            data: vec![0; 100_000].into(),
            ..<_>::default()
        };
        let frame = Frame::KeyRequest(KeyRequest {
            id: 1,
            request: Some(Request::File(chunk)),
            ..Default::default()
        });
        for halves in 1..=400 {
            if halves % 2 == 0 {
                throttle.count_received(Some(&frame));
            }
            assert_eq!(throttle.poll(&limits, b"alice", halves * 50_020), None);
        }
    }
}

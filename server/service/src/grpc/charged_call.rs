//! Charges the messages of a call to the budget of all clients.
//!
//! A request is charged when its length arrives, and refused if there is no room. It cannot wait:
//! its unread bytes would fill the window of the connection, and stop the calls that have room.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tonic::{Status, body::Body};

use crate::{
    budget::{BudgetFull, BudgetShare, Charge, ClientAccount, ClientTransfer},
    limits::GRPC_CALL_BYTES,
};

/// A flag for compression, and the length.
const MESSAGE_HEADER_BYTES: usize = 5;

/// The charge of one call, which its request, its handler and its response share.
pub(super) struct ChargedCall {
    pub(super) account: Arc<ClientAccount>,
    charge: Mutex<Charge>,
}

impl ChargedCall {
    pub(super) fn new(account: &Arc<ClientAccount>) -> Arc<Self> {
        Arc::new(Self { account: account.clone(), charge: Mutex::new(Charge::new(account, 0)) })
    }

    pub(super) fn add_request_bytes(&self, bytes: usize) -> Result<(), BudgetFull> {
        self.charge.lock().try_grow(BudgetShare::Requests, bytes)
    }

    pub(super) fn add_reply(&self, reply: Charge) {
        self.charge.lock().merge(reply);
    }

    pub(super) fn take_charge(&self) -> Charge {
        std::mem::replace(&mut self.charge.lock(), Charge::new(&self.account, 0))
    }

    /// Charges the request of an rpc whose client sends a single message.
    pub(super) fn charge_request(self: &Arc<Self>, body: Body, message_bytes_max: usize) -> Body {
        Body::new(ChargedRequest {
            body,
            call: self.clone(),
            framing: MessageFraming::new(message_bytes_max),
            transfer: None,
            is_refused: false,
        })
    }

    /// Counts the message that is arriving on a stream. The handler bounds the complete ones.
    pub(super) fn count_requests(&self, body: Body, message_bytes_max: usize) -> Body {
        let mut framing = MessageFraming::new(message_bytes_max);
        let mut charge = Charge::new(&self.account, 0);
        Body::new(body.map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                framing.advance(data);
                charge.set_bytes(framing.incomplete_bytes());
            }
            frame
        }))
    }

    /// Keeps the call's charge until its response has left, and counts each further response.
    pub(super) fn charge_responses(self: Arc<Self>, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| frame.map_data(|data| self.charge_response(data))))
    }

    fn charge_response(&self, data: Bytes) -> Bytes {
        let mut charge = self.take_charge();
        charge.set_bytes(charge.bytes().max(data.len()));
        charge.attach_to(data)
    }
}

struct ChargedRequest {
    body: Body,
    call: Arc<ChargedCall>,
    framing: MessageFraming,
    transfer: Option<ClientTransfer>,
    is_refused: bool,
}

impl ChargedRequest {
    fn admit(&mut self, data: &[u8]) -> Result<(), BudgetFull> {
        let announced_bytes = self.framing.advance(data);
        if announced_bytes > 0 {
            self.call.add_request_bytes(GRPC_CALL_BYTES + announced_bytes)?;
        }
        if self.transfer.is_none() && !self.body.is_end_stream() {
            self.transfer = self.call.charge.lock().begin_transfer();
        }
        Ok(())
    }
}

impl HttpBody for ChargedRequest {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while !self.is_refused {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
            let data = frame.iter().flatten().find_map(Frame::data_ref);
            self.is_refused = data.is_some_and(|data| self.admit(data).is_err());
            if !self.is_refused {
                return Poll::Ready(frame);
            }
        }
        // HTTP/2 ends a connection that gets many frames for closed streams. So the rest is read.
        while let Some(Ok(_)) = ready!(Pin::new(&mut self.body).poll_frame(context)) {}
        Poll::Ready(Some(Err(BudgetFull.into())))
    }
}

/// Finds the lengths of the messages in the bytes of a stream.
struct MessageFraming {
    /// The decoder refuses a longer message, so it takes no memory.
    message_bytes_max: usize,
    header: [u8; MESSAGE_HEADER_BYTES],
    header_len: usize,
    message_bytes: usize,
    missing_bytes: usize,
}

impl MessageFraming {
    fn new(message_bytes_max: usize) -> Self {
        let header = [0; MESSAGE_HEADER_BYTES];
        Self { message_bytes_max, header, header_len: 0, message_bytes: 0, missing_bytes: 0 }
    }

    /// Returns the size of the messages whose headers end in `data`.
    fn advance(&mut self, mut data: &[u8]) -> usize {
        let mut announced_bytes = 0;
        loop {
            let skipped = self.missing_bytes.min(data.len());
            self.missing_bytes -= skipped;
            let Some((byte, rest)) = data[skipped..].split_first() else { return announced_bytes };
            data = rest;
            self.header[self.header_len] = *byte;
            self.header_len += 1;
            if self.header_len == MESSAGE_HEADER_BYTES {
                announced_bytes += self.begin_message();
            }
        }
    }

    fn begin_message(&mut self) -> usize {
        let [_, length @ ..] = self.header;
        self.header_len = 0;
        self.missing_bytes = u32::from_be_bytes(length) as usize;
        let is_accepted = self.missing_bytes <= self.message_bytes_max;
        self.message_bytes =
            if is_accepted { MESSAGE_HEADER_BYTES + self.missing_bytes } else { 0 };
        self.message_bytes
    }

    /// The size of the message that has begun to arrive, or 0.
    fn incomplete_bytes(&self) -> usize {
        if self.missing_bytes > 0 { self.message_bytes } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_however_their_bytes_are_divided() {
        let mut stream = Vec::new();
        for length in [3_u8, 0, 200] {
            stream.extend([0, 0, 0, 0, length]);
            stream.extend(vec![0xff; length.into()]);
        }
        for piece in 1..=stream.len() {
            let mut framing = MessageFraming::new(200);
            let announced: usize = stream.chunks(piece).map(|data| framing.advance(data)).sum();
            assert_eq!(announced, stream.len());
            assert_eq!(framing.incomplete_bytes(), 0);
        }
    }

    #[test]
    fn a_message_above_the_limit_is_left_to_the_decoder() {
        let mut framing = MessageFraming::new(200);
        assert_eq!(framing.advance(&[0, 0xff, 0xff, 0xff, 0xff, 1]), 0);
        assert_eq!(framing.incomplete_bytes(), 0);
    }
}

//! Charges the messages of a call to the budget of all clients.
//!
//! A request is charged as its bytes arrive, and refused if there is no room. It cannot wait: its
//! unread bytes would fill the window of the connection, and stop the calls that have room.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{Status, body::Body};

use super::{message_assembly::MessageAssembly, rpc::BudgetRule};
use crate::{
    budget::{BudgetFull, Charge, ClientAccount, ClientTransfer, RequestLane, TransferDirection},
    limits::{BUDGET_SMALL_BYTES, GRPC_CALL_BYTES},
};

/// The charge of one call, which its request, its handler and its response share.
pub(super) struct ChargedCall {
    pub(super) account: Arc<ClientAccount>,
    rule: BudgetRule,
    charge: Mutex<Charge>,
}

impl ChargedCall {
    pub(super) fn new(account: &Arc<ClientAccount>, rule: BudgetRule) -> Arc<Self> {
        let charge = Mutex::new(Charge::new(account, 0));
        Arc::new(Self { account: account.clone(), rule, charge })
    }

    /// Adds bytes to a request that has arrived. A small read takes no share while it waits for the
    /// disk or for the room of its reply, so thousands can wait.
    pub(super) fn add_request_bytes(&self, bytes: usize) -> Result<(), BudgetFull> {
        let mut charge = self.charge.lock();
        let all_bytes = charge.bytes() + bytes;
        let is_small_read = self.rule == BudgetRule::Read && all_bytes <= BUDGET_SMALL_BYTES;
        if is_small_read && self.account.budget().has_backlog_room() {
            charge.set_bytes(all_bytes);
            return Ok(());
        }
        charge.try_add_request(bytes).inspect_err(|_| self.count_refusal())
    }

    fn count_refusal(&self) {
        self.account.budget().pressure().count_refusal();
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
            assembly: MessageAssembly::new(message_bytes_max),
            began_at: None,
            transfer: None,
            is_refused: false,
        })
    }

    /// Counts the message that is arriving on a stream. The handler bounds the complete ones.
    pub(super) fn count_requests(&self, body: Body, message_bytes_max: usize) -> Body {
        let assembly = MessageAssembly::new(message_bytes_max);
        Body::new(CountedRequests { body, assembly, charge: Charge::new(&self.account, 0) })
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

type NextFrame = Option<Result<Frame<Bytes>, Status>>;

/// Returns the next data of `body`, or else what has come in its place.
fn poll_data(
    body: &mut Body,
    assembly: &MessageAssembly,
    context: &mut Context<'_>,
) -> Poll<Result<Bytes, NextFrame>> {
    let other = match ready!(Pin::new(body).poll_frame(context)) {
        Some(Ok(frame)) => match frame.into_data() {
            Ok(data) => return Poll::Ready(Ok(data)),
            Err(trailers) => Some(Ok(trailers)),
        },
        Some(Err(error)) => return Poll::Ready(Err(Some(Err(error)))),
        None => None,
    };
    if assembly.held_bytes() > 0 {
        return Poll::Ready(Err(Some(Err(Status::internal("the request ends within a message")))));
    }
    Poll::Ready(Err(other))
}

struct ChargedRequest {
    body: Body,
    call: Arc<ChargedCall>,
    assembly: MessageAssembly,
    /// Set if the request has not come in one piece.
    began_at: Option<Instant>,
    transfer: Option<ClientTransfer>,
    is_refused: bool,
}

impl ChargedRequest {
    /// Charges the `bytes` that the assembly has just taken.
    fn admit(&mut self, bytes: usize) -> Result<(), BudgetFull> {
        let is_first = self.began_at.is_none();
        let bytes_with_call = if is_first { GRPC_CALL_BYTES + bytes } else { bytes };
        if is_first && self.body.is_end_stream() {
            return self.call.add_request_bytes(bytes_with_call);
        }
        let now = Instant::now();
        let client_time = self.began_at.map_or(Duration::ZERO, |began_at| now - began_at);
        self.began_at.get_or_insert(now);
        self.call.account.note_moved(TransferDirection::Incoming, bytes);
        if is_first && self.assembly.missing_bytes() == 0 {
            self.call.add_request_bytes(bytes_with_call)?;
            self.transfer = self.call.charge.lock().begin_transfer(TransferDirection::Incoming);
            return Ok(());
        }
        let mut charge = self.call.charge.lock();
        let expected_bytes = charge.bytes() + bytes_with_call + self.assembly.missing_bytes();
        let lane = RequestLane::choose(expected_bytes, client_time);
        let grown = charge.try_grow_request(bytes_with_call, expected_bytes, lane);
        self.transfer = charge.begin_transfer(TransferDirection::Incoming);
        grown.inspect_err(|_| self.call.count_refusal())
    }

    fn refuse(&mut self) {
        self.is_refused = true;
        self.transfer = None;
        self.assembly.discard();
        drop(self.call.take_charge());
    }
}

impl HttpBody for ChargedRequest {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let this = self.get_mut();
        while !this.is_refused {
            let data = match ready!(poll_data(&mut this.body, &this.assembly, context)) {
                Ok(data) => data,
                Err(other) => return Poll::Ready(other),
            };
            let bytes = data.len();
            let passed = this.assembly.push(data);
            if bytes > 0 && this.admit(bytes).is_err() {
                this.refuse();
            } else if let Some(passed) = passed {
                return Poll::Ready(Some(Ok(Frame::data(passed))));
            }
        }
        // HTTP/2 ends a connection that gets many frames for closed streams. So the rest is read.
        while let Ok(data) = ready!(poll_data(&mut this.body, &this.assembly, context)) {
            this.call.account.note_moved(TransferDirection::Incoming, data.len());
        }
        Poll::Ready(Some(Err(BudgetFull.into())))
    }
}

struct CountedRequests {
    body: Body,
    assembly: MessageAssembly,
    charge: Charge,
}

impl HttpBody for CountedRequests {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let this = self.get_mut();
        loop {
            let data = match ready!(poll_data(&mut this.body, &this.assembly, context)) {
                Ok(data) => data,
                Err(other) => return Poll::Ready(other),
            };
            this.charge.account().note_moved(TransferDirection::Incoming, data.len());
            let passed = this.assembly.push(data);
            this.charge.set_bytes(this.assembly.held_bytes());
            if let Some(passed) = passed {
                return Poll::Ready(Some(Ok(Frame::data(passed))));
            }
        }
    }
}

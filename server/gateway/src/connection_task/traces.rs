//! Derives the spans of traced messages from the inputs and actions of a conversation.
//!
//! ```text
//!   Send ── receive ──▶ Accepted, Error
//!   Deliver, Receipt ── deliver ──▶ Ack of the device ── remove ──▶ answer of the store
//! ```

use switchboard_api::{
    device::v1::{client_frame, server_frame::Frame},
    direct_receipt::is_direct,
    v1::{ItemStatus, ack_request},
};
use switchboard_process::traces::{TraceSpan, TraceStep, TracedItem};

use crate::connection::{ConversationInput, PlainFrame};

/// Open spans of one connection. Further steps of traced messages get no span.
const OPEN_SPANS_MAX: usize = 64;

/// The event that ends a span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AwaitedEvent {
    /// The device gets the answer to its message.
    SendAnswered,
    /// The device acknowledges this seq.
    DeviceAck(u64),
    /// The store removes this seq. `ack_id` is the last request that covers it.
    Removal { seq: u64, ack_id: Option<u64> },
}

#[derive(Debug, Default)]
struct OpenSpans(Vec<(AwaitedEvent, TraceSpan)>);

/// The open spans of a connection. Boxed, because most connections have none.
#[derive(Debug, Default)]
pub(super) struct ConnectionTraces(Option<Box<OpenSpans>>);

impl ConnectionTraces {
    pub(super) fn observe_frame(&mut self, frame: &client_frame::Frame) {
        match frame {
            client_frame::Frame::Send(send) => {
                let message = TracedItem::for_message(&send.message_id);
                self.begin(TraceStep::Receive, message, AwaitedEvent::SendAnswered);
            }
            client_frame::Frame::Ack(ack) => {
                let is_covered = |seq| seq <= ack.up_to_seq || ack.seqs.contains(&seq);
                while let Some((AwaitedEvent::DeviceAck(seq), item)) = self.end(
                    "OK",
                    |event, _| matches!(event, AwaitedEvent::DeviceAck(seq) if is_covered(seq)),
                ) {
                    let removal = AwaitedEvent::Removal { seq, ack_id: None };
                    // A direct receipt was never stored, so it gets no span for its removal.
                    let stored_item = if is_direct(seq) { None } else { Some(item) };
                    self.begin(TraceStep::Remove, stored_item, removal);
                }
            }
            _ => {}
        }
    }

    pub(super) fn observe_input(&mut self, input: &ConversationInput<'_>) {
        let ConversationInput::AckCompleted { id, status } = input else { return };
        // After these two statuses the request is repeated.
        if matches!(status, ItemStatus::Overloaded | ItemStatus::Unavailable) {
            return;
        }
        let is_answered = |event, _| match event {
            AwaitedEvent::Removal { ack_id, .. } => ack_id == Some(*id),
            _ => false,
        };
        while self.end(status.as_str_name(), is_answered).is_some() {}
    }

    pub(super) fn observe_store_ack(&mut self, id: u64, item: &ack_request::Item) {
        for (event, _) in self.0.iter_mut().flat_map(|open| &mut open.0) {
            if let AwaitedEvent::Removal { seq, ack_id } = event
                && (*seq <= item.up_to_seq || item.seqs.contains(seq))
            {
                *ack_id = Some(id);
            }
        }
    }

    pub(super) fn observe_plain_write(&mut self, frame: PlainFrame<'_>) {
        match frame {
            PlainFrame::Accepted { message_id, duplicate, .. } => {
                self.end_receive(message_id, if duplicate { "DUPLICATE" } else { "OK" });
            }
            PlainFrame::Deliver { message, .. } => {
                let item = TracedItem::for_message(&message.message_id);
                self.begin(TraceStep::Deliver, item, AwaitedEvent::DeviceAck(message.seq));
            }
            PlainFrame::Receipt { receipt, seq } => self.begin_receipt(&receipt.message_id, seq),
        }
    }

    pub(super) fn observe_write(&mut self, frame: &Frame) {
        match frame {
            Frame::Error(error) => self.end_receive(&error.message_id, error.code().as_str_name()),
            Frame::Receipt(receipt) => self.begin_receipt(&receipt.message_id, receipt.seq),
            _ => {}
        }
    }

    fn begin_receipt(&mut self, message_id: &[u8], seq: u64) {
        let item = TracedItem::for_receipt(message_id);
        self.begin(TraceStep::Deliver, item, AwaitedEvent::DeviceAck(seq));
    }

    /// Begins a span if the item is traced. A resend continues the span that is open.
    fn begin(&mut self, step: TraceStep, item: Option<TracedItem>, awaited: AwaitedEvent) {
        let Some(item) = item else { return };
        let spans = &mut self.0.get_or_insert_default().0;
        let is_open = spans.iter().any(|(event, span)| *event == awaited && span.item() == item);
        if !is_open && spans.len() < OPEN_SPANS_MAX {
            spans.push((awaited, TraceSpan::begin(step, item)));
        }
    }

    fn end_receive(&mut self, message_id: &[u8], outcome: &'static str) {
        self.end(outcome, |event, item| {
            event == AwaitedEvent::SendAnswered && Some(item) == TracedItem::for_message(message_id)
        });
    }

    /// Ends the first span that matches, and returns what it was for.
    fn end(
        &mut self,
        outcome: &'static str,
        is_match: impl Fn(AwaitedEvent, TracedItem) -> bool,
    ) -> Option<(AwaitedEvent, TracedItem)> {
        let spans = &mut self.0.as_mut()?.0;
        let position = spans.iter().position(|(event, span)| is_match(*event, span.item()))?;
        let (event, span) = spans.remove(position);
        if spans.is_empty() {
            self.0 = None;
        }
        let item = span.item();
        span.end(outcome);
        Some((event, item))
    }
}

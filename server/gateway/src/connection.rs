//! The state of a device's connection: everything about it except the I/O, which is in
//! `connection_task`.
//!
//! - [`DeviceConversation`] is the protocol with the device, as a pure state machine. It consists
//!   of the delivery of messages, the queues for acknowledgements and receipts, and the queue of
//!   sends.
//! - [`ConnectionState`] compacts the conversation of an idle connection.
//! - [`ConnectionTable`] has a [`ConnectionHandle`] for each connection. Other tasks use the handle
//!   to send events to the connection.

mod ack_queue;
mod busy_meter;
mod chat_reply;
mod close_reason;
mod conversation;
mod delivery;
mod direct_receipts;
mod handle;
mod mailbox;
mod outbound_lanes;
mod pending_events;
mod receipt_queue;
mod send_queue;
mod state;
mod table;
mod write_stall;

pub(crate) use self::{
    busy_meter::BusyMeter,
    chat_reply::ChatReply,
    close_reason::CloseReason,
    conversation::{
        ConversationAction, ConversationContext, ConversationInput, DeviceConversation,
    },
    direct_receipts::{AnswerAddress, OutgoingReceipt},
    handle::{ConnectionHandle, PushOutcome},
    mailbox::{ClaimedSession, FetchedPage, PageRequest},
    pending_events::ConnectionEvent,
    receipt_queue::ReceiptBatch,
    state::ConnectionState,
    table::{ConnectionTable, close_overdue_connections},
    write_stall::WriteStallDetector,
};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::{chat_reply::ReplyOutcome, receipt_queue::ReceiptPurpose};

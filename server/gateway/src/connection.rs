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
mod chat_reply;
mod close_reason;
mod conversation;
mod deferral;
mod delivery;
mod device_name;
mod direct_receipts;
mod handle;
mod mailbox;
mod outbound_lanes;
mod pace;
mod pending_events;
mod plain_frame;
mod receipt_queue;
mod send_queue;
mod state;
mod table;

pub(crate) use self::{
    chat_reply::ChatReply,
    close_reason::CloseReason,
    conversation::{
        ActionSink, ChargedFrame, ConversationAction, ConversationContext, ConversationInput,
        DeviceConversation,
    },
    deferral::{Deferral, DeferredEvents},
    device_name::DeviceName,
    direct_receipts::{AnswerAddress, DirectReceipt, OutgoingReceipt, ReceiptAnswer},
    handle::{CoarseInstant, ConnectionHandle, PushOutcome},
    mailbox::{ClaimedSession, FetchedPage, PageRequest},
    pace::{BusyMeter, WriteStallDetector},
    pending_events::{ConnectionEvent, PendingEvents},
    plain_frame::PlainFrame,
    receipt_queue::ReceiptBatch,
    send_queue::SendBatch,
    state::ConnectionState,
    table::{ConnectionFinder, ConnectionTable, close_overdue_connections},
};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::{chat_reply::ReplyOutcome, receipt_queue::ReceiptPurpose};

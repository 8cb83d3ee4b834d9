//! Passes sends and receipts to chats, and handles the replies.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use switchboard_api::device::v1::{Error, error::Code, server_frame::Frame};

use super::{
    super::{chat_reply::ChatReply, send_queue::SendReplies},
    ActionSink, ConversationAction, DeviceConversation, write_replies,
};
use crate::{cell_health::CellDirectory, limits::CUT_OFF_RETRY_AFTER};

impl DeviceConversation {
    /// Switches to separate queues for each cell. `parks_sends` comes from the device's Hello.
    pub(crate) fn use_cells(
        &mut self,
        cells: &Arc<impl CellDirectory + 'static>,
        parks_sends: bool,
    ) {
        self.lanes.use_cells(cells);
        self.lanes.device_parks_sends = parks_sends;
    }

    pub(super) fn poll_lanes(&mut self, now: Instant, actions: &mut impl ActionSink) {
        self.lanes.check_cells(now);
        let hands_back = self.lanes.device_parks_sends && !self.is_closed;
        for lane in self.lanes.iter_mut() {
            if lane.is_cut_off() {
                if hands_back {
                    let mut replies = SendReplies::new();
                    lane.sends.hand_back_waiting(now, &mut replies);
                    write_replies(&mut replies, actions);
                    let reads = lane.receipts.take_waiting_reads();
                    let first_ids = reads.iter().filter_map(|batch| batch.message_ids.first());
                    first_ids.for_each(|id| actions.push(hand_back_read(id)));
                }
                continue;
            }
            if !self.is_closed {
                let batch = lane.sends.next_batch(&mut self.last_request_id, now);
                if !batch.is_empty() {
                    actions.push(ConversationAction::RouteSends(batch));
                }
            }
            while let Some((id, batch)) = lane.receipts.next_batch(&mut self.last_request_id, now) {
                actions.push(ConversationAction::RouteReceipts { id, batch });
            }
        }
    }

    pub(super) fn handle_chat_reply(
        &mut self,
        id: u64,
        reply: ChatReply,
        now: Instant,
        actions: &mut impl ActionSink,
    ) {
        let mut replies = SendReplies::new();
        if self.lanes.iter_mut().any(|lane| lane.sends.handle_reply(id, reply, now, &mut replies)) {
            return write_replies(&mut replies, actions);
        }
        let completed =
            self.lanes.iter_mut().find_map(|it| it.receipts.handle_reply(id, reply, now));
        if let Some(completed) = completed {
            self.complete_receipts(completed, actions);
        }
    }
}

/// Tells the device to repeat a `Read` frame later. The error identifies the frame by its first
/// message id.
pub(super) fn hand_back_read(first_id: &[u8; 16]) -> ConversationAction {
    ConversationAction::Write(Frame::Error(Error {
        code: Code::Unavailable.into(),
        message: "the sender's servers cannot be reached; repeat the receipts later".to_owned(),
        retry_after_ms: CUT_OFF_RETRY_AFTER.as_millis() as u64,
        message_id: Bytes::copy_from_slice(first_id),
    }))
}

//! The conversation of a connection, compacted while the connection is idle.
//!
//! Most connections are idle most of the time. So the size of an idle connection decides how many
//! devices a gateway can serve.
//!
//! An idle connection also has no buffers. The price is an allocation when a message arrives. It
//! has no timer either: `table.rs` checks all connections ten times in each keep-alive interval. So
//! a silent device is noticed up to a tenth of that interval late.

use super::{
    conversation::{DeviceConversation, IdleConversation},
    device_name::DeviceName,
};

#[derive(Debug)]
pub(crate) enum ConnectionState {
    Active(Box<DeviceConversation>),
    Idle(IdleConversation),
}

impl ConnectionState {
    /// Returns the conversation, and restores it first if it is compacted.
    pub(crate) fn activate(&mut self, device: &DeviceName) -> &mut DeviceConversation {
        if let Self::Idle(idle) = *self {
            let resumed = DeviceConversation::resume(idle, device.clone(), rand::random());
            *self = Self::Active(Box::new(resumed));
        }
        match self {
            Self::Active(conversation) => conversation,
            Self::Idle(_) => unreachable!("the conversation was restored above"),
        }
    }

    /// Returns the conversation unless it is compacted.
    pub(crate) fn active(&mut self) -> Option<&mut DeviceConversation> {
        match self {
            Self::Active(conversation) => Some(conversation),
            Self::Idle(_) => None,
        }
    }

    /// Frees the memory of a conversation that has nothing pending.
    pub(crate) fn compact(&mut self) {
        if let Self::Active(conversation) = self
            && let Some(idle) = conversation.idle_state()
        {
            *self = Self::Idle(idle);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use switchboard_api::{
        device::v1::{Ack, Send, client_frame, redirect::Reason, server_frame::Frame},
        v1::{DeviceRef, ItemStatus, Message},
    };

    use super::*;
    use crate::connection::{
        chat_reply::ChatReply,
        close_reason::CloseReason,
        conversation::{ConversationAction, ConversationContext, ConversationInput},
        mailbox::ClaimedSession,
    };

    const STORED: ChatReply =
        ChatReply { status: ItemStatus::Ok, at_ms: 1, ..ChatReply::UNAVAILABLE };

    fn device() -> DeviceRef {
        DeviceRef { user: "bob".into(), device: 1 }
    }

    fn new_state() -> ConnectionState {
        let session = ClaimedSession { epoch: 5, tail: 0 };
        ConnectionState::Active(Box::new(DeviceConversation::new(&device(), session, 8, 1)))
    }

    fn is_idle(state: &ConnectionState) -> bool {
        matches!(state, ConnectionState::Idle(_))
    }

    fn context_at(now: Instant) -> ConversationContext {
        ConversationContext { now, unix_ms: 1, queued_bytes: 0, ack_delay: Duration::ZERO }
    }

    fn run(
        state: &mut ConnectionState,
        input: Option<ConversationInput<'_>>,
    ) -> Vec<ConversationAction> {
        let context = context_at(Instant::now());
        let mut actions = Vec::new();
        let conversation = state.activate(&DeviceName::from(&device()));
        if let Some(input) = input {
            conversation.handle(input, context, &mut actions);
        }
        conversation.poll(context, &mut actions);
        state.compact();
        actions
    }

    fn receive(state: &mut ConnectionState, frame: client_frame::Frame) -> Vec<ConversationAction> {
        let mut actions = Vec::new();
        let conversation = state.activate(&DeviceName::from(&device()));
        conversation.handle_frame(frame, |_| None, context_at(Instant::now()), &mut actions);
        actions.extend(run(state, None));
        actions
    }

    fn push(state: &mut ConnectionState, seq: u64, prev_seq: u64) -> Vec<ConversationAction> {
        let from = Some(DeviceRef { user: "alice".into(), device: 1 });
        let message_id = vec![1; 16].into();
        let message = Message { message_id, from, seq, prev_seq, ..Message::default() };
        run(state, Some(ConversationInput::Push { message: &message, receipt_to: None }))
    }

    fn ack(up_to_seq: u64) -> client_frame::Frame {
        client_frame::Frame::Ack(Ack { up_to_seq, ..<_>::default() })
    }

    #[test]
    fn a_connection_is_compacted_exactly_while_nothing_is_pending() {
        let mut state = new_state();
        let started = run(&mut state, None);
        assert!(matches!(started[..], [ConversationAction::Write(Frame::Drained(_))]));
        assert!(is_idle(&state));
        for (seq, prev_seq) in [(10, 0), (20, 10)] {
            let pushed = push(&mut state, seq, prev_seq);
            let [ConversationAction::Write(Frame::Deliver(_))] = pushed[..] else {
                panic!("{pushed:?}")
            };
            assert!(!is_idle(&state), "the message is not acknowledged");
            let acked = receive(&mut state, ack(seq));
            let [ConversationAction::RouteReceipts { id, .. }] = acked[..] else {
                panic!("{acked:?}")
            };
            assert!(!is_idle(&state), "the receipt is not durable");
            let replied = ConversationInput::ChatReplied { id, reply: STORED };
            let durable = run(&mut state, Some(replied));
            let [ConversationAction::Ack { id, .. }] = durable[..] else { panic!("{durable:?}") };
            assert!(!is_idle(&state), "the store has not applied the ack");
            let completed = ConversationInput::AckCompleted { id, status: ItemStatus::Ok };
            assert_eq!(run(&mut state, Some(completed)), []);
            assert!(is_idle(&state));
        }
        // A fetch continues where the delivery stopped before.
        let advanced = run(&mut state, Some(ConversationInput::TailAdvanced(30)));
        let [ConversationAction::Fetch(request)] = advanced[..] else { panic!("{advanced:?}") };
        assert_eq!((request.after_seq, request.id), (20, 1));
        assert!(!is_idle(&state));
    }

    #[test]
    fn a_connection_with_an_unanswered_send_is_not_compacted() {
        let mut state = new_state();
        run(&mut state, None);
        let mut last_id = 0;
        for _ in 0..2 {
            let message_id = vec![2; 16].into();
            let to_user = "alice".into();
            let send = Send { message_id, to_user, ..Send::default() };
            let sent = receive(&mut state, client_frame::Frame::Send(send));
            let [ConversationAction::RouteSends(sends)] = &sent[..] else { panic!("{sent:?}") };
            let id = sends[0].0;
            assert!(id > last_id && !is_idle(&state));
            last_id = id;
            let replied = ConversationInput::ChatReplied { id, reply: STORED };
            let accepted = run(&mut state, Some(replied));
            assert!(matches!(accepted[..], [ConversationAction::Write(Frame::Accepted(_))]));
            assert!(is_idle(&state));
        }
    }

    #[test]
    fn a_fenced_connection_waits_for_a_notice_and_then_asks_the_device_to_reconnect() {
        let mut state = new_state();
        push(&mut state, 10, 0);
        let acked = receive(&mut state, ack(10));
        let [ConversationAction::RouteReceipts { id, .. }] = acked[..] else { panic!("{acked:?}") };
        let durable = run(&mut state, Some(ConversationInput::ChatReplied { id, reply: STORED }));
        let [ConversationAction::Ack { id, .. }] = durable[..] else { panic!("{durable:?}") };
        let fenced = ConversationInput::AckCompleted { id, status: ItemStatus::Fenced };
        assert_eq!(run(&mut state, Some(fenced)), []);
        let conversation = state.active().expect("the connection waits for a notice");
        let now = conversation.wake_at().expect("the wait is limited");
        let mut actions = Vec::new();
        let context = context_at(now);
        conversation.poll(context, &mut actions);
        let redirect = CloseReason::Redirect { reason: Reason::LeaseLost, retry_after_ms: 0 };
        assert_eq!(actions, [ConversationAction::Close(redirect)]);
    }

    #[test]
    fn a_closed_connection_does_not_delay_its_last_ack() {
        let mut state = new_state();
        push(&mut state, 10, 0);
        let acked = receive(&mut state, ack(10));
        let [ConversationAction::RouteReceipts { id, .. }] = acked[..] else { panic!("{acked:?}") };
        let context =
            ConversationContext { ack_delay: Duration::from_secs(1), ..context_at(Instant::now()) };
        let conversation = state.active().unwrap();
        let mut actions = Vec::new();
        let replied = ConversationInput::ChatReplied { id, reply: STORED };
        conversation.handle(replied, context, &mut actions);
        conversation.poll(context, &mut actions);
        assert_eq!(actions, []);
        conversation.close();
        conversation.poll(context, &mut actions);
        assert!(matches!(actions[..], [ConversationAction::Ack { .. }]), "{actions:?}");
    }

    #[test]
    fn an_idle_connection_is_small() {
        let size = size_of::<ConnectionState>();
        assert!(size <= 64, "{size}");
    }
}

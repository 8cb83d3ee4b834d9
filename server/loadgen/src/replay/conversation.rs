//! Sends the messages of one conversation, in order and with their pauses.
//!
//! Consecutive messages of one sender are sent without waiting for answers. Several messages are
//! then in flight, so the replay also tests that they arrive in order. Before the other user
//! writes, all earlier messages must have been accepted or refused. Users write only while they are
//! online.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use switchboard_device::{Outgoing, SendError, new_message_id};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::plan::ConversationTiming;
use super::state::Replay;
use crate::limits::CONVERSATION_IN_FLIGHT_MAX;

/// Replays a conversation whose first message has the index `first_message` in the corpus.
pub(super) async fn replay_conversation(
    replay: Arc<Replay>,
    conversation: usize,
    first_message: usize,
    timing: ConversationTiming,
) {
    let Some(conversation) = replay.corpus.conversations.get(conversation) else { return };
    sleep(timing.start).await;
    let mut last_sender = None;
    let mut in_flight: VecDeque<JoinHandle<()>> = VecDeque::new();
    for (n, (message, pause)) in conversation.messages.iter().zip(timing.pauses).enumerate() {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let is_same_sender = last_sender == Some(message.from);
        let in_flight_max = if is_same_sender { CONVERSATION_IN_FLIGHT_MAX - 1 } else { 0 };
        wait_for_answers(&mut in_flight, in_flight_max).await;
        last_sender = Some(message.from);
        let Some(sender) = replay.users.get(message.from) else { return };
        // Fails only if the `ReplayUser` is dropped, which happens after all conversations have
        // ended.
        let _ = sender.is_present.subscribe().wait_for(|is_present| *is_present).await;
        in_flight.push_back(submit(
            &replay,
            first_message + n,
            message.from,
            message.to,
            &message.text,
        ));
    }
    wait_for_answers(&mut in_flight, 0).await;
}

/// Waits until at most `in_flight_max` messages are in flight.
async fn wait_for_answers(in_flight: &mut VecDeque<JoinHandle<()>>, in_flight_max: usize) {
    while in_flight.len() > in_flight_max {
        let Some(oldest) = in_flight.pop_front() else { return };
        oldest.await.expect("recording an answer does not panic");
    }
}

/// Passes a message to its sender's device. The returned task ends when the answer is recorded.
fn submit(
    replay: &Arc<Replay>,
    message: usize,
    from: usize,
    to: usize,
    text: &str,
) -> JoinHandle<()> {
    let message_id = new_message_id();
    let outgoing = Outgoing {
        message_id,
        to_user: replay.user_names.get(to).cloned().unwrap_or_default(),
        to_device: 0,
        ttl_ms: 0,
        body: Bytes::copy_from_slice(text.as_bytes()),
    };
    let device = replay.users.get(from).map(|user| user.device.clone());
    let answer = {
        // The message is recorded and sent under one lock, so that the record and the outbox have
        // the same order.
        let mut record = replay.record();
        record.on_submitted(message, message_id, replay.now_us());
        device.map(|device| device.send(outgoing))
    };
    let replay = Arc::clone(replay);
    tokio::spawn(async move {
        let Some(answer) = answer else { return };
        match answer.await {
            Ok(_) => replay.record().on_accepted(message, replay.now_us()),
            // The replay is ending; the message stays unaccepted in the record.
            Err(SendError::Closed) => {}
            Err(error) => replay.record().on_refused(message, &error.to_string()),
        }
    })
}

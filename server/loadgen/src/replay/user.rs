//! One user of a replay: a device, the application on it, and periods offline.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchboard_device::{Event, Incoming};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::plan::PresencePlan;
use super::state::Replay;
use crate::load::device::MessageId;

/// How long a user waits for a connection after an offline period. After this timeout the user
/// writes anyway, and messages wait in the outbox of the device.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Messages to mark as read, with their senders.
type PendingReads = Vec<(Bytes, MessageId)>;

/// Simulates a user's application: records events, acknowledges messages, and marks them as read if
/// the plan says so.
pub(super) async fn run_application(
    replay: Arc<Replay>,
    user: usize,
    mut events: mpsc::Receiver<Event>,
) {
    let mut reads = PendingReads::new();
    while let Some(event) = events.recv().await {
        handle_event(&replay, user, event, &mut reads);
        while let Ok(event) = events.try_recv() {
            handle_event(&replay, user, event, &mut reads);
        }
        mark_as_read(&replay, user, &mut reads);
    }
}

fn handle_event(replay: &Replay, user: usize, event: Event, reads: &mut PendingReads) {
    let Some(replay_user) = replay.users.get(user) else { return };
    match event {
        Event::Online { .. } => {
            replay.record().on_connected(user, replay.now_us());
            replay_user.is_connected.send_replace(true);
        }
        Event::Offline { reason, replaced, fatal, .. } => {
            replay.record().on_disconnected(user, replay.now_us());
            replay_user.is_connected.send_replace(false);
            if fatal || replaced {
                replay.abort(format!("a gateway refused a device: {reason}"));
            } else {
                replay.set_last_connection_error(reason);
            }
        }
        Event::Message(message) => deliver(replay, user, &message, reads),
        Event::Receipt { message_id, state, by_user, .. } => {
            let by = replay.user_index(&by_user);
            replay.record().on_receipt(user, &message_id, by, state, replay.now_us());
        }
        // Send results are ignored here, because each send's future reports its result.
        _ => {}
    }
}

fn deliver(replay: &Replay, user: usize, message: &Incoming, reads: &mut PendingReads) {
    let Incoming { from_user, message_id, body, .. } = message;
    let from = replay.user_index(from_user);
    let delivery = replay.record().on_delivered(user, message_id, from, body, replay.now_us());
    if delivery.is_some_and(|delivery| delivery.is_marked_as_read) {
        reads.push((from_user.clone(), *message_id));
    }
    // The message is acknowledged last, as in any application. If the application fails before the
    // acknowledgement, the message is delivered again.
    if let Some(replay_user) = replay.users.get(user) {
        replay_user.device.acknowledge(message.seq);
    }
}

fn mark_as_read(replay: &Replay, user: usize, reads: &mut PendingReads) {
    let Some(replay_user) = replay.users.get(user) else { return };
    // A stable sort keeps the messages of each sender in order.
    reads.sort_by(|a, b| a.0.cmp(&b.0));
    for of_sender in reads.chunk_by(|a, b| a.0 == b.0) {
        if let Some((sender, _)) = of_sender.first() {
            replay_user.device.read(sender, of_sender.iter().map(|(_, id)| *id).collect());
        }
    }
    reads.clear();
}

/// Takes the user offline and online as planned. Once `stay_online` is cancelled, the user stays
/// online.
pub(super) async fn follow_presence(
    replay: Arc<Replay>,
    user: usize,
    plan: PresencePlan,
    stay_online: CancellationToken,
) {
    let Some(replay_user) = replay.users.get(user) else { return };
    for period in plan {
        if stay_online.run_until_cancelled(sleep(period.online)).await.is_none() {
            break;
        }
        replay_user.is_present.send_replace(false);
        replay_user.device.go_offline(period.disconnect).await;
        replay.record().on_disconnected(user, replay.now_us());
        let was_cancelled = stay_online.run_until_cancelled(sleep(period.offline)).await.is_none();
        replay_user.device.go_online();
        let mut is_connected = replay_user.is_connected.subscribe();
        let _ = timeout(CONNECT_TIMEOUT, is_connected.wait_for(|connected| *connected)).await;
        replay_user.is_present.send_replace(true);
        if was_cancelled {
            break;
        }
    }
}

//! The deadlines of messages, their notices, and the expiry that a send reports.
//!
//! Each check acknowledges its notices, because a take gets those of all users.

use std::time::{Duration, SystemTime};

use switchboard_engine::{
    DeviceId, TakeOptions,
    directory::{MissedDeadline, SYSTEM_USER, SendOptions, SenderRule},
};
use switchboard_replicated::{Directory, DirectoryError};

use super::{Setup, connect, in_time, open_tab, receive};

const AT_ONCE: Duration = Duration::from_millis(1);
const DAY: Duration = Duration::from_hours(24);

fn within(time: Duration) -> SendOptions {
    SendOptions::new().ack_within(time)
}

async fn take(directory: &Directory, options: TakeOptions) -> Vec<MissedDeadline> {
    in_time(directory.take_expired(options)).await.unwrap()
}

/// Returns the ids of all notices that `user` gets within `time`. A shard gives its oldest notices first,
/// so a message with the latest deadline marks the end.
async fn drain_notices(directory: &Directory, user: &str, time: Duration) -> Vec<u128> {
    let last_id = uuid::Uuid::new_v4().as_u128();
    directory.send_with((SYSTEM_USER, 1), last_id, user, "last", within(time)).await.unwrap();
    let mut ids = Vec::new();
    while ids.pop_if(|id| *id == last_id).is_none() {
        let missed = take(directory, TakeOptions::new()).await;
        assert!(!missed.is_empty(), "the last deadline has given no notice");
        directory.ack_expired(&missed).await.unwrap();
        ids.extend(missed.iter().map(MissedDeadline::id));
    }
    ids
}

pub(super) async fn check_only_unacknowledged_messages_give_notices(setup: &Setup) {
    let user = "due-reader";
    let sender = connect(&setup.east, "due-writer").await;
    let tab = open_tab(&setup.west, user).await;
    // On a busy machine, an ack can be late. The next round then has more time.
    for (round, time) in (0..).map(|round| (round, Duration::from_millis(250 << round))) {
        let [read, unread] = [2 * round, 2 * round + 1];
        let began_at = SystemTime::now();
        sender.send_with(read, user, "read", within(time)).await.unwrap();
        let message = loop {
            let message = receive(&tab).await;
            if message.id() == read {
                break message;
            }
        };
        tab.ack(&message).await.unwrap();
        let was_in_time = began_at.elapsed().unwrap() < time / 2;

        sender.send_with(unread, user, "unread", within(AT_ONCE)).await.unwrap();
        let repeat = sender.send_with(read, user, "read", within(AT_ONCE)).await.unwrap();
        assert!(repeat.is_repeat);
        let ids = drain_notices(setup.back_end(), user, time).await;
        if was_in_time {
            return assert_eq!(ids, [unread]);
        }
    }
}

pub(super) async fn check_notices_come_until_they_are_acknowledged(setup: &Setup) {
    let [first_worker, second_worker, back_end] = &setup.directories;
    let note = [0xff; 1_024];
    let options = within(AT_ONCE).note(note);
    back_end.send_with(("shop", 7), 41, "due-sleeper", "shipped", options).await.unwrap();

    let missed = take(first_worker, TakeOptions::new().lease(AT_ONCE)).await;
    let [notice] = &missed[..] else { panic!("{missed:?}") };
    assert_eq!((notice.recipient(), notice.id()), (&b"due-sleeper"[..], 41));
    assert_eq!((notice.sender(), notice.note()), (&DeviceId::new("shop", 7), &note[..]));

    // The message has stayed, and a late ack leaves its notice.
    let sleeper = connect(&setup.east, "due-sleeper").await;
    let message = receive(&sleeper).await;
    assert!(notice.expired_at() > message.sent_at());
    sleeper.ack(&message).await.unwrap();
    assert_eq!(take(second_worker, TakeOptions::new().lease(AT_ONCE)).await, missed);

    first_worker.ack_expired([notice.receipt(); 2]).await.unwrap();
    assert_eq!(drain_notices(back_end, "due-sleeper", AT_ONCE).await, [0; 0]);
}

pub(super) async fn check_blocked_send_looks_the_same(setup: &Setup) {
    let directory = setup.back_end();
    let user = "due-blocker";
    directory.set_sender_rule(user, "pest", SenderRule::Blocked).await.unwrap();
    for (id, sender) in [(1, "pest"), (2, "friend")] {
        let send = || directory.send_with((sender, 1), id, user, "hi", within(AT_ONCE).ttl(DAY));
        let sent = send().await.unwrap();
        assert!(!sent.is_repeat && sent.full_mailboxes.is_empty());
        let ttl = sent.expires_at.unwrap().duration_since(SystemTime::now()).unwrap();
        assert!(ttl.abs_diff(DAY) < Duration::from_hours(1), "{ttl:?}");
        let repeat = send().await.unwrap();
        assert_eq!((repeat.is_repeat, repeat.expires_at), (true, None));
    }
    assert_eq!(drain_notices(directory, user, AT_ONCE).await, [2]);
}

pub(super) async fn check_real_expiry(setup: &Setup) {
    let own = connect(&setup.east, "due-keeper").await;
    let sent = own.send_with_ttl(1, "due-keeper", "for later", 90 * DAY).await.unwrap();
    let message = receive(&own).await;
    assert_eq!(sent.expires_at, Some(message.expires_at()));
    assert_eq!(message.expires_at(), message.sent_at() + 30 * DAY);
}

pub(super) async fn check_bad_input(setup: &Setup) {
    let directory = setup.back_end();
    let refuse = async |device: u16, options| {
        directory
            .send_with(("shop", 1), 1, ("due-nobody", device), "hi", options)
            .await
            .unwrap_err()
    };
    for time in [Duration::ZERO, 30 * DAY + AT_ONCE, Duration::MAX] {
        assert!(matches!(refuse(1, within(time)).await, DirectoryError::InvalidDeadline { .. }));
    }
    let error = refuse(1, SendOptions::new().note("")).await;
    assert!(matches!(error, DirectoryError::NoteWithoutDeadline));
    let error = refuse(1, within(DAY).note([0; 1_025])).await;
    assert!(matches!(error, DirectoryError::NoteTooLarge { bytes: 1_025 }));
    assert!(matches!(refuse(9, within(AT_ONCE)).await, DirectoryError::UnknownDevice { .. }));
    let error = directory.take_expired(TakeOptions::new().max(0)).await.unwrap_err();
    assert!(matches!(error, DirectoryError::InvalidTake { value: 0, .. }));
    assert_eq!(drain_notices(directory, "due-nobody", AT_ONCE).await, [0; 0]);
}

//! Acknowledging all messages up to a seq, as Server-Sent Events do.

use super::{
    Setup, connect, open_tab, receive, receive_text,
    tabs::{list_mailboxes, notify},
};

async fn notify_three_times(setup: &Setup, user: &str) {
    for id in 1..=3 {
        notify(setup, id, user, &id.to_string()).await;
    }
}

pub(super) async fn check_only_own_seqs_remove_messages(setup: &Setup) {
    notify_three_times(setup, "up-bob").await;
    let bob = connect(&setup.east, "up-bob").await;
    let first = receive(&bob).await.seq();
    let second = receive(&bob).await.seq();
    for foreign in [0, first - 1, first + 1, second + 1, u64::MAX] {
        bob.ack_up_to(foreign).await.unwrap();
        assert_eq!(list_mailboxes(setup, "up-bob").await, [(1, 3)], "{foreign}");
    }
    for seq in [second, second, first] {
        bob.ack_up_to(seq).await.unwrap();
    }
    assert_eq!(list_mailboxes(setup, "up-bob").await, [(1, 1)]);
}

pub(super) async fn check_acks_that_are_owed_from_before_a_reconnect(setup: &Setup) {
    notify_three_times(setup, "owed-bob").await;
    let earlier = connect(&setup.east, "owed-bob").await;
    receive(&earlier).await;
    let owed = receive(&earlier).await;

    let bob = connect(&setup.west, "owed-bob").await;
    assert_eq!(receive_text(&bob).await, "1");
    bob.ack(&owed).await.unwrap();
    bob.ack_up_to(owed.seq()).await.unwrap();
    assert_eq!(list_mailboxes(setup, "owed-bob").await, [(1, 3)]);

    let again = receive(&bob).await;
    for message in [&again, &again, &owed] {
        bob.ack(message).await.unwrap();
    }
    assert_eq!(list_mailboxes(setup, "owed-bob").await, [(1, 2)]);
    assert_eq!(receive_text(&bob).await, "3");
}

pub(super) async fn check_ack_at_connecting(setup: &Setup) {
    notify_three_times(setup, "resume-bob").await;
    let earlier = open_tab(&setup.east, "resume-bob").await;
    receive(&earlier).await;
    let last_seen = receive(&earlier).await.seq();
    earlier.close().await.unwrap();

    for foreign in [0, 1, last_seen + 1, u64::MAX] {
        let tab = open_tab(&setup.west, "resume-bob").await;
        tab.ack_up_to(foreign).await.unwrap();
        assert_eq!(receive_text(&tab).await, "1", "{foreign}");
        tab.close().await.unwrap();
    }
    let resumed = open_tab(&setup.west, "resume-bob").await;
    resumed.ack_up_to(last_seen).await.unwrap();
    assert_eq!(receive_text(&resumed).await, "3");
    resumed.close().await.unwrap();
    assert_eq!(list_mailboxes(setup, "resume-bob").await, [(1, 1)]);
}

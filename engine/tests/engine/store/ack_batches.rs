//! Concurrent acknowledgements of the async directory share a commit, and stay independent.

use std::{pin::pin, sync::Arc};

use futures::{
    FutureExt as _,
    executor::block_on,
    future::{join, try_join_all},
};
use switchboard_engine::{
    AsyncStore, DirectoryError, ManualClock, Store,
    directory::{Connection, Message, SYSTEM_USER},
    internal::fs::sim::SimFiles,
};

use super::{START_MS, directory::login_time, options};

fn start(files: &SimFiles) -> AsyncStore {
    let mut options = options(files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
    // An entry takes at most a quarter of a segment, and concurrent sends share one.
    options.log.segment_bytes = 1 << 20;
    Store::open("/store", options).unwrap().into()
}

/// Connects a user who has `count` messages, and reads them.
async fn receive(store: &AsyncStore, user: &str, count: u128) -> (Connection, Vec<Message>) {
    let directory = store.directory();
    try_join_all((0..count).map(|id| directory.send((SYSTEM_USER, 1), id, user, "")))
        .await
        .unwrap();
    let gateway = directory.gateway(user).await.unwrap();
    let connection = gateway.connect((user, 1), login_time()).await.unwrap();
    let mut messages = Vec::new();
    for _ in 0..count {
        messages.push(connection.next().await.unwrap().unwrap());
    }
    (connection, messages)
}

async fn list_waiting(store: &AsyncStore, user: &str) -> Vec<u128> {
    store.directory().peek((user, 1), 0).await.unwrap().iter().map(Message::id).collect()
}

async fn find_last_entry(store: &AsyncStore) -> u64 {
    store.run(|store| store.state_hash().0.index).await
}

#[test]
fn concurrent_acks_take_one_entry_and_remove_only_their_messages_durably() {
    let files = SimFiles::new(1);
    let store = start(&files);
    block_on(async {
        // Bob has more acks than one command holds.
        let (bob, of_bob) = receive(&store, "bob", 1_100).await;
        let (ann, of_ann) = receive(&store, "ann", 3).await;
        let before = find_last_entry(&store).await;
        let acks_of_bob = of_bob[1..].iter().map(|message| bob.ack(message));
        try_join_all(acks_of_bob.chain([ann.ack(&of_ann[1])])).await.unwrap();
        assert_eq!(find_last_entry(&store).await, before + 1);
    });
    drop(store);
    files.power_cut();
    let store = start(&files);
    assert_eq!(block_on(list_waiting(&store, "bob")), [0]);
    assert_eq!(block_on(list_waiting(&store, "ann")), [0, 2]);
}

#[test]
fn an_ack_that_is_dropped_or_not_polled_again_holds_up_no_other() {
    let store = start(&SimFiles::new(1));
    block_on(async {
        let (bob, messages) = receive(&store, "bob", 4).await;
        let mut unpolled = pin!(bob.ack(&messages[0]));
        assert!(unpolled.as_mut().now_or_never().is_none());
        bob.ack(&messages[1]).await.unwrap();
        assert!(bob.ack(&messages[2]).now_or_never().is_none());
        // The dropped ack precedes this call.
        assert_eq!(store.directory().purge(("bob", 1)).await.unwrap(), 1);
        unpolled.await.unwrap();
    });
}

#[test]
fn the_ack_of_a_replaced_connection_fails_alone() {
    let store = start(&SimFiles::new(1));
    block_on(async {
        let (bob, of_bob) = receive(&store, "bob", 1).await;
        let (ann, of_ann) = receive(&store, "ann", 1).await;
        let mut late = pin!(bob.ack(&of_bob[0]));
        assert!(late.as_mut().now_or_never().is_none());
        let gateway = store.directory().gateway("other").await.unwrap();
        let _newer = gateway.connect(("bob", 1), login_time()).await.unwrap();

        let (acked, late) = join(ann.ack(&of_ann[0]), late).await;
        acked.unwrap();
        assert!(matches!(late, Err(DirectoryError::ConnectionEnded { .. })), "{late:?}");
        assert_eq!(list_waiting(&store, "bob").await, [0]);
        assert!(list_waiting(&store, "ann").await.is_empty());
    });
}

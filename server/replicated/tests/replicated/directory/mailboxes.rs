//! Reading and emptying a mailbox without a connection.

use std::time::SystemTime;

use futures::future::try_join_all;
use switchboard_replicated::{
    DirectoryError,
    directory::{Message, SYSTEM_USER},
};

use super::{Setup, assert_nothing_waits, connect, open_tab, receive, receive_text, tabs::notify};

/// The ids of all messages of a device, page by page.
async fn peek_pages(setup: &Setup, device: (&str, u16)) -> Vec<Vec<u128>> {
    let mut pages = Vec::new();
    let mut after_seq = 0;
    loop {
        let page = setup.back_end().peek(device, after_seq).await.unwrap();
        let Some(last) = page.last() else { return pages };
        after_seq = last.seq();
        pages.push(page.iter().map(Message::id).collect());
    }
}

pub(super) async fn check_peek(setup: &Setup) {
    let device = ("peek-bob", 1);
    assert!(peek_pages(setup, device).await.is_empty());
    let sender = &setup.directories[0];
    for ids in [0..150, 150..300] {
        let sends = ids.map(|id| sender.send((SYSTEM_USER, 1), id, "peek-bob", "hello"));
        try_join_all(sends).await.unwrap();
    }
    let pages = peek_pages(setup, device).await;
    assert_eq!(pages, [Vec::from_iter(0..256), Vec::from_iter(256..300)]);
    assert!(setup.back_end().peek(device, u64::MAX).await.unwrap().is_empty());
    assert!(peek_pages(setup, ("peek-bob", 2)).await.is_empty());
    assert_eq!(setup.back_end().locate("peek-bob").await.unwrap(), []);

    let bob = connect(&setup.west, "peek-bob").await;
    let peeked = setup.back_end().peek(device, 0).await.unwrap();
    let refused = bob.ack(&peeked[0]).await;
    assert!(matches!(refused, Err(DirectoryError::NotHandedOut { .. })), "{refused:?}");
    let first = receive(&bob).await;
    assert_eq!((first.seq(), first.body()), (peeked[0].seq(), peeked[0].body()));
    bob.ack(&first).await.unwrap();
    assert_eq!(peek_pages(setup, device).await.concat(), Vec::from_iter(1..300));
}

pub(super) async fn check_purge(setup: &Setup) {
    let directory = setup.back_end();
    assert_eq!(directory.purge(("purge-bob", 9)).await.unwrap(), 0);
    let tab = open_tab(&setup.east, "purge-bob").await;
    let laptop = setup.west.connect(("purge-bob", 2), SystemTime::now()).await.unwrap();
    for id in 1..=2 {
        notify(setup, id, "purge-bob", "old").await;
    }
    let handed_out = [receive(&laptop).await, receive(&laptop).await];
    assert_eq!(directory.purge(("purge-bob", 2)).await.unwrap(), 2);
    assert_eq!(directory.purge(("purge-bob", 2)).await.unwrap(), 0);
    laptop.ack(&handed_out[0]).await.unwrap();
    assert_nothing_waits(directory, &laptop).await;
    assert_eq!(peek_pages(setup, ("purge-bob", 1)).await, [[1, 2]]);

    assert_eq!(directory.purge(("purge-bob", 1)).await.unwrap(), 2);
    assert!(peek_pages(setup, ("purge-bob", tab.device().device)).await.is_empty());
    notify(setup, 3, "purge-bob", "new").await;
    assert_eq!(receive_text(&tab).await, "new");
}

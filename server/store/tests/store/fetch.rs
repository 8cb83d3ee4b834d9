//! Fetching and acknowledging messages, and the size of a mailbox.

use switchboard_api::{
    limits::BODY_BYTES_MAX,
    v1::{
        self, ItemStatus, ack_request, mailbox_service_client::MailboxServiceClient,
        register_request::Kind, stat_request,
    },
};
use tonic::Code;

use crate::harness::{TestStore, assert_error, assert_status, device, message, single, start};

async fn fill_mailbox(store: &mut TestStore, count: u64, body: &[u8]) -> Vec<u64> {
    let items = (0..count).map(|n| message("alice", "bob", n, body)).collect();
    let response = store.mailboxes.enqueue(v1::EnqueueRequest { items }).await.unwrap();
    response.into_inner().results.iter().map(|result| result.stored[0].seq).collect()
}

async fn stat(store: &mut TestStore) -> v1::stat_response::Result {
    let items = vec![stat_request::Item { device: Some(device("bob", 1)), ..Default::default() }];
    single(
        store
            .mailboxes
            .stat(v1::StatRequest { items, ..Default::default() })
            .await
            .unwrap()
            .into_inner()
            .results,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_are_consecutive_and_within_their_limits() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let seqs = fill_mailbox(&mut store, 100, &[b'x'; 1000]).await;
    let mut fetch = async |after_seq, messages_max, bytes_max| {
        let request = v1::FetchRequest {
            device: Some(device("bob", 1)),
            after_seq,
            messages_max,
            bytes_max,
            min_position: 0,
        };
        let page = store.mailboxes.fetch(request).await.unwrap().into_inner();
        (page.messages.iter().map(|m| m.seq).collect::<Vec<_>>(), page.more, page.tail)
    };
    let tail = seqs[99];
    assert_eq!(fetch(0, 0, 0).await, (seqs[..64].to_vec(), true, tail), "64 messages by default");
    assert_eq!(fetch(seqs[63], 0, 0).await, (seqs[64..].to_vec(), false, tail));
    assert_eq!(fetch(0, u32::MAX, u32::MAX).await, (seqs.clone(), false, tail));
    assert_eq!(fetch(seqs[9], 2, 0).await, (seqs[10..12].to_vec(), true, tail));
    assert_eq!(fetch(0, 0, 3_500).await.0, seqs[..3], "a page has a limit of bytes");
    assert_eq!(fetch(0, 0, 1).await.0, seqs[..1], "a page has at least one message");
    assert_eq!(fetch(tail, 0, 0).await, (vec![], false, tail));
    assert!(fetch(u64::MAX, 0, 0).await.0.is_empty());
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_page_fits_a_client_with_default_limits() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let mut seqs = Vec::new();
    for batch in 0..2_u64 {
        let large = |n| message("alice", "bob", 40 * batch + n, &[b'x'; BODY_BYTES_MAX]);
        let items = (0..40).map(large).collect();
        let response = store.mailboxes.enqueue(v1::EnqueueRequest { items }).await.unwrap();
        seqs.extend(response.into_inner().results.iter().map(|result| result.stored[0].seq));
    }
    let mut client = MailboxServiceClient::new(store.channel.clone());
    let mut fetched = Vec::new();
    loop {
        let request = v1::FetchRequest {
            device: Some(device("bob", 1)),
            after_seq: fetched.last().copied().unwrap_or(0),
            messages_max: u32::MAX,
            bytes_max: u32::MAX,
            min_position: 0,
        };
        let page = client.fetch(request).await.unwrap().into_inner();
        fetched.extend(page.messages.iter().map(|message| message.seq));
        if !page.more {
            break;
        }
    }
    assert_eq!(fetched, seqs);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_messages_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    let epoch = store.claim(gateway, device("bob", 1), 1).await.epoch;
    assert_eq!(stat(&mut store).await, v1::stat_response::Result::default());
    let seqs = fill_mailbox(&mut store, 10, &[b'x'; 100]).await;
    let full = stat(&mut store).await;
    assert_eq!((full.messages, full.bytes, full.tail), (10, 1_000, seqs[9]));
    assert!(full.oldest_at_ms > 0 && full.ack_floor < seqs[0]);

    let item = ack_request::Item {
        device: Some(device("bob", 1)),
        epoch,
        up_to_seq: seqs[2],
        seqs: vec![seqs[5], seqs[9], 12_345],
    };
    let request = v1::AckRequest { items: vec![item], ..Default::default() };
    let acked = single(store.mailboxes.ack(request).await.unwrap().into_inner().results);
    assert_status(acked.status, ItemStatus::Ok);
    assert!(acked.ack_floor >= seqs[2] && acked.ack_floor < seqs[3]);
    let left: Vec<_> = store.fetch(device("bob", 1)).await.messages.iter().map(|m| m.seq).collect();
    assert_eq!(left, [seqs[3], seqs[4], seqs[6], seqs[7], seqs[8]]);
    let some = stat(&mut store).await;
    assert_eq!((some.messages, some.bytes, some.tail), (5, 500, seqs[8]));

    assert_status(store.ack(device("bob", 1), epoch, seqs[9]).await.status, ItemStatus::Ok);
    assert_eq!(stat(&mut store).await.messages, 0);
    // Repeating the request changes nothing.
    assert_status(store.ack(device("bob", 1), epoch, seqs[9]).await.status, ItemStatus::Ok);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_returns_everything_up_to_its_min_position() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    for n in 0..50 {
        let sent = store.enqueue(message("alice", "bob", n, b"x")).await;
        let claim = store.claim(gateway, device("bob", 1), n).await;
        for min_position in [claim.epoch, sent.stored[0].seq] {
            let request = v1::FetchRequest {
                device: Some(device("bob", 1)),
                min_position,
                ..v1::FetchRequest::default()
            };
            let page = store.mailboxes.fetch(request).await.unwrap().into_inner();
            assert_eq!(page.messages.len() as u64, n + 1);
            assert_eq!(page.tail, sent.stored[0].seq);
        }
    }
    // A fetch fails instead of waiting for a position that was never assigned.
    let request = v1::FetchRequest {
        device: Some(device("bob", 1)),
        min_position: u64::MAX,
        ..v1::FetchRequest::default()
    };
    let error = store.mailboxes.fetch(request).await.unwrap_err();
    assert_error(&error, Code::InvalidArgument, "POSITION_UNKNOWN", false);
    let request = v1::FetchRequest { device: Some(device("bob", 0)), ..Default::default() };
    let error = store.mailboxes.fetch(request).await.unwrap_err();
    assert_error(&error, Code::InvalidArgument, "DEVICE_RANGE", false);
    store.server.shutdown().await;
}

async fn query_connected_and_push_token(store: &mut TestStore) -> (bool, String) {
    let item = stat_request::Item { device: Some(device("bob", 1)), with_push_token: true };
    let request = v1::StatRequest { items: vec![item], ..Default::default() };
    let result = single(store.mailboxes.stat(request).await.unwrap().into_inner().results);
    (result.connected, result.push_token)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stat_returns_the_push_token_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let (gateway_id, incarnation) = store.register("one", Kind::Gateway).await;
    let claim = v1::claim_request::Item {
        device: Some(device("bob", 1)),
        connection_id: 1,
        push_token: "bob's phone".to_owned(),
        ..Default::default()
    };
    let request = v1::ClaimRequest { items: vec![claim], gateway_id, incarnation };
    store.sessions.claim(request).await.unwrap();
    assert_eq!(
        stat(&mut store).await,
        v1::stat_response::Result::default(),
        "without the token by default"
    );

    assert_eq!(query_connected_and_push_token(&mut store).await, (true, "bob's phone".to_owned()));
    let ended = v1::DeregisterRequest { gateway_id, incarnation };
    store.gateways.deregister(ended).await.unwrap();
    assert_eq!(
        query_connected_and_push_token(&mut store).await,
        (false, "bob's phone".to_owned()),
        "the gateway has ended"
    );
    store.server.shutdown().await;
}

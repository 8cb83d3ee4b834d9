//! The deadlines of messages by gRPC and HTTP, and before `cluster upgrade`.

use std::time::Duration;

use serde_json::json;
use switchboard_api::{
    DEADLINE_NAMESPACE,
    v1::{
        self, ItemStatus, enqueue_request::Item, enqueue_response::DeadlineRefusal,
        expiry_service_client::ExpiryServiceClient, message::Kind,
        value_service_client::ValueServiceClient,
    },
};
use switchboard_engine::{
    DirectoryError,
    directory::SendOptions,
    internal::{FORMAT_OLDEST_SERVED, Formats},
};
use switchboard_sdk::{Client, ClientOptions};
use switchboard_store::StoreConfig;
use tonic::Code;

use crate::{
    cluster::TestStores,
    harness::{
        TestStore, address, assert_error, config, device, id, message, single, start,
        start_configured,
    },
    http_api::{assert_valid, create_back_end},
    retries::{retry_unavailable, wait_for},
};

const MESSAGES: &str = "/v1/messages";
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

fn with_deadline(number: u64) -> Item {
    let kind = Kind::ContentWithDeadline.into();
    Item { kind, ack_within_ms: 1, note: "why".into(), ..message("ann", "bob", number, b"hi") }
}

async fn enqueue(store: &mut TestStore, items: Vec<Item>) -> v1::EnqueueResponse {
    let request = v1::EnqueueRequest { items };
    retry_unavailable(async || store.mailboxes.enqueue(request.clone()).await).await.into_inner()
}

/// Takes and acknowledges notices, as soon as there are any.
async fn take(store: &TestStore) -> Vec<v1::ExpiredValue> {
    let mut expiries = ExpiryServiceClient::new(store.channel.clone());
    let namespace = DEADLINE_NAMESPACE.into();
    let take = v1::TakeExpiredRequest { namespace, max: 1_000, lease_ms: 0, wait_ms: 1_000 };
    let expired = wait_for("a notice", async || {
        let expired = expiries.take(take.clone()).await.ok()?.into_inner().expired;
        (!expired.is_empty()).then_some(expired)
    })
    .await;
    let receipts = expired.iter().map(|notice| notice.receipt.clone()).collect();
    let ack = v1::AckExpiredRequest { namespace: take.namespace, receipts };
    retry_unavailable(async || expiries.ack(ack.clone()).await).await;
    expired
}

#[tokio::test(flavor = "multi_thread")]
async fn by_grpc_a_deadline_gives_a_notice_and_a_bad_one_names_its_field() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let (items, fields): (_, Vec<_>) = [
        (Item { ack_within_ms: 0, ..with_deadline(1) }, "ack_within_ms"),
        (Item { ack_within_ms: 30 * DAY_MS + 1, ..with_deadline(1) }, "ack_within_ms"),
        (Item { note: vec![0; 1_025].into(), ..with_deadline(1) }, "note"),
        (Item { kind: 0, ack_within_ms: 0, ..with_deadline(1) }, "note"),
        (Item { kind: Kind::Content.into(), ..with_deadline(1) }, "kind"),
        (Item { kind: Kind::Receipt.into(), ..with_deadline(1) }, "kind"),
        (Item { to: Some(device("bob", 9)), ..with_deadline(1) }, "to.device"),
    ]
    .into_iter()
    .unzip();
    let faults = enqueue(&mut store, items).await.faults;
    assert_eq!(Vec::from_iter(faults.iter().map(|fault| &*fault.field)), fields);

    let sent = single(enqueue(&mut store, vec![with_deadline(2)]).await.results);
    let notice = single(take(&store).await);
    let from = Some(device("ann", 1));
    let expected = v1::MissedDeadline { message_id: id(2), from, note: "why".into() };
    assert_eq!((&notice.user[..], notice.deadline), (&b"bob"[..], Some(expected)));
    assert_eq!(notice.expired_at_ms, sent.enqueued_at_ms + 1);
    assert_eq!(single(store.fetch(device("bob", 1)).await.messages).kind(), Kind::Content);

    let name =
        v1::ValueRef { user: notice.user, namespace: DEADLINE_NAMESPACE.into(), key: notice.key };
    let get = v1::GetValuesRequest { keys: vec![name], ..Default::default() };
    let refusal = ValueServiceClient::new(store.channel.clone()).get(get).await.unwrap_err();
    assert_error(&refusal, Code::InvalidArgument, "RESERVED_NAMESPACE", false);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn by_http_the_answer_has_the_real_expiry_and_reveals_no_block() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    let plain = json!({"to": "bob", "text": "hi", "ttl_ms": 90 * DAY_MS});
    let sent = shop.request("POST", MESSAGES, &plain.to_string()).await.json;
    assert_valid("SentMessage", &sent);
    let stored = single(store.fetch(device("bob", 1)).await.messages);
    assert_eq!(sent["expires_at_ms"], stored.enqueued_at_ms + 30 * DAY_MS);

    let block = json!({"pairs": [{"user": "bob", "action": "block", "other": "pest"}]});
    assert_eq!(shop.request("POST", "/v1/access", &block.to_string()).await.status, 200);
    let mut answers = Vec::new();
    for from in ["pest", "pest", "friend", "friend"] {
        let message = json!({
            "to": "bob", "from": from, "text": "hi", "id": "1", "ack_within_ms": 1, "note": from,
        });
        assert_valid("SendMessage", &message);
        let mut sent = shop.request("POST", MESSAGES, &message.to_string()).await.json;
        assert_eq!(sent["expires_at_ms"].is_null(), sent["duplicate"]);
        let expires_at_ms = sent["expires_at_ms"].take().as_u64();
        assert!(expires_at_ms.is_none_or(|at_ms| at_ms >= stored.expires_at_ms));
        answers.push(sent);
    }
    assert_eq!(answers[..2], answers[2..]);
    assert_eq!(single(take(&store).await).deadline.unwrap().note, "friend");

    for (mut fields, reason) in [
        (json!({"ack_within_ms": 0}), "INVALID_DEADLINE"),
        (json!({"ack_within_ms": 30 * DAY_MS + 1}), "INVALID_DEADLINE"),
        (json!({"note": ""}), "INVALID_DEADLINE"),
        (json!({"ack_within_ms": 1, "note": "x".repeat(1_025)}), "TEXT_LENGTH"),
        (json!({"ack_within_ms": 1, "note": "", "note_base64": ""}), "AMBIGUOUS_FIELDS"),
    ] {
        fields["to"] = "bob".into();
        fields["text"] = "hi".into();
        let refusal = shop.expect_refusal("POST", MESSAGES, &fields.to_string()).await;
        assert_eq!(refusal, (400, reason.to_owned()));
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_worker_only_deadlines_are_refused_until_their_notices_are_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings: StoreConfig = config(dir.path());
    settings.limits.value_memory_bytes_max = 1 << 20;
    let mut store = start_configured(settings).await.unwrap();
    store.server.ready().await;
    let (shop, _) = create_back_end(&store, &[]).await;
    let large = |number| Item { note: vec![0; 1_024].into(), ..with_deadline(number) };
    let mut numbers = 0..1_000;
    let refused = loop {
        let response = enqueue(&mut store, vec![large(numbers.next().expect("a refusal"))]).await;
        if response.results[0].status() == ItemStatus::Invalid {
            break response;
        }
    };
    assert_eq!(refused.results[0].deadline_refusal(), DeadlineRefusal::NoMemory);
    assert!(refused.faults[0].message.contains("take and acknowledge"), "{refused:?}");

    let urgent = r#"{"to": "bob", "text": "hi", "ack_within_ms": 1}"#;
    let refusal = shop.expect_refusal("POST", MESSAGES, urgent).await;
    assert_eq!(refusal, (409, "TOO_MANY_DEADLINES".to_owned()));
    assert_eq!(shop.request("POST", MESSAGES, r#"{"to": "bob", "text": "hi"}"#).await.status, 200);
    take(&store).await;
    assert_eq!(shop.request("POST", MESSAGES, urgent).await.status, 200);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn before_the_upgrade_a_deadline_is_refused_with_that_advice() {
    let new = Formats::OF_THIS_BUILD;
    let old = Formats { newest: FORMAT_OLDEST_SERVED, ..new };
    let mut nodes = TestStores::start_with_formats([new, new, old]).await;
    let store = &mut nodes.stores[0];
    let response = enqueue(store, vec![with_deadline(1)]).await;
    assert_eq!(response.results[0].deadline_refusal(), DeadlineRefusal::FormatTooOld);
    assert!(response.faults[0].message.contains("cluster upgrade"), "{response:?}");

    let (shop, _) = create_back_end(store, &[]).await;
    let message = r#"{"to": "bob", "text": "hi", "ack_within_ms": 1}"#;
    let refusal = shop.expect_refusal("POST", MESSAGES, message).await;
    assert_eq!(refusal, (409, "FORMAT_TOO_OLD".to_owned()));

    let addresses = [address(&store.server, "store-grpc").to_string()];
    let directory = Client::connect(&addresses, ClientOptions::default()).unwrap().directory();
    let options = SendOptions::new().ack_within(Duration::from_secs(1));
    let error = directory.send_with(("ann", 1), 1, "bob", "hi", options).await.unwrap_err();
    assert!(
        matches!(&error, DirectoryError::Rejected { reason, .. } if reason == "FORMAT_TOO_OLD")
    );
    assert!(error.to_string().contains("cluster upgrade"), "{error}");
    assert_eq!(directory.devices("bob").await.unwrap()[0].waiting_messages, 0);
    nodes.shutdown().await;
}

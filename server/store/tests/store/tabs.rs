//! Shared connections by plain gRPC.

use std::time::SystemTime;

use switchboard_api::v1::{self, ItemStatus, claim_response::TabRefusal, register_request::Kind};
use switchboard_engine::internal::Formats;
use switchboard_store::StoreConfig;

use crate::{
    harness::{TestStore, config, device, member_config, message, single, start, start_configured},
    repeated_calls::claim_of_bob,
    values::connect,
};

async fn claim_tab(
    store: &mut TestStore,
    mut request: v1::ClaimRequest,
    device_number: u32,
    tab_number: u32,
) -> (ItemStatus, TabRefusal) {
    request.items[0].device = Some(device("bob", device_number));
    request.items[0].tab_number = tab_number;
    let result = single(store.sessions.claim(request).await.unwrap().into_inner().results);
    (result.status(), result.tab_refusal())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tab_is_a_device_with_the_number_of_its_claim_and_needs_no_wake_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    store.enqueue(message("alice", "bob", 1, b"waits")).await;
    let accepted = (ItemStatus::Ok, TabRefusal::Unspecified);
    let invalid = (ItemStatus::Invalid, TabRefusal::Unspecified);
    for (connection_id, device_number, tab_number, expected) in [
        (1, 0, 700, accepted),
        (1, 0, 700, accepted),
        (2, 0, 700, (ItemStatus::Invalid, TabRefusal::NumberTaken)),
        (3, 1, 701, invalid),
        (4, 0, 1, invalid),
        (5, 0, 65_536, invalid),
    ] {
        let request = claim_of_bob(gateway, connection_id);
        assert_eq!(claim_tab(&mut store, request, device_number, tab_number).await, expected);
    }
    assert_eq!(store.locate(b"bob").await.devices, [1, 700]);
    assert_eq!(store.fetch(device("bob", 700)).await.messages.len(), 1);
    let primary = v1::stat_request::Item { device: Some(device("bob", 1)), with_push_token: true };
    assert!(single(connect(&store).stat(vec![primary]).await.unwrap()).connected);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_resumes_the_tab_of_a_dead_gateway_and_no_other_device() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let dead = store.register("one", Kind::Gateway).await;
    claim_tab(&mut store, claim_of_bob(dead, 1), 0, 700).await;
    let gateway = store.register("one", Kind::Gateway).await;
    store.claim(gateway, device("bob", 2), 1).await;
    store.enqueue(message("alice", "bob", 1, b"waits")).await;
    let resumed = (ItemStatus::Ok, TabRefusal::Unspecified);
    let gone = (ItemStatus::Invalid, TabRefusal::NotResumable);
    let invalid = (ItemStatus::Invalid, TabRefusal::Unspecified);
    for (connection_id, tab_number, resumed_tab_number, expected) in [
        (2, 0, 700, resumed),
        (2, 0, 700, resumed),
        (3, 0, 701, gone),
        (4, 0, 2, gone),
        (5, 0, 1, invalid),
        (6, 701, 700, invalid),
    ] {
        let mut request = claim_of_bob(gateway, connection_id);
        request.items[0].resumed_tab_number = resumed_tab_number;
        assert_eq!(claim_tab(&mut store, request, 0, tab_number).await, expected);
    }
    assert_eq!(store.fetch(device("bob", 700)).await.messages.len(), 1);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn before_the_upgrade_to_format_11_a_connection_says_that_it_is_not_resumed() {
    let dir = tempfile::tempdir().unwrap();
    let formats = Formats { newest: 10, ..Formats::OF_THIS_BUILD };
    let store = start_configured(StoreConfig { formats, ..config(dir.path()) }).await.unwrap();
    let gateway = connect(&store).directory().gateway("own").await.unwrap();
    let old = gateway.connect_shared("bob", SystemTime::now()).await.unwrap();
    let new = gateway.resume_shared("bob", old.device().device, SystemTime::now()).await.unwrap();
    assert!(!new.is_resumed() && new.device() != old.device());
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_does_not_know_the_format_refuses_no_tab_for_good() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start_configured(member_config(dir.path(), 4)).await.unwrap();
    let mut request = claim_of_bob((1, 1), 1);
    request.items[0].device = Some(device("bob", 0));
    request.items[0].tab_number = 700;
    match store.sessions.claim(request).await {
        Ok(answer) => {
            assert_eq!(single(answer.into_inner().results).status(), ItemStatus::Unavailable)
        }
        Err(status) => assert_eq!(status.code(), tonic::Code::Unavailable),
    }
    store.server.shutdown().await;
}

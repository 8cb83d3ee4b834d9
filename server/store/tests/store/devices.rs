//! Devices that are new, revoked or removed, through gRPC.

use std::{sync::Arc, time::Duration};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use prost::Message as _;
use switchboard_api::{
    signed_list::{ListContent, ListedDevice, SignedList},
    v1::{
        self, ItemStatus, claim_request, key_service_client::KeyServiceClient,
        register_request::Kind, release_request, user_service_client::UserServiceClient,
    },
};
use switchboard_engine::ManualClock;
use tonic::Code;

use crate::harness::{TestStore, device, message, single, start, start_at};
use crate::retries::{retry_unavailable, wait_for, wait_until};

/// Logs a device of Bob in and out. The gateway is new, because the test may have moved the clock.
async fn log_in(store: &mut TestStore, number: u32, token_issued_at_ms: u64) -> ItemStatus {
    let (gateway_id, incarnation) = store.register("one", Kind::Gateway).await;
    let device = Some(device("bob", number));
    let item = claim_request::Item { device: device.clone(), token_issued_at_ms, ..<_>::default() };
    let request = v1::ClaimRequest { items: vec![item], gateway_id, incarnation };
    let claimed = wait_for("a final result", async || {
        let response =
            retry_unavailable(async || store.sessions.claim(request.clone()).await).await;
        let result = single(response.into_inner().results);
        (result.status() != ItemStatus::Unavailable).then_some(result)
    })
    .await;
    let items = vec![release_request::Item { device, epoch: claimed.epoch }];
    let release = v1::ReleaseRequest { items, ..Default::default() };
    retry_unavailable(async || store.sessions.release(release.clone()).await).await;
    claimed.status()
}

/// Sends a message to device 1 of a user. Returns whether a new device 2 gets it.
async fn reaches_new_device(store: &mut TestStore, user: &str) -> bool {
    let mut item = message("app", user, 1, b"open");
    item.to = Some(device(user, 1));
    let request = v1::EnqueueRequest { items: vec![item] };
    wait_until("the message is stored", async || {
        let sent = retry_unavailable(async || store.mailboxes.enqueue(request.clone()).await).await;
        single(sent.into_inner().results).status() != ItemStatus::Unavailable
    })
    .await;
    let gateway = store.register("one", Kind::Gateway).await;
    store.claim(gateway, device(user, 2), 1).await;
    !store.fetch(device(user, 2)).await.messages.is_empty()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_for_one_device_reaches_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    assert!(!reaches_new_device(&mut store, "home").await);
    assert_eq!(store.fetch(device("home", 1)).await.messages.len(), 1);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_login_stays_out_after_a_month() {
    const ISSUED_AT_MS: u64 = 1_800_000_000_000;
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(ISSUED_AT_MS + 1_000));
    let mut store = start_at(dir.path(), clock.clone()).await;
    assert_eq!(log_in(&mut store, 1, ISSUED_AT_MS).await, ItemStatus::Ok);
    let mut users = UserServiceClient::new(store.channel.clone());
    let revocation = v1::RevokeRequest { devices: vec![device("bob", 0)], ..Default::default() };
    let revoked = single(users.revoke(revocation).await.unwrap().into_inner().results);
    store.server.shutdown().await;

    clock.advance(Duration::from_secs(31 * 24 * 3_600));
    let mut store = start_at(dir.path(), clock).await;
    assert_eq!(log_in(&mut store, 1, revoked.revoked_at_ms + 1).await, ItemStatus::Ok);
    let group = store.server.node().replicas.shard_for(b"bob").unwrap();
    assert_eq!(group.shard().revocation_count(), 0, "the revocation has left the table");
    drop(group);
    assert_eq!(log_in(&mut store, 1, ISSUED_AT_MS).await, ItemStatus::Fenced);
    store.server.shutdown().await;
}

/// A list of Bob's devices that follows the list of the previous version.
fn sign_list(key: &Ed25519KeyPair, version: u64, numbers: &[u32]) -> Option<v1::DeviceList> {
    let mut content = ListContent::default();
    content.user = "bob".into();
    content.version = version;
    for number in numbers {
        let mut listed = ListedDevice::default();
        listed.device = *number;
        content.devices.push(listed);
    }
    let mut signed = SignedList::default();
    signed.list = content.encode_to_vec();
    signed.user_key = key.public_key().as_ref().to_vec();
    signed.signature = key.sign(&signed.signed_bytes()).as_ref().to_vec();
    let signed = signed.encode_to_vec().into();
    Some(v1::DeviceList { version, signed, previous_version: version - 1 })
}

#[tokio::test(flavor = "multi_thread")]
async fn the_id_of_a_call_repeats_that_call_and_authorizes_no_other_removal() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let mut keys = KeyServiceClient::new(store.channel.clone());
    let user_key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let request_id = crate::harness::id(1);
    let publish = |version, numbers| v1::PublishKeysRequest {
        device: Some(device("bob", 1)),
        keys: Some(v1::DeviceKeys { one_time_keys: Vec::new(), fallback_key: "key".into() }),
        device_list: sign_list(&user_key, version, numbers),
        request_id: request_id.clone(),
        ..<_>::default()
    };
    let remove = |number, version, numbers| v1::RemoveDeviceRequest {
        device: Some(device("bob", number)),
        device_list: sign_list(&user_key, version, numbers),
        request_id: request_id.clone(),
    };
    for number in [2, 3] {
        assert_eq!(log_in(&mut store, number, 1).await, ItemStatus::Ok);
    }
    keys.publish(publish(1, &[1, 2, 3])).await.unwrap();
    for (request, expected) in [
        (remove(2, 1, &[1, 2, 3]), ItemStatus::Fenced),
        (remove(3, 2, &[1, 2]), ItemStatus::Ok),
        (remove(3, 2, &[1, 2]), ItemStatus::Ok),
        (remove(2, 2, &[1, 2]), ItemStatus::Fenced),
    ] {
        assert_eq!(keys.remove(request).await.unwrap().into_inner().status(), expected);
    }
    assert_eq!(store.locate(b"bob").await.devices, [1, 2]);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_user_who_removes_many_devices_needs_new_tokens_on_all() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let mut keys = KeyServiceClient::new(store.channel.clone());
    let user_key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let publish = v1::PublishKeysRequest {
        device: Some(device("bob", 1)),
        keys: Some(v1::DeviceKeys { one_time_keys: Vec::new(), fallback_key: "key".into() }),
        device_list: sign_list(&user_key, 1, &[1]),
        ..<_>::default()
    };
    keys.publish(publish).await.unwrap();
    let devices = (100..200).map(|number| device("bob", number)).collect();
    let by_operator = v1::RevokeRequest { devices, ..<_>::default() };
    UserServiceClient::new(store.channel.clone()).revoke(by_operator).await.unwrap();
    for removals in 1..=65 {
        let request = v1::RemoveDeviceRequest {
            device: Some(device("bob", 1 + removals)),
            device_list: sign_list(&user_key, (1 + removals).into(), &[1]),
            ..<_>::default()
        };
        assert_eq!(keys.remove(request).await.unwrap().into_inner().status(), ItemStatus::Ok);
        let expected = if removals <= 64 { ItemStatus::Ok } else { ItemStatus::Fenced };
        assert_eq!(log_in(&mut store, 1, 1).await, expected, "after {removals} removals");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_overtakes_the_keys_of_the_remaining_device_keeps_the_user_reachable() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let mut keys = KeyServiceClient::new(store.channel.clone());
    let user_key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let publish = |number, device_list| v1::PublishKeysRequest {
        device: Some(device("bob", number)),
        keys: Some(v1::DeviceKeys { one_time_keys: Vec::new(), fallback_key: "key".into() }),
        device_list,
        ..<_>::default()
    };
    let remove_first = |version| v1::RemoveDeviceRequest {
        device: Some(device("bob", 1)),
        device_list: sign_list(&user_key, version, &[2]),
        ..Default::default()
    };
    let read_list = v1::DevicesRequest { user: "bob".into() };
    assert_eq!(log_in(&mut store, 2, 1).await, ItemStatus::Ok);
    keys.publish(publish(1, sign_list(&user_key, 1, &[1, 2]))).await.unwrap();

    let refusal = keys.remove(remove_first(2)).await.unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable, "{refusal:?}");
    assert_eq!(log_in(&mut store, 1, 1).await, ItemStatus::Fenced, "the thief is out at once");
    let listed = keys.devices(read_list.clone()).await.unwrap().into_inner();
    assert_eq!(listed.device_list.unwrap().version, 2);

    keys.publish(publish(2, None)).await.unwrap();
    assert_eq!(keys.remove(remove_first(3)).await.unwrap().into_inner().status(), ItemStatus::Ok);
    let listed = keys.devices(read_list).await.unwrap().into_inner();
    assert_eq!(listed.device_list.unwrap().version, 3);
    assert_eq!(store.locate(b"bob").await.devices, [2]);
    store.server.shutdown().await;
}

//! Claiming, releasing, unregistering and locating devices.

use bytes::Bytes;
use switchboard_api::{
    NO_PUSH_TOKEN,
    limits::PUSH_TOKEN_BYTES_MAX,
    v1::{
        self, ItemStatus, Read, claim_request, register_request::Kind, release_request,
        unregister_request, user_service_client::UserServiceClient,
    },
};
use switchboard_engine::internal::Formats;
use switchboard_store::StoreConfig;

use crate::harness::{
    LONG_LEASE_MS, TestStore, assert_status, claim_with_token, config, device, forget_push_token,
    message, push_token, single, start, start_configured,
};
use crate::retries::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_claim_wins_and_a_stale_epoch_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let one = store.register("one", Kind::Gateway).await;
    let two = store.register("two", Kind::Gateway).await;
    let first = store.claim(one, device("bob", 1), 7).await;
    assert_eq!(first.replaced, None);
    let second = store.claim(two, device("bob", 1), 8).await;
    assert!(second.epoch > first.epoch);
    let replaced = second.replaced.expect("the first session ended");
    assert_eq!((replaced.gateway_id, replaced.connection_id), (one.0, 7));
    assert_eq!((replaced.epoch, replaced.device), (first.epoch, Some(device("bob", 1))));

    let sent = store.enqueue(message("alice", "bob", 1, b"x")).await;
    let stale = store.ack(device("bob", 1), first.epoch, sent.stored[0].seq).await;
    assert_status(stale.status, ItemStatus::Fenced);
    let release = async |store: &mut crate::harness::TestStore, epoch| {
        let item = release_request::Item { device: Some(device("bob", 1)), epoch };
        let request = v1::ReleaseRequest { items: vec![item], ..Default::default() };
        single(store.sessions.release(request).await.unwrap().into_inner().results).status
    };
    assert_status(release(&mut store, first.epoch).await, ItemStatus::Fenced);
    assert_eq!(store.locate(b"bob").await.sessions[0].epoch, second.epoch);
    assert_eq!(store.fetch(device("bob", 1)).await.messages.len(), 1);

    assert_status(release(&mut store, second.epoch).await, ItemStatus::Ok);
    assert!(store.locate(b"bob").await.sessions.is_empty());
    assert_status(release(&mut store, second.epoch).await, ItemStatus::Fenced);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_needs_a_live_gateway() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let chat = store.register("one", Kind::Chat).await;
    let old = store.register("one", Kind::Gateway).await;
    let new = store.register("one", Kind::Gateway).await;
    assert_eq!(old.0, new.0, "a name keeps its id");
    assert!(new.1 > old.1, "and gets a higher incarnation");
    for unknown in [(99, 1), (0, 0), old, (new.0, new.1 + 1), chat] {
        let claim = store.claim(unknown, device("bob", 1), 1).await;
        assert_status(claim.status, ItemStatus::UnknownGateway);
        assert_eq!(claim.epoch, 0);
    }
    assert!(store.locate(b"bob").await.sessions.is_empty());
    assert_status(store.claim(new, device("bob", 1), 1).await.status, ItemStatus::Ok);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sessions_of_an_ended_incarnation_are_hidden_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let one = store.register("one", Kind::Gateway).await;
    let two = store.register("two", Kind::Gateway).await;
    for n in 0..50 {
        let gateway = if n % 5 == 0 { two } else { one };
        store.claim(gateway, device(&format!("user-{n}"), 1), n).await;
    }
    let request = v1::DeregisterRequest { gateway_id: one.0, incarnation: one.1 };
    store.gateways.deregister(request).await.unwrap();
    for n in 0..50 {
        let user = format!("user-{n}");
        let expected = usize::from(n % 5 == 0);
        assert_eq!(store.locate(user.as_bytes()).await.sessions.len(), expected, "{user}");
        let sent = store.enqueue(message("alice", &user, n, b"x")).await;
        assert_eq!(sent.sessions.len(), expected, "{user}");
    }
    // Registering again ends the previous incarnation. Its sessions are no longer returned.
    store.register("two", Kind::Gateway).await;
    assert!(store.locate(b"user-0").await.sessions.is_empty());
    let three = store.register("three", Kind::Gateway).await;
    assert_eq!(store.claim(three, device("user-0", 1), 1).await.replaced, None);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locate_reads_as_fresh_as_asked_and_streams() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    let claim = store.claim(gateway, device("bob", 3), 7).await;
    let users: Vec<_> = ["bob", "nobody", ""].map(|u| Bytes::from_static(u.as_bytes())).into();
    for read in [Read::Local, Read::Lease, Read::Linearizable] {
        let request = v1::LocateRequest { users: users.clone(), read: read.into(), packed: false };
        let response = store.sessions.locate(request).await.unwrap().into_inner();
        let [bob, nobody, empty] = <[_; 3]>::try_from(response.results).unwrap();
        assert_eq!(bob.devices, [1, 3], "the primary device always exists");
        assert_eq!(bob.sessions.iter().map(|s| s.epoch).collect::<Vec<_>>(), [claim.epoch]);
        assert!(nobody.sessions.is_empty());
        assert_eq!(nobody.devices, [1]);
        assert_status(empty.status, ItemStatus::Invalid);
        if read != Read::Local {
            assert_eq!(response.staleness_ms, 0);
        }
    }
    let requests = (0..100).map(|id| {
        let request = v1::LocateRequest {
            users: users[..1].to_vec(),
            read: Read::Lease.into(),
            packed: false,
        };
        v1::LocateStreamRequest { id, request: Some(request) }
    });
    let stream = futures::stream::iter(requests.collect::<Vec<_>>());
    let mut answers = store.sessions.locate_stream(stream).await.unwrap().into_inner();
    let mut ids = Vec::new();
    while let Some(answer) = answers.message().await.unwrap() {
        let response = answer.response.unwrap().into_message().unwrap();
        assert_eq!(response.results[0].sessions[0].epoch, claim.epoch);
        ids.push(answer.id);
    }
    ids.sort_unstable();
    assert_eq!(ids, (0..100).collect::<Vec<_>>());
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unregister_removes_a_device_and_empties_the_primary() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    for number in [1, 2] {
        store.claim(gateway, device("bob", number), 1).await;
    }
    store.enqueue(message("alice", "bob", 1, b"x")).await;
    let items = [device("bob", 1), device("bob", 2), device("bob", 0)]
        .map(|device| unregister_request::Item { device: Some(device) });
    let request = v1::UnregisterRequest { items: items.into(), ..Default::default() };
    let results = store.sessions.unregister(request).await.unwrap().into_inner().results;
    assert_status(results[0].status, ItemStatus::Ok);
    assert_status(results[1].status, ItemStatus::Ok);
    assert_status(results[2].status, ItemStatus::Invalid);
    let located = store.locate(b"bob").await;
    assert_eq!((located.devices, located.sessions.len()), (vec![1], 0));
    assert!(store.fetch(device("bob", 1)).await.messages.is_empty());
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_is_claimed_even_if_its_push_token_cannot_be_stored() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    let longest = "t".repeat(PUSH_TOKEN_BYTES_MAX);
    assert_eq!(claim_with_token(&mut store, gateway, &longest).await, "");
    for invalid in [format!("{longest}t"), "a\nb".to_owned()] {
        assert!(claim_with_token(&mut store, gateway, &invalid).await.starts_with("`push_token`"));
        assert_eq!(push_token(&mut store).await, longest, "the previous token remains");
    }
    assert_eq!(forget_push_token(&mut store, "another").await, ItemStatus::Fenced);
    assert_eq!(push_token(&mut store).await, longest);
    assert_eq!(forget_push_token(&mut store, &longest).await, ItemStatus::Ok);
    assert_eq!(push_token(&mut store).await, "");
    claim_with_token(&mut store, gateway, "phone").await;
    assert_eq!(claim_with_token(&mut store, gateway, NO_PUSH_TOKEN).await, "");
    assert_eq!(push_token(&mut store).await, "");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_has_16_devices_at_most() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let (gateway_id, incarnation) = store.register("one", Kind::Gateway).await;
    let items = (1..=17).map(|number| claim_request::Item {
        device: Some(device("bob", number)),
        connection_id: number.into(),
        push_token: "token".to_owned(),
        ..claim_request::Item::default()
    });
    let request = v1::ClaimRequest { items: items.collect(), gateway_id, incarnation };
    let results = store.sessions.claim(request).await.unwrap().into_inner().results;
    for result in &results[..16] {
        assert_status(result.status, ItemStatus::Ok);
    }
    assert_status(results[16].status, ItemStatus::Invalid);
    assert_eq!(store.locate(b"bob").await.devices, (1..=16).collect::<Vec<_>>());
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_format_11_on_a_revoked_device_takes_no_other_number_and_no_tab() {
    for (newest, is_covered) in [(10, false), (11, true)] {
        let dir = tempfile::tempdir().unwrap();
        let formats = Formats { oldest: 1, newest };
        let config = StoreConfig { formats, lease_ms: LONG_LEASE_MS, ..config(dir.path()) };
        let mut store = start_configured(config).await.unwrap();
        let (gateway_id, incarnation) = store.register("one", Kind::Gateway).await;
        let mut users = UserServiceClient::new(store.channel.clone());
        let devices = vec![device("ann", 0), device("bob", 2)];
        let revoked = users.revoke(v1::RevokeRequest { devices, ..Default::default() }).await;
        let [ann, bob] = revoked.unwrap().into_inner().results.try_into().unwrap();
        assert!(ann.covers_tokens_without_device);
        assert_eq!(bob.covers_tokens_without_device, is_covered);

        let accepted = (ItemStatus::Ok, false);
        let for_others = if is_covered { (ItemStatus::Fenced, true) } else { accepted };
        for (number, tab_number, token_names_no_device, expected) in [
            (2, 0, true, (ItemStatus::Fenced, false)),
            (1, 0, true, for_others),
            (0, 700, true, for_others),
            (3, 0, false, accepted),
        ] {
            let item = claim_request::Item {
                device: Some(device("bob", number)),
                tab_number,
                token_issued_at_ms: bob.revoked_at_ms,
                token_names_no_device,
                ..Default::default()
            };
            let request = v1::ClaimRequest { items: vec![item], gateway_id, incarnation };
            let result = single(store.sessions.claim(request).await.unwrap().into_inner().results);
            assert_eq!((result.status(), result.is_other_device_revoked), expected, "{number}");
        }
        store.server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_refuses_older_tokens_and_an_erasure_removes_everything() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let mut users = UserServiceClient::new(store.channel.clone());
    let gateway = store.register("one", Kind::Gateway).await;
    let claim = async |store: &mut TestStore, number, token_issued_at_ms| {
        let device = Some(device("bob", number));
        let item = claim_request::Item { device, token_issued_at_ms, ..Default::default() };
        let (gateway_id, incarnation) = gateway;
        let request = v1::ClaimRequest { items: vec![item], gateway_id, incarnation };
        single(store.sessions.claim(request).await.unwrap().into_inner().results)
    };
    let devices = vec![device("bob", 2), device("", 1), device("bob", 65_536)];
    let results = users
        .revoke(v1::RevokeRequest { devices, ..Default::default() })
        .await
        .unwrap()
        .into_inner()
        .results;
    let statuses: Vec<_> = results.iter().map(|result| result.status()).collect();
    assert_eq!(statuses, [ItemStatus::Ok, ItemStatus::Invalid, ItemStatus::Invalid]);
    let revoked_at_ms = results[0].revoked_at_ms;
    assert_status(claim(&mut store, 2, revoked_at_ms).await.status, ItemStatus::Fenced);
    assert_status(claim(&mut store, 1, revoked_at_ms).await.status, ItemStatus::Ok);
    assert_status(claim(&mut store, 2, revoked_at_ms + 1).await.status, ItemStatus::Ok);
    store.enqueue(message("alice", "bob", 1, b"x")).await;

    // The gateway registers again. This ends its sessions, so no connection has to be closed.
    store.register("one", Kind::Gateway).await;
    let request =
        v1::EraseRequest { users: vec!["bob".into(), Bytes::new()], ..Default::default() };
    let results = users.erase(request).await.unwrap().into_inner().results;
    let erased = (results[0].status(), results[0].devices, results[0].messages);
    assert_eq!((erased, results[1].status()), ((ItemStatus::Ok, 2, 2), ItemStatus::Invalid));
    wait_until("the other device is gone", async || store.locate(b"bob").await.devices == [1])
        .await;
    assert!(store.fetch(device("bob", 1)).await.messages.is_empty());
    store.server.shutdown().await;
}

//! Watching sessions: events in order, resuming, and the end of an incarnation.

use bytes::Bytes;
use switchboard_api::v1::{
    self, DeviceRef, WatchRequest, register_request::Kind, release_request, watch_response::Change,
};
use tonic::{Code, Streaming};

use crate::harness::{TestStore, assert_error, device, start};

async fn watch(
    store: &mut TestStore,
    users: &[&str],
    gateway_id: u32,
    resume_version: u64,
) -> Streaming<v1::WatchResponse> {
    let users = users.iter().map(|user| Bytes::copy_from_slice(user.as_bytes())).collect();
    let request = WatchRequest { users, gateway_id, resume_version };
    store.sessions.watch(request).await.unwrap().into_inner()
}

/// The change, device, connection and version of the next event.
async fn next_event(
    events: &mut Streaming<v1::WatchResponse>,
) -> (Change, Option<DeviceRef>, u64, u64) {
    let event = events.message().await.unwrap().expect("the stream continues");
    let session = event.session.clone().unwrap_or_default();
    (event.change(), session.device, session.connection_id, event.version)
}

async fn release(store: &mut TestStore, device: DeviceRef, epoch: u64) {
    let items = vec![release_request::Item { device: Some(device), epoch }];
    store.sessions.release(v1::ReleaseRequest { items, ..Default::default() }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_users_resumes_at_its_last_version() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    let mut events = watch(&mut store, &["bob"], 0, 0).await;
    let (change, session, _, started) = next_event(&mut events).await;
    assert_eq!((change, session), (Change::Started, None));

    store.claim(gateway, device("carol", 1), 5).await;
    store.claim(gateway, device("bob", 1), 6).await;
    let (change, who, connection, first) = next_event(&mut events).await;
    assert_eq!((change, who, connection), (Change::Claimed, Some(device("bob", 1)), 6));
    assert!(first > started);
    let newer = store.claim(gateway, device("bob", 1), 7).await;
    assert_eq!(next_event(&mut events).await.0, Change::Released);
    let (change, _, connection, _) = next_event(&mut events).await;
    assert_eq!((change, connection), (Change::Claimed, 7));
    drop(events);
    release(&mut store, device("bob", 1), newer.epoch).await;

    let mut events = watch(&mut store, &["bob"], 0, first).await;
    let (change, _, _, version) = next_event(&mut events).await;
    assert_eq!((change, version), (Change::Started, first));
    // The claim of connection 7 is left out if the session was already released when the watch
    // began.
    loop {
        let (change, _, connection, version) = next_event(&mut events).await;
        assert!(version > first);
        if (change, connection) == (Change::Released, 7) {
            break;
        }
    }
    // If the version is too old, the watch continues at the latest version.
    let mut events = watch(&mut store, &["bob"], 0, 1).await;
    assert_eq!(next_event(&mut events).await.0, Change::Started);
    assert_eq!(next_event(&mut events).await.0, Change::Compacted);
    store.claim(gateway, device("bob", 1), 9).await;
    let (change, _, connection, _) = next_event(&mut events).await;
    assert_eq!((change, connection), (Change::Claimed, 9));

    store.server.shutdown().await;
    assert_error(&events.message().await.unwrap_err(), Code::Unavailable, "STOPPING", true);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_an_incarnation_expires_its_watched_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let one = store.register("one", Kind::Gateway).await;
    let two = store.register("two", Kind::Gateway).await;
    store.claim(one, device("bob", 1), 1).await;
    store.claim(two, device("carol", 1), 2).await;
    let mut by_user = watch(&mut store, &["bob", "carol"], 0, 0).await;
    let mut by_gateway = watch(&mut store, &[], one.0, 0).await;
    let (.., started) = next_event(&mut by_user).await;
    assert_eq!(next_event(&mut by_gateway).await.0, Change::Started);
    store.claim(one, device("bob", 2), 3).await;
    assert_eq!(next_event(&mut by_user).await.1, Some(device("bob", 2)));
    assert_eq!(next_event(&mut by_gateway).await.1, Some(device("bob", 2)));

    let request = v1::DeregisterRequest { gateway_id: one.0, incarnation: one.1 };
    store.gateways.deregister(request).await.unwrap();
    for number in [1, 2] {
        let (change, who, ..) = next_event(&mut by_user).await;
        assert_eq!((change, who), (Change::Expired, Some(device("bob", number))));
    }
    let event = by_gateway.message().await.unwrap().unwrap();
    assert_eq!(event.change(), Change::Expired);
    let session = event.session.unwrap();
    assert_eq!(session.device, None, "all sessions of the incarnation, in one event");
    assert_eq!((session.gateway_id, session.incarnation), one);

    // A watch cannot resume across the end of an incarnation, because that incarnation's sessions
    // may have been removed.
    let mut resumed = watch(&mut store, &["bob"], 0, started).await;
    assert_eq!(next_event(&mut resumed).await.0, Change::Started);
    assert_eq!(next_event(&mut resumed).await.0, Change::Compacted);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_or_too_large_watch_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let error = store.sessions.watch(WatchRequest::default()).await.unwrap_err();
    assert_error(&error, Code::InvalidArgument, "EMPTY_LIST", false);
    let users = vec![Bytes::from_static(b"bob"); 1_025];
    let request = WatchRequest { users, ..WatchRequest::default() };
    let error = store.sessions.watch(request).await.unwrap_err();
    assert_error(&error, Code::InvalidArgument, "TOO_MANY_ITEMS", false);
    let request = WatchRequest { users: vec![Bytes::new()], ..WatchRequest::default() };
    let error = store.sessions.watch(request).await.unwrap_err();
    assert_error(&error, Code::InvalidArgument, "USER_LENGTH", false);
    store.server.shutdown().await;
}

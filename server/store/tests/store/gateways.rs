//! Registering, listing and watching gateway and chat processes, and their leases.

use std::{sync::Arc, time::Duration};

use switchboard_api::v1::{self, ItemStatus, register_request::Kind};
use switchboard_engine::ManualClock;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

use crate::harness::{
    TestStore, assert_error, assert_status, config, device, start, start_at, start_configured,
};
use crate::retries::wait_for;

async fn next_list(lists: &mut Streaming<v1::WatchGatewaysResponse>) -> (u64, Vec<(u32, u64)>) {
    let list = lists.message().await.unwrap().expect("the stream continues");
    (list.version, list.gateways.iter().map(|g| (g.gateway_id, g.incarnation)).collect())
}

async fn list_processes(
    store: &mut TestStore,
    kind: Kind,
    include_ended: bool,
) -> Vec<v1::GatewayInfo> {
    let request = v1::ListRequest { kind: kind.into(), include_ended };
    store.gateways.list(request).await.unwrap().into_inner().gateways
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_are_listed_by_kind_and_renew_their_leases() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start_configured(config(dir.path())).await.unwrap();
    let one = store.register("one", Kind::Gateway).await;
    let chat = store.register("one", Kind::Chat).await;
    assert_ne!(one.0, chat.0, "a gateway and a chat process with the same name have different ids");

    let (requests, receiver) = mpsc::channel(4);
    let stream = ReceiverStream::new(receiver);
    let mut answers = store.gateways.keep_alive(stream).await.unwrap().into_inner();
    let renewal = |(gateway_id, incarnation): (u32, u64), connections| v1::KeepAliveRequest {
        gateway_id,
        incarnation,
        connections,
        load: 0.25,
        alarms: vec!["é".repeat(512)],
        alarm_names: vec!["own".to_owned()],
        refusing_alarm_names: vec!["own".to_owned()],
    };
    requests.send(renewal(one, 42)).await.unwrap();
    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!(answer.lease_ms_left, 10_000);
    assert!(answer.reconnect_budget_per_s > 0 && answer.store_time_ms > 0);
    // An unknown incarnation has no lease.
    requests.send(renewal((one.0, one.1 + 1), 0)).await.unwrap();
    assert_eq!(answers.message().await.unwrap().unwrap().lease_ms_left, 0);

    let gateways = list_processes(&mut store, Kind::Gateway, false).await;
    assert_eq!(gateways.len(), 1);
    let info = &gateways[0];
    assert_eq!((info.gateway_id, info.incarnation, info.live), (one.0, one.1, true));
    assert_eq!((info.name.as_str(), info.address.as_str()), ("one", "127.0.0.1:1"));
    assert_eq!((info.connections, info.load), (42, 0.25));
    assert_eq!(info.alarms, ["é".repeat(256)], "a long alarm is shortened");
    assert_eq!([&info.alarm_names, &info.refusing_alarm_names], [&["own"]; 2]);
    assert!(info.lease_ms_left <= 10_000 && info.registered_at_ms > 0);
    assert_eq!(list_processes(&mut store, Kind::Chat, false).await[0].gateway_id, chat.0);

    let request = v1::DeregisterRequest { gateway_id: one.0, incarnation: one.1 };
    store.gateways.deregister(request).await.unwrap();
    requests.send(renewal(one, 1)).await.unwrap();
    assert_eq!(answers.message().await.unwrap().unwrap().lease_ms_left, 0);
    assert!(list_processes(&mut store, Kind::Gateway, false).await.is_empty());
    let ended = list_processes(&mut store, Kind::Gateway, true).await;
    assert_eq!((ended.len(), ended[0].live, ended[0].lease_ms_left), (1, false, 0));

    let request = v1::DeregisterRequest { gateway_id: 99, incarnation: 1 };
    let error = store.gateways.deregister(request).await.unwrap_err();
    assert_error(&error, Code::NotFound, "UNKNOWN_GATEWAY", false);
    drop(requests);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_sends_the_whole_list_at_first_and_after_each_change() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let request = v1::WatchGatewaysRequest { kind: Kind::Gateway.into(), accepts_changes: false };
    let mut lists = store.gateways.watch(request).await.unwrap().into_inner();
    assert_eq!(next_list(&mut lists).await.1, []);
    let one = store.register("one", Kind::Gateway).await;
    let (first, who) = next_list(&mut lists).await;
    assert_eq!(who, [one]);
    store.register("other kind", Kind::Chat).await;
    let two = store.register("two", Kind::Gateway).await;
    let (second, who) = next_list(&mut lists).await;
    assert_eq!(who, [one, two]);
    assert!(second > first);
    let again = store.register("one", Kind::Gateway).await;
    assert_eq!(next_list(&mut lists).await.1, [again, two]);
    let request = v1::DeregisterRequest { gateway_id: two.0, incarnation: two.1 };
    store.gateways.deregister(request).await.unwrap();
    assert_eq!(next_list(&mut lists).await.1, [again]);

    store.server.shutdown().await;
    assert_error(&lists.message().await.unwrap_err(), Code::Unavailable, "STOPPING", true);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_lease_hides_the_sessions_of_its_gateway() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1_700_000_000_000));
    let mut store = start_at(dir.path(), clock.clone()).await;
    let one = store.register("one", Kind::Gateway).await;
    let two = store.register("two", Kind::Gateway).await;
    assert_status(store.claim(one, device("bob", 1), 7).await.status, ItemStatus::Ok);
    assert_status(store.claim(two, device("carol", 1), 8).await.status, ItemStatus::Ok);
    let request = v1::WatchGatewaysRequest { kind: Kind::Gateway.into(), accepts_changes: false };
    let mut lists = store.gateways.watch(request).await.unwrap().into_inner();
    assert_eq!(next_list(&mut lists).await.1, [one, two]);

    let (requests, receiver) = mpsc::channel(4);
    let stream = ReceiverStream::new(receiver);
    let mut answers = store.gateways.keep_alive(stream).await.unwrap().into_inner();
    let renewal = |(gateway_id, incarnation)| v1::KeepAliveRequest {
        gateway_id,
        incarnation,
        ..v1::KeepAliveRequest::default()
    };
    clock.advance(Duration::from_secs(6));
    requests.send(renewal(two)).await.unwrap();
    assert_eq!(answers.message().await.unwrap().unwrap().lease_ms_left, 10_000);
    clock.advance(Duration::from_secs(6));
    // After 12 s the lease of the first gateway has expired. The second one renewed its lease after
    // 6 s.
    assert_eq!(next_list(&mut lists).await.1, [two]);
    assert!(store.locate(b"bob").await.sessions.is_empty());
    assert_eq!(store.locate(b"carol").await.sessions.len(), 1);
    requests.send(renewal(one)).await.unwrap();
    assert_eq!(answers.message().await.unwrap().unwrap().lease_ms_left, 0);
    assert_status(store.claim(one, device("bob", 1), 9).await.status, ItemStatus::UnknownGateway);
    drop(requests);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_survive_a_night_in_which_the_machine_slept() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1_700_000_000_000));
    let mut store = start_at(dir.path(), clock.clone()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    clock.advance(Duration::from_secs(8 * 3600));
    wait_for("a check of the leases", async || {
        let listed = list_processes(&mut store, Kind::Gateway, true).await.remove(0);
        assert!(listed.live, "{listed:?}");
        (listed.lease_ms_left > 0).then_some(())
    })
    .await;
    assert_status(store.claim(gateway, device("bob", 1), 7).await.status, ItemStatus::Ok);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_of_many_processes_gets_only_the_one_that_has_changed() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1 << 41));
    let mut store = start_at(dir.path(), clock).await;
    for n in 0..100 {
        store.register(&format!("gateway-{n}"), Kind::Gateway).await;
    }
    let request = v1::WatchGatewaysRequest { accepts_changes: true, ..Default::default() };
    let mut lists = store.gateways.watch(request).await.unwrap().into_inner();
    let mut next = async || {
        let list = lists.message().await.unwrap().unwrap();
        (list.is_change, list.gateways.len(), list.ended_ids)
    };
    assert_eq!(next().await, (false, 100, vec![]));
    let (gateway_id, incarnation) = store.register("gateway-7", Kind::Gateway).await;
    assert_eq!(next().await, (true, 1, vec![]));
    store.gateways.deregister(v1::DeregisterRequest { gateway_id, incarnation }).await.unwrap();
    assert_eq!(next().await, (true, 0, vec![gateway_id]));
    store.server.shutdown().await;
}

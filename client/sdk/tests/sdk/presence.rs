//! What the watches and look-ups of the directory ask of a node.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use switchboard_api::v1::{
    DeviceRef, GatewayInfo, WatchPresenceResponse, claim_request, register_request::Kind,
    watch_presence_response::EndedGateway,
};
use switchboard_harness::TIMEOUT;
use switchboard_sdk::{Client, ClientOptions, DirectoryError, directory::PresenceWatch};
use tokio::time::{sleep, timeout};

use crate::fake_store::FakeStore;

const GATEWAY_ID: u32 = 7;

/// Without a heartbeat, a stream lasts for `stall_timeout`.
async fn start(stall_timeout: Duration) -> (FakeStore, Client) {
    let store = FakeStore::start().await;
    name_gateway(&store, "edge");
    let mut options = ClientOptions::default().with_deadline(TIMEOUT);
    options.stall_timeout = stall_timeout;
    options.keep_alive_timeout = TIMEOUT;
    let client = Client::connect(&store.addresses(), options).unwrap();
    client.ready(TIMEOUT).await.unwrap();
    (store, client)
}

fn name_gateway(store: &FakeStore, name: &str) {
    let name = name.to_owned();
    let kind = Kind::Gateway.into();
    let gateway = GatewayInfo { gateway_id: GATEWAY_ID, name, kind, ..Default::default() };
    store.shared.change_gateways(|stored| stored.gateways = vec![gateway]);
}

async fn log_in(client: &Client, user: &str) {
    let device = Some(DeviceRef { user: user.to_owned().into(), device: 1 });
    let item = claim_request::Item { device, ..Default::default() };
    client.claim(GATEWAY_ID, 1, vec![item]).await.unwrap();
}

fn tell(store: &FakeStore, news: WatchPresenceResponse) {
    store.shared.watches.presence_streams.lock().last().unwrap().send(news).unwrap();
}

/// Such as `bob at edge`, or `bob` while he is offline.
async fn next_report(watch: &mut PresenceWatch) -> String {
    let presence = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
    let gateways = presence.sessions.iter().map(|session| format!(" at {}", session.gateway));
    presence.user.escape_ascii().to_string() + &gateways.collect::<String>()
}

async fn wait_until(condition: &str, is_met: impl Fn() -> bool) {
    let met = async {
        while !is_met() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, met).await.expect(condition);
}

#[tokio::test]
async fn watches_share_one_stream_and_one_look_up_for_each_change() {
    let (store, client) = start(TIMEOUT).await;
    let directory = client.directory();
    let counters = &store.shared.watches;
    let mut watches = Vec::new();
    for _ in 0..100 {
        let mut watch = directory.watch(["ann", "bob"]).await.unwrap();
        assert_eq!([next_report(&mut watch).await, next_report(&mut watch).await], ["ann", "bob"]);
        watches.push(watch);
    }
    counters.located_users.store(0, Relaxed);

    for _ in 0..60 {
        tell(&store, WatchPresenceResponse::default());
    }
    log_in(&client, "bob").await;
    tell(&store, WatchPresenceResponse { changed_users: vec!["bob".into()], ..Default::default() });
    for watch in &mut watches {
        assert_eq!(next_report(watch).await, "bob at edge");
    }
    assert_eq!(counters.located_users.load(Relaxed), 1, "heartbeats cause no look-up");

    // This store goes on showing the session, like a leader that has not heard of the end yet.
    let ended_gateways = vec![EndedGateway { gateway_id: GATEWAY_ID, incarnation: 1 }];
    tell(&store, WatchPresenceResponse { ended_gateways, ..Default::default() });
    assert_eq!(next_report(&mut watches[0]).await, "bob");
    assert_eq!(counters.located_users.load(Relaxed), 2, "only the gateway's users are located");
    assert_eq!(counters.presence_streams.lock().len(), 1);
    assert_eq!(counters.gateway_lists.load(Relaxed), 0, "the answers have the names");

    drop(watches);
    tell(&store, WatchPresenceResponse::default());
    wait_until("the stream is closed", || counters.presence_streams.lock()[0].is_closed()).await;
}

#[tokio::test]
async fn a_first_report_is_fresh_although_the_stream_lags_and_a_gap_is_closed() {
    let (store, client) = start(TIMEOUT).await;
    let directory = client.directory();
    let mut first = directory.watch(["ann", "bob"]).await.unwrap();
    assert_eq!([next_report(&mut first).await, next_report(&mut first).await], ["ann", "bob"]);
    log_in(&client, "ann").await;
    log_in(&client, "bob").await;
    let mut second = directory.watch(["bob"]).await.unwrap();
    assert_eq!(next_report(&mut second).await, "bob at edge");
    assert_eq!(next_report(&mut first).await, "bob at edge");

    tell(&store, WatchPresenceResponse { has_gap: true, ..Default::default() });
    assert_eq!(next_report(&mut first).await, "ann at edge");
}

#[tokio::test]
async fn a_silent_stream_is_replaced() {
    let (store, client) = start(Duration::from_secs(1)).await;
    let mut watch = client.directory().watch(["bob"]).await.unwrap();
    assert_eq!(next_report(&mut watch).await, "bob");
    log_in(&client, "bob").await;
    assert_eq!(next_report(&mut watch).await, "bob at edge");
    assert!(store.shared.watches.presence_streams.lock().len() > 1);
}

#[tokio::test]
async fn a_watch_whose_users_find_no_room_at_a_node_fails_and_goes_on_later() {
    let (store, client) = start(TIMEOUT).await;
    let mut watch = client.directory().watch(["bob"]).await.unwrap();
    assert_eq!(next_report(&mut watch).await, "bob");
    let refused_users = vec!["bob".into()];
    tell(&store, WatchPresenceResponse { refused_users, users_max: 9, ..Default::default() });
    let error = watch.next().await.unwrap_err();
    assert!(matches!(error, DirectoryError::TooManyWatchedUsers { users_max: 9 }), "{error}");

    log_in(&client, "bob").await;
    let send_heartbeats = async {
        loop {
            tell(&store, WatchPresenceResponse::default());
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        report = next_report(&mut watch) => assert_eq!(report, "bob at edge"),
        () = send_heartbeats => {}
    }
}

#[tokio::test]
async fn a_look_up_names_the_gateway_that_has_the_id_now_as_after_a_restore() {
    for omits_names in [false, true] {
        let (store, client) = start(TIMEOUT).await;
        store.shared.watches.omits_names.store(omits_names, Relaxed);
        let directory = client.directory();
        log_in(&client, "bob").await;
        for name in ["edge", "restored"] {
            name_gateway(&store, name);
            assert_eq!(&*directory.locate("bob").await.unwrap()[0].gateway, name);
        }
        assert_eq!(store.shared.watches.gateway_lists.load(Relaxed) > 0, omits_names);
    }
}

#[tokio::test]
async fn a_look_up_that_is_not_polled_while_it_asks_for_names_delays_no_other() {
    let (store, client) = start(TIMEOUT).await;
    store.shared.watches.omits_names.store(true, Relaxed);
    let directory = client.directory();
    log_in(&client, "bob").await;
    let lists = &store.shared.watches.gateway_lists;
    for polls in 1..=3 {
        let mut abandoned = Box::pin(directory.locate("bob"));
        for _ in 0..polls {
            if futures::poll!(&mut abandoned).is_ready() {
                break;
            }
            let sessions = timeout(TIMEOUT, directory.locate("bob")).await.unwrap().unwrap();
            assert_eq!(&*sessions[0].gateway, "edge");
        }
    }
    assert!(lists.load(Relaxed) > 0);
}

//! Tabs that reconnect.

use std::time::{Duration, SystemTime};

use switchboard_replicated::directory::{Connection, ConnectionEnd, Gateway};

use super::{Setup, connect, in_time, open_tab, receive, receive_text, tabs::notify};

async fn resume(gateway: &Gateway, user: &str, tab: u16) -> Connection {
    gateway.resume_shared(user, tab, SystemTime::now()).await.unwrap()
}

async fn open_and_close(gateway: &Gateway, user: &str) -> u16 {
    let tab = open_tab(gateway, user).await;
    let number = tab.device().device;
    tab.close().await.unwrap();
    number
}

pub(super) async fn check_slow_browser_misses_nothing_beside_a_fast_one(setup: &Setup) {
    let fast = open_tab(&setup.east, "slow-bob").await;
    let slow = open_tab(&setup.east, "slow-bob").await;
    assert!(!slow.is_resumed());
    let number = slow.device().device;
    notify(setup, 1, "slow-bob", "acknowledged").await;
    notify(setup, 2, "slow-bob", "unacknowledged").await;
    slow.ack(&receive(&slow).await).await.unwrap();
    slow.close().await.unwrap();
    notify(setup, 3, "slow-bob", "while away").await;
    for _ in 0..3 {
        fast.ack(&receive(&fast).await).await.unwrap();
    }
    assert_eq!(setup.back_end().locate("slow-bob").await.unwrap().len(), 1);

    let slow = resume(&setup.west, "slow-bob", number).await;
    assert_eq!((slow.is_resumed(), slow.device().device), (true, number));
    notify(setup, 4, "slow-bob", "new").await;
    for expected in ["unacknowledged", "while away", "new"] {
        assert_eq!(receive_text(&slow).await, expected);
    }
}

pub(super) async fn check_resuming_replaces_an_open_connection(setup: &Setup) {
    let old = open_tab(&setup.east, "over-bob").await;
    notify(setup, 1, "over-bob", "waits").await;
    let new = resume(&setup.west, "over-bob", old.device().device).await;
    assert!(new.is_resumed() && new.epoch() > old.epoch());
    assert_eq!(in_time(old.ended()).await, ConnectionEnd::Replaced);
    old.close().await.unwrap();
    assert_eq!(receive_text(&new).await, "waits");
    assert_eq!(setup.back_end().locate("over-bob").await.unwrap().len(), 1);
}

pub(super) async fn check_tab_outlives_its_gateway(setup: &Setup) {
    let gateway = setup.directories[0].gateway("deployed").await.unwrap();
    let tab = open_tab(&gateway, "deploy-bob").await;
    gateway.close().await.unwrap();
    notify(setup, 1, "deploy-bob", "during the deploy").await;
    let resumed = resume(&setup.west, "deploy-bob", tab.device().device).await;
    assert!(resumed.is_resumed());
    assert_eq!(receive_text(&resumed).await, "during the deploy");
}

pub(super) async fn check_unknown_tab_gives_a_new_one(setup: &Setup) {
    let of_ann = open_and_close(&setup.east, "foreign-ann").await;
    notify(setup, 1, "foreign-ann", "for ann").await;
    let phone = connect(&setup.east, "foreign-bob").await;
    let app = setup.east.connect(("foreign-bob", 2), SystemTime::now()).await.unwrap();
    notify(setup, 2, "foreign-bob", "for bob").await;
    for number in [of_ann, 0, 1, 2, 3] {
        let tab = resume(&setup.west, "foreign-bob", number).await;
        assert!(!tab.is_resumed() && tab.device().device != number, "{number}");
        assert_eq!(receive_text(&tab).await, "for bob");
    }
    assert_eq!((phone.end_reason(), app.end_reason()), (None, None));
}

pub(super) async fn check_revoked_tab_is_not_resumed(setup: &Setup) {
    let number = open_and_close(&setup.east, "thief-bob").await;
    let revoked_at = setup.back_end().revoke("thief-bob").await.unwrap();
    let refused = setup.east.resume_shared("thief-bob", number, revoked_at).await;
    assert!(refused.unwrap_err().to_string().contains("revoked"));
    let new_login = revoked_at + Duration::from_millis(1);
    let tab = setup.east.resume_shared("thief-bob", number, new_login).await.unwrap();
    assert!(!tab.is_resumed());
}

//! Shared connections.

use std::time::{Duration, SystemTime};

use futures::{FutureExt as _, future::try_join_all};
use switchboard_replicated::{
    DirectoryError,
    directory::{ConnectionEnd, SYSTEM_USER},
};

use super::{Setup, connect, in_time, open_tab, receive, receive_text};
use crate::copies::wait_until;

pub(super) async fn notify(setup: &Setup, id: u128, user: &str, text: &str) {
    let outcome = setup.back_end().send((SYSTEM_USER, 1), id, user, text).await.unwrap();
    assert_eq!(outcome.full_mailboxes, [0; 0]);
}

/// The number of each device, and its waiting messages.
pub(super) async fn list_mailboxes(setup: &Setup, user: &str) -> Vec<(u16, u64)> {
    let devices = setup.back_end().devices(user).await.unwrap();
    devices.iter().map(|status| (status.device.device, status.waiting_messages)).collect()
}

pub(super) async fn check_each_tab_gets_every_message(setup: &Setup) {
    notify(setup, 1, "tabs-bob", "waits").await;
    let east = open_tab(&setup.east, "tabs-bob").await;
    let west = open_tab(&setup.west, "tabs-bob").await;
    east.ack(&receive(&east).await).await.unwrap();
    setup.back_end().send((SYSTEM_USER, 1), 2, ("tabs-bob", 1), "new").await.unwrap();
    assert_eq!(receive_text(&east).await, "new");
    assert_eq!(receive_text(&west).await, "waits");
    assert_eq!(receive_text(&west).await, "new");

    let later = open_tab(&setup.west, "tabs-bob").await;
    assert_eq!(receive_text(&later).await, "new", "an acknowledged message does not come again");
    assert_eq!(setup.back_end().locate("tabs-bob").await.unwrap().len(), 3);
    assert!(setup.back_end().devices("tabs-bob").await.unwrap()[0].is_connected);
    let to_tab = setup.back_end().send((SYSTEM_USER, 1), 3, east.device().clone(), "").await;
    assert!(matches!(to_tab, Err(DirectoryError::UnknownDevice { .. })));
}

pub(super) async fn check_tab_beside_an_exclusive_connection(setup: &Setup) {
    let tab = open_tab(&setup.east, "beside-bob").await;
    let phone = connect(&setup.west, "beside-bob").await;
    notify(setup, 1, "beside-bob", "for both").await;
    tab.ack(&receive(&tab).await).await.unwrap();
    assert_eq!(receive_text(&phone).await, "for both");
    assert_eq!(list_mailboxes(setup, "beside-bob").await, [(1, 1), (tab.device().device, 0)]);
    assert_eq!((tab.end_reason(), phone.end_reason()), (None, None));
}

pub(super) async fn check_tab_sends_as_device_1(setup: &Setup) {
    let first = open_tab(&setup.east, "as-ann").await;
    assert!(!first.send(1, "as-bob", "once").await.unwrap().is_repeat);
    let reloaded = open_tab(&setup.west, "as-ann").await;
    assert!(reloaded.send(1, "as-bob", "once").await.unwrap().is_repeat);
    assert_eq!(receive(&connect(&setup.east, "as-bob").await).await.sender().device, 1);
}

pub(super) async fn check_tabs_are_revoked_together(setup: &Setup) {
    for user in ["gone-by-number", "gone-as-device-1", "gone-removed", "gone-erased"] {
        let issued_at = SystemTime::now() - Duration::from_secs(60);
        let tabs = [open_tab(&setup.east, user).await, open_tab(&setup.west, user).await];
        let one_tab = tabs[0].device().clone();
        match user {
            "gone-by-number" => setup.back_end().revoke(one_tab).await.map(drop),
            "gone-as-device-1" => setup.back_end().revoke((user, 1)).await.map(drop),
            "gone-removed" => setup.back_end().remove_device(one_tab).await,
            _ => setup.back_end().erase(user).await,
        }
        .unwrap();
        for tab in &tabs {
            assert_eq!(in_time(tab.ended()).await, ConnectionEnd::Revoked, "{user}");
        }
        let again = setup.east.connect_shared(user, issued_at).await;
        assert!(matches!(again, Err(DirectoryError::LoginRevoked { .. })), "{user}");
        assert_eq!(list_mailboxes(setup, user).await, [(1, 0)]);
    }
}

pub(super) async fn check_oldest_tab_makes_room(setup: &Setup) {
    let mut tabs = Vec::new();
    for _ in 0..16 {
        tabs.push(open_tab(&setup.east, "room-bob").await);
    }
    assert_eq!(in_time(tabs[0].ended()).await, ConnectionEnd::Replaced);
    assert!(tabs[1..].iter().all(|tab| tab.end_reason().is_none()));
    for number in 2..=16 {
        setup.west.connect(("room-bob", number), SystemTime::now()).await.unwrap();
        assert_eq!(in_time(tabs[usize::from(number) - 1].ended()).await, ConnectionEnd::Replaced);
    }
    let refused = setup.east.connect_shared("room-bob", SystemTime::now()).await;
    assert!(matches!(refused, Err(DirectoryError::TooManyDevices { .. })));
}

pub(super) async fn check_ended_tabs_are_not_listed(setup: &Setup) {
    notify(setup, 1, "left-bob", "waits").await;
    open_tab(&setup.east, "left-bob").await.close().await.unwrap();
    drop(open_tab(&setup.east, "left-bob").await);
    drop(setup.east.connect_shared("left-bob", SystemTime::now()).now_or_never());
    let gateway = setup.directories[0].gateway("left").await.unwrap();
    let _tab = open_tab(&gateway, "left-bob").await;
    gateway.close().await.unwrap();
    wait_until("only device 1 is left", async || {
        list_mailboxes(setup, "left-bob").await == [(1, 1)]
    })
    .await;
}

pub(super) async fn check_stalled_tab_ends(setup: &Setup) {
    const MAILBOX_MESSAGES_MAX: u128 = 10_000;
    let stalled = open_tab(&setup.east, "stalled-bob").await;
    let send = |id| setup.back_end().send((SYSTEM_USER, 1), id, "stalled-bob", "");
    try_join_all((0..MAILBOX_MESSAGES_MAX).map(send)).await.unwrap();
    let reader = open_tab(&setup.west, "stalled-bob").await;
    reader.ack(&receive(&reader).await).await.unwrap();
    notify(setup, MAILBOX_MESSAGES_MAX, "stalled-bob", "one too many for the stalled tab").await;
    assert_eq!(in_time(stalled.ended()).await, ConnectionEnd::Released);
    assert_eq!(reader.end_reason(), None);
}

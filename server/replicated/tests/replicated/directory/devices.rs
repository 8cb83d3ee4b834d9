//! Which devices a user has, and which of them get a message.

use std::time::{Duration, SystemTime};

use switchboard_replicated::{
    DirectoryError,
    directory::{ConnectionEnd, SYSTEM_USER},
};

use super::{
    Setup, assert_nothing_waits, connect, in_time, open_tab, receive, receive_text, tabs::notify,
};

/// The number of each device, whether it is connected, and how many messages wait for it.
async fn list(setup: &Setup, user: &str) -> Vec<(u16, bool, u64)> {
    let devices = setup.back_end().devices(user).await.unwrap();
    devices.iter().map(|it| (it.device.device, it.is_connected, it.waiting_messages)).collect()
}

pub(super) async fn check_message_for_one_device(setup: &Setup) {
    connect(&setup.east, "one-home").await.close().await.unwrap();
    let app = connect(&setup.east, "one-app").await;
    app.send(1, ("one-home", 1), "open the door").await.unwrap();
    app.send(2, "one-home", "welcome").await.unwrap();
    setup.back_end().send((SYSTEM_USER, 1), 3, ("one-home", 1), "code 4711").await.unwrap();

    let lamp = setup.west.connect(("one-home", 2), SystemTime::now()).await.unwrap();
    assert_eq!(receive_text(&lamp).await, "welcome");
    assert_nothing_waits(setup.back_end(), &lamp).await;
    let lock = connect(&setup.west, "one-home").await;
    for expected in ["open the door", "welcome", "code 4711"] {
        assert_eq!(receive_text(&lock).await, expected);
    }
}

pub(super) async fn check_user_who_has_only_the_app(setup: &Setup) {
    let app = setup.east.connect(("app-bob", 2), SystemTime::now()).await.unwrap();
    notify(setup, 1, "app-bob", "for the app").await;
    app.ack(&receive(&app).await).await.unwrap();
    assert_eq!(list(setup, "app-bob").await, [(1, false, 0), (2, true, 0)]);

    open_tab(&setup.west, "app-bob").await.close().await.unwrap();
    notify(setup, 2, "app-bob", "for the site too").await;
    assert_eq!(list(setup, "app-bob").await, [(1, false, 1), (2, true, 1)]);

    connect(&setup.west, "app-ann").await.close().await.unwrap();
    let _app = setup.east.connect(("app-ann", 2), SystemTime::now()).await.unwrap();
    notify(setup, 3, "app-ann", "for the device that came first too").await;
    assert_eq!(list(setup, "app-ann").await, [(1, false, 1), (2, true, 1)]);
}

pub(super) async fn check_list(setup: &Setup) {
    let unknown = setup.back_end().devices("list-bob").await.unwrap();
    assert_eq!((unknown.len(), unknown[0].last_seen), (1, None));
    let connect = |number| setup.east.connect(("list-bob", number), SystemTime::now());
    connect(7).await.unwrap().close().await.unwrap();
    let _laptop = connect(3).await.unwrap();
    let sender = &setup.directories[0];
    sender.send((SYSTEM_USER, 1), 0, "list-bob", "").await.unwrap();
    // The list comes from another node than the one that took the message.
    for count in 1..20 {
        sender.send((SYSTEM_USER, 1), count.into(), ("list-bob", 7), "").await.unwrap();
        let expected = [(1, false, 0), (3, true, 1), (7, false, 1 + count)];
        assert_eq!(list(setup, "list-bob").await, expected);
    }
    assert!(setup.back_end().devices("list-bob").await.unwrap()[2].last_seen.is_some());
    let refused = setup.back_end().devices("").await;
    assert!(matches!(refused, Err(DirectoryError::InvalidUser { .. })), "{refused:?}");
}

pub(super) async fn check_removal(setup: &Setup) {
    let issued_at = SystemTime::now() - Duration::from_secs(60);
    let connect = |number| setup.east.connect(("remove-bob", number), issued_at);
    let mut connections = Vec::new();
    for number in 1..=16 {
        connections.push(connect(number).await.unwrap());
    }
    setup.back_end().send((SYSTEM_USER, 1), 1, "remove-bob", "").await.unwrap();
    assert!(matches!(connect(17).await, Err(DirectoryError::TooManyDevices { .. })));

    for _ in 0..2 {
        setup.back_end().remove_device(("remove-bob", 2)).await.unwrap();
    }
    assert_eq!(in_time(connections[1].ended()).await, ConnectionEnd::Revoked);
    assert_eq!(connections[2].end_reason(), None);
    assert!(matches!(connect(2).await, Err(DirectoryError::LoginRevoked { .. })));
    let to_removed = setup.back_end().send((SYSTEM_USER, 1), 2, ("remove-bob", 2), "").await;
    assert!(matches!(to_removed, Err(DirectoryError::UnknownDevice { .. })));
    connect(17).await.unwrap();

    setup.back_end().remove_device(("remove-bob", 1)).await.unwrap();
    assert_eq!(list(setup, "remove-bob").await[..2], [(1, false, 0), (3, true, 1)]);
    let all = setup.back_end().remove_device(("remove-bob", 0)).await;
    assert!(matches!(all, Err(DirectoryError::InvalidDevice { .. })), "{all:?}");
}

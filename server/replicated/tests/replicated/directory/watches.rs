//! Many watches, and watches whose users change.

use std::time::SystemTime;

use futures::{FutureExt as _, future::try_join_all};
use switchboard_replicated::{DirectoryError, directory::PresenceWatch};

use super::{Setup, connect, in_time, next_presence};

/// Such as `bob at east`, or `bob` while he is offline.
async fn next_report(watch: &mut PresenceWatch) -> String {
    let (user, gateways) = next_presence(watch).await;
    gateways.iter().fold(user, |report, gateway| format!("{report} at {gateway}"))
}

pub(super) async fn check_empty_watch(setup: &Setup) {
    let mut watch = setup.back_end().watch([""; 0]).await.unwrap();
    watch.set_users(["empty-ann"]).await.unwrap();
    assert_eq!(next_report(&mut watch).await, "empty-ann");
    watch.set_users([""; 0]).await.unwrap();
    let _ann = connect(&setup.east, "empty-ann").await;
    watch.set_users(["empty-bob"]).await.unwrap();
    assert_eq!(next_report(&mut watch).await, "empty-bob");
}

pub(super) async fn check_changed_users(setup: &Setup) {
    let _carol = connect(&setup.east, "set-carol").await;
    let mut watch = setup.back_end().watch(["set-ann", "set-bob"]).await.unwrap();
    assert_eq!(next_report(&mut watch).await, "set-ann");
    watch.set_users(["set-ann", "set-carol"]).await.unwrap();
    assert_eq!(next_report(&mut watch).await, "set-carol at east");

    let refused = watch.set_users((0..1_025).map(|it| it.to_string())).await;
    assert!(matches!(refused, Err(DirectoryError::InvalidWatchSize { users: 1_025 })));
    assert!(matches!(watch.set_users([""]).await, Err(DirectoryError::InvalidUser { .. })));
    if watch.set_users(["set-ann", "set-carol", "set-dave"]).now_or_never().is_some() {
        watch.set_users(["set-ann", "set-carol"]).await.unwrap();
    }
    let _dave = connect(&setup.west, "set-dave").await;
    let _bob = connect(&setup.west, "set-bob").await;
    let _ann = connect(&setup.west, "set-ann").await;
    assert_eq!(next_report(&mut watch).await, "set-ann at west");

    watch.set_users(["set-bob"]).await.unwrap();
    assert_eq!(next_report(&mut watch).await, "set-bob at west");
    watch.set_users(["set-ann"]).await.unwrap();
    assert_eq!(next_report(&mut watch).await, "set-ann at west", "a user that returns is new");
    setup.back_end().erase("set-ann").await.unwrap();
    assert_eq!(next_report(&mut watch).await, "set-ann");
}

pub(super) async fn check_more_watches_than_a_connection_has_streams(setup: &Setup) {
    let directory = &setup.directories[0];
    let start = |number| directory.watch([format!("many-{number}"), "many-star".to_owned()]);
    let mut watches = try_join_all((0..10_000).map(start)).await.unwrap();
    let star = connect(&setup.east, "many-star").await;
    star.send(1, "many-0", "calls go on").await.unwrap();
    // Half of the watches are never read.
    for watch in watches.iter_mut().step_by(2) {
        while next_report(watch).await != "many-star at east" {}
    }
}

pub(super) async fn check_look_up_beside_an_abandoned_report(setup: &Setup) {
    let directory = &setup.directories[0];
    for polls in 1..=3 {
        let user = format!("abandon-{polls}");
        let gateway = directory.gateway(&user).await.unwrap();
        let mut watch = directory.watch([&user]).await.unwrap();
        assert_eq!(next_report(&mut watch).await, user);
        let _connection = gateway.connect((&user, 1), SystemTime::now()).await.unwrap();
        let mut report = None;
        for _ in 0..polls {
            report = report.or_else(|| watch.next().now_or_never());
            assert_eq!(*in_time(directory.locate(&user)).await.unwrap()[0].gateway, user);
        }
        if report.is_none() {
            assert_eq!(next_report(&mut watch).await, format!("{user} at {user}"));
        }
    }
}

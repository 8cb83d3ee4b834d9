//! Connections, presence, revocation and erasure.

use std::time::{Duration, SystemTime};

use futures::FutureExt as _;
use switchboard_replicated::{DirectoryError, directory::ConnectionEnd};

use super::{Setup, assert_nothing_waits, connect, in_time, next_presence, receive, receive_text};
use crate::copies::wait_until;

pub(super) async fn check_newest_connection_wins(setup: &Setup) {
    let old = connect(&setup.east, "newest-bob").await;
    setup.back_end().send(("newest-alice", 1), 1, "newest-bob", "hello").await.unwrap();
    let unconfirmed = receive(&old).await;
    let new = connect(&setup.west, "newest-bob").await;
    assert!(new.epoch() > old.epoch());

    let error = old.ack(&unconfirmed).await.unwrap_err();
    let reason = ConnectionEnd::Replaced;
    assert!(matches!(error, DirectoryError::ConnectionEnded { reason: it, .. } if it == reason));
    assert!(in_time(old.next()).await.unwrap().is_none());
    assert_eq!(in_time(old.ended()).await, reason);
    let error = old.send(1, "newest-alice", "late").await.unwrap_err();
    assert!(matches!(error, DirectoryError::ConnectionEnded { .. }), "{error}");
    old.close().await.unwrap();

    let sessions = setup.back_end().locate("newest-bob").await.unwrap();
    let [session] = &sessions[..] else { panic!("{sessions:?}") };
    assert_eq!((&*session.gateway, &session.device), ("west", new.device()));
    assert_eq!((session.epoch, session.incarnation), (new.epoch(), new.incarnation()));
    assert_eq!(receive_text(&new).await, "hello");
}

pub(super) async fn check_presence(setup: &Setup) {
    let report = |user: &str, gateways: &[&str]| {
        (user.to_owned(), gateways.iter().map(ToString::to_string).collect())
    };
    let ann = connect(&setup.east, "watch-ann").await;
    let mut watch = setup.back_end().watch(["watch-ann", "watch-bob", "watch-ann"]).await.unwrap();
    assert_eq!(next_presence(&mut watch).await, report("watch-ann", &["east"]));
    assert_eq!(next_presence(&mut watch).await, report("watch-bob", &[]));

    let _unwatched = connect(&setup.east, "watch-carol").await;
    let phone = connect(&setup.west, "watch-bob").await;
    assert_eq!(next_presence(&mut watch).await, report("watch-bob", &["west"]));
    assert!(watch.next().now_or_never().is_none());
    let _laptop = setup.east.connect(("watch-bob", 2), SystemTime::now()).await.unwrap();
    assert_eq!(next_presence(&mut watch).await, report("watch-bob", &["west", "east"]));
    drop(phone);
    assert_eq!(next_presence(&mut watch).await, report("watch-bob", &["east"]));
    ann.close().await.unwrap();
    assert_eq!(setup.back_end().locate("watch-ann").await.unwrap(), []);
    assert_eq!(next_presence(&mut watch).await, report("watch-ann", &[]));
}

pub(super) async fn check_dropped_connect(setup: &Setup) {
    let old = connect(&setup.west, "dropped-bob").await;
    let mut connecting = Box::pin(setup.east.connect(("dropped-bob", 1), SystemTime::now()));
    tokio::task::yield_now().await;
    // The claim is on its way, and nothing reads its answer.
    let early = futures::poll!(&mut connecting);
    assert_eq!(in_time(old.ended()).await, ConnectionEnd::Replaced);
    drop((early, connecting));
    let is_offline = async || setup.back_end().locate("dropped-bob").await.unwrap().is_empty();
    wait_until("the session is released", is_offline).await;
}

pub(super) async fn check_revocation(setup: &Setup) {
    let issued_at = SystemTime::now() - Duration::from_secs(60);
    let phone = setup.east.connect(("revoke-bob", 1), issued_at).await.unwrap();
    let laptop = setup.west.connect(("revoke-bob", 2), issued_at).await.unwrap();
    setup.back_end().send(("revoke-alice", 1), 1, "revoke-bob", "kept").await.unwrap();

    setup.back_end().revoke(("revoke-bob", 2)).await.unwrap();
    assert_ne!(in_time(laptop.ended()).await, ConnectionEnd::Replaced);
    assert!(laptop.next().await.unwrap().is_none(), "a waiting message is not handed out");
    assert_eq!(setup.back_end().locate("revoke-bob").await.unwrap().len(), 1);
    assert_eq!(receive_text(&phone).await, "kept");

    let revoked_at = setup.back_end().revoke("revoke-bob").await.unwrap();
    assert!(in_time(phone.next()).await.unwrap().is_none());
    for (number, issued_at) in [(1, issued_at), (2, revoked_at), (3, issued_at)] {
        let error = setup.east.connect(("revoke-bob", number), issued_at).await.unwrap_err();
        assert!(matches!(error, DirectoryError::LoginRevoked { .. }), "{error}");
    }
    assert_eq!(setup.back_end().locate("revoke-bob").await.unwrap(), []);
    let later = revoked_at + Duration::from_millis(1);
    let laptop = setup.east.connect(("revoke-bob", 2), later).await.unwrap();
    assert_eq!(receive_text(&laptop).await, "kept");
}

pub(super) async fn check_erasure(setup: &Setup) {
    let issued_at = SystemTime::now() - Duration::from_secs(60);
    let laptop = setup.west.connect(("erase-bob", 2), issued_at).await.unwrap();
    setup.back_end().send(("erase-alice", 1), 1, "erase-bob", "secret").await.unwrap();
    setup.back_end().erase("erase-bob").await.unwrap();
    in_time(laptop.ended()).await;
    assert_eq!(setup.back_end().locate("erase-bob").await.unwrap(), []);
    let error = setup.west.connect(("erase-bob", 2), issued_at).await.unwrap_err();
    assert!(matches!(error, DirectoryError::LoginRevoked { .. }), "{error}");
    let send = setup.back_end().send(("erase-alice", 1), 2, ("erase-bob", 2), "");
    assert!(matches!(send.await, Err(DirectoryError::UnknownDevice { .. })));

    let later = SystemTime::now() + Duration::from_secs(10);
    let phone = setup.east.connect(("erase-bob", 1), later).await.unwrap();
    assert_nothing_waits(setup.back_end(), &phone).await;
}

pub(super) async fn check_end_of_gateway(setup: &Setup) {
    let directory = &setup.directories[0];
    let gateway = directory.gateway("brief").await.unwrap();
    let error = directory.gateway("brief").await.unwrap_err();
    assert!(matches!(error, DirectoryError::GatewayNameInUse { .. }), "{error}");
    let bob = connect(&gateway, "end-bob").await;
    let mut watch = setup.back_end().watch(["end-bob"]).await.unwrap();
    assert_eq!(next_presence(&mut watch).await.1, ["brief"]);

    let clone = gateway.clone();
    assert!(clone.has_lease());
    gateway.close().await.unwrap();
    assert!(!clone.has_lease());
    assert_eq!(bob.end_reason(), Some(ConnectionEnd::Closed));
    assert!(next_presence(&mut watch).await.1.is_empty());
    let refused = clone.connect(("end-bob", 1), SystemTime::now()).await;
    assert!(matches!(refused, Err(DirectoryError::Closed)));

    // A connection keeps its gateway registered.
    let bob = connect(&directory.gateway("brief").await.unwrap(), "end-bob").await;
    assert_nothing_waits(setup.back_end(), &bob).await;
    assert_eq!(next_presence(&mut watch).await.1, ["brief"]);
    drop(bob);
    assert!(next_presence(&mut watch).await.1.is_empty());
}

//! Each refusal has its own error, and changes nothing.

use std::time::{Duration, SystemTime};

use futures::future::join_all;
use switchboard_replicated::{
    AccessPolicy, DirectoryError,
    directory::{SYSTEM_USER, SenderRule},
};

use super::{Setup, assert_nothing_waits, connect, receive, receive_text};

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, DirectoryError>, text: &str) {
    let error = result.unwrap_err();
    assert!(error.to_string().contains(text), "{error}");
    assert!(!error.may_have_taken_effect(), "{error}");
}

pub(super) async fn check_bad_input(setup: &Setup) {
    let directory = setup.back_end();
    let now = SystemTime::now();
    let long = "x".repeat(65);
    let bob = connect(&setup.east, "bad-bob").await;
    for (user, text) in [("", "of 0 bytes"), (&long, "of 65 bytes"), (SYSTEM_USER, "reserved")] {
        assert_refused(setup.east.connect((user, 1), now).await, text);
        assert_refused(bob.send(1, user, "").await, text);
        assert_refused(directory.locate(user).await, text);
        assert_refused(directory.watch([user]).await, text);
        assert_refused(directory.revoke(user).await, text);
        assert_refused(directory.peek((user, 1), 0).await, text);
        assert_refused(directory.purge((user, 1)).await, text);
        assert_refused(directory.erase(user).await, text);
        assert_refused(directory.set_policy(user, AccessPolicy::Everybody).await, text);
        assert_refused(directory.set_sender_rule("bad-bob", user, SenderRule::Blocked).await, text);
    }
    assert_refused(directory.gateway("").await, "name of 0 bytes");
    assert_refused(directory.gateway(&long).await, "name of 65 bytes");
    assert_refused(setup.east.connect(("bad-bob", 0), now).await, "bad-bob/0");
    assert_refused(directory.send(("bad-ann", 0), 1, "bad-bob", "").await, "bad-ann/0");
    assert_refused(directory.peek(("bad-bob", 0), 0).await, "bad-bob/0");
    assert_refused(directory.purge(("bad-bob", 0)).await, "bad-bob/0");
    assert_refused(bob.send(1, "bad-bob", vec![0; 65_537]).await, "65537 bytes");
    assert_refused(bob.send_with_ttl(1, "bad-bob", "", Duration::ZERO).await, "ttl of 0");
    assert_refused(directory.watch((0..1_025).map(|it| it.to_string())).await, "1025 users");
    let own_rule = directory.set_sender_rule("bad-bob", "bad-bob", SenderRule::Blocked);
    assert_refused(own_rule.await, "another sender");
    let day = Duration::from_secs(24 * 3600);
    for issued_at in [SystemTime::UNIX_EPOCH, now - 31 * day, now + day] {
        assert_refused(setup.west.connect(("bad-bob", 1), issued_at).await, "last 30 days");
    }
    for token in ["\0", "a\nb", &"x".repeat(4_097)] {
        let login = setup.west.connect_with_push_token(("bad-bob", 1), now, token);
        assert_refused(login.await, "invalid push token");
    }
    assert_nothing_waits(directory, &bob).await;

    // Names are bytes, and errors escape them.
    let odd = b"\xff\x1b[2J\0";
    let connection = setup.east.connect((odd, u16::MAX), now).await.unwrap();
    assert_nothing_waits(directory, &connection).await;
    assert_refused(bob.send(1, (odd, 2), "").await, r"\xff\x1b[2J\x00/2");
}

pub(super) async fn check_foreign_acknowledgement(setup: &Setup) {
    let ann = connect(&setup.east, "foreign-ann").await;
    let bob = connect(&setup.east, "foreign-bob").await;
    ann.send(1, "foreign-bob", "for bob").await.unwrap();
    let message = receive(&bob).await;
    assert_refused(ann.ack(&message).await, "not handed out");
    let bob = connect(&setup.east, "foreign-bob").await;
    assert_eq!(receive_text(&bob).await, "for bob");
}

pub(super) async fn check_policies(setup: &Setup) {
    let directory = setup.back_end();
    let ann = connect(&setup.east, "policy-ann").await;
    let bob = connect(&setup.west, "policy-bob").await;
    let set_rule = async |rule| directory.set_sender_rule("policy-bob", "policy-ann", rule).await;
    let refusal = "policy-bob accepts no messages from policy-ann/1";

    directory.set_policy("policy-bob", AccessPolicy::AllowedOnly).await.unwrap();
    assert_refused(ann.send(1, "policy-bob", "").await, refusal);
    assert_refused(directory.send(("policy-ann", 1), 1, "policy-bob", "").await, refusal);
    assert_nothing_waits(directory, &bob).await;
    set_rule(SenderRule::Allowed).await.unwrap();
    ann.send(1, "policy-bob", "allowed").await.unwrap();
    assert_eq!(receive_text(&bob).await, "allowed");

    directory.set_policy("policy-bob", AccessPolicy::Unset).await.unwrap();
    set_rule(SenderRule::Forbidden).await.unwrap();
    assert_refused(ann.send(2, "policy-bob", "").await, refusal);
    set_rule(SenderRule::Blocked).await.unwrap();
    ann.send(3, "policy-bob", "discarded").await.unwrap();
    set_rule(SenderRule::Unset).await.unwrap();
    ann.send(4, "policy-bob", "again").await.unwrap();
    assert_eq!(receive_text(&bob).await, "again");
}

pub(super) async fn check_device_limit(setup: &Setup) {
    let connect = |number| setup.east.connect(("limit-bob", number), SystemTime::now());
    let devices = join_all((1..=16).map(connect)).await;
    assert!(devices.iter().all(Result::is_ok));
    assert_refused(connect(17).await, "limit-bob/17 would be one device too many");
    assert_eq!(setup.back_end().locate("limit-bob").await.unwrap().len(), 16);
}

pub(super) async fn check_full_mailbox(setup: &Setup) {
    let _phone = setup.east.connect(("full-bob", 1), SystemTime::now()).await.unwrap();
    let laptop = setup.west.connect(("full-bob", 2), SystemTime::now()).await.unwrap();
    let send = |id| setup.back_end().send((SYSTEM_USER, 1), id, ("full-bob", 2), "");
    assert!(join_all((0..10_000).map(send)).await.iter().all(Result::is_ok));
    assert_refused(send(10_000).await, "the mailbox of full-bob/2 is full");
    let to_both = setup.back_end().send((SYSTEM_USER, 1), 10_001, "full-bob", "").await;
    assert_eq!(to_both.unwrap().full_mailboxes, [2]);

    laptop.ack(&receive(&laptop).await).await.unwrap();
    send(10_000).await.unwrap();
}

//! A message is encrypted once. Every device that it is for can read it, and no other device can.

use std::collections::BTreeMap;

use crate::keyrings::{User, connect, encrypt_and_decrypt, header, restart, text};
use switchboard_api::limits::BODY_BYTES_MAX;
use switchboard_core::{
    Content, ContentKind, Keyring, OpenError, SealError, SessionError, is_envelope, limits,
};

fn alice_and_bob() -> (Keyring, Keyring) {
    let mut alice = Keyring::new(1);
    let mut bob = Keyring::new(1);
    connect(&mut alice, "bob", &mut bob);
    (alice, bob)
}

#[test]
fn every_device_of_both_users_reads_a_message() {
    let mut alice = User::new(3);
    let mut bob = User::new(3);
    let [sender, others @ ..] = &mut alice.devices[..] else { unreachable!() };
    others.iter_mut().for_each(|device| connect(sender, "alice", device));
    bob.devices.iter_mut().for_each(|device| connect(sender, "bob", device));
    let own = alice.identities();
    let recipients = bob.identities();
    let sender = &mut alice.devices[0];
    let header = header(1, "alice", 1);
    let body = sender.seal(&header, &text("hello", "bob"), &recipients, &own).unwrap();
    let from = sender.identity();
    for device in &mut bob.devices {
        assert_eq!(device.open(&header, &body, &from, b"bob").unwrap(), text("hello", "bob"));
    }
    for device in &mut alice.devices[1..] {
        assert_eq!(device.open(&header, &body, &from, b"alice").unwrap(), text("hello", "bob"));
    }
    let stranger = Keyring::new(4).open(&header, &body, &from, b"bob");
    assert_eq!(stranger, Err(OpenError::NotForThisDevice));
    assert!(!body.windows(5).any(|bytes| bytes == b"hello"));
}

#[test]
fn the_longest_message_fits_into_a_body_for_the_maximum_number_of_devices() {
    let devices_max = limits::DEVICES_PER_USER_MAX as u16;
    let mut alice = User::new(devices_max);
    let mut bob = User::new(devices_max);
    let [sender, others @ ..] = &mut alice.devices[..] else { unreachable!() };
    others.iter_mut().for_each(|device| connect(sender, "alice", device));
    bob.devices.iter_mut().for_each(|device| connect(sender, "bob", device));
    let own = alice.identities();
    let recipients = bob.identities();
    let kind = ContentKind::Data(vec![7; limits::MESSAGE_BYTES_MAX]);
    let content = Content { repeats: Some([1; 16]), ..Content::new("bob", u64::MAX, kind) };
    let sealed = alice.devices[0].seal(&header(1, "alice", 1), &content, &recipients, &own);
    let length = sealed.unwrap().len();
    assert!(length <= BODY_BYTES_MAX, "{length} bytes");
}

#[test]
fn a_message_to_oneself_reaches_the_other_devices() {
    let mut alice = User::new(2);
    let devices = alice.identities();
    let [phone, laptop] = &mut alice.devices[..] else { unreachable!() };
    connect(phone, "alice", laptop);
    let header = header(1, "alice", 1);
    let body = phone.seal(&header, &text("note", "alice"), &devices, &devices).unwrap();
    let read = laptop.open(&header, &body, &phone.identity(), b"alice").unwrap();
    assert_eq!(read, text("note", "alice"));
}

#[test]
fn messages_arrive_in_any_order_and_once() {
    let (mut alice, mut bob) = alice_and_bob();
    let mut bodies: Vec<_> = (0..20)
        .map(|id| {
            let content = text(&id.to_string(), "bob");
            let header = header(id, "alice", 1);
            (id, alice.seal(&header, &content, &[bob.identity()], &[]).unwrap())
        })
        .collect();
    bodies.reverse();
    for (id, body) in &bodies {
        let header = header(*id, "alice", 1);
        let read = bob.open(&header, body, &alice.identity(), b"bob").unwrap();
        assert_eq!(read, text(&id.to_string(), "bob"));
    }
    for (id, body) in &bodies {
        let header = header(*id, "alice", 1);
        let again = bob.open(&header, body, &alice.identity(), b"bob");
        assert_eq!(again, Err(OpenError::Repeated));
    }
}

#[test]
fn devices_that_write_first_at_the_same_moment_understand_each_other() {
    let (mut alice, mut bob) = alice_and_bob();
    connect(&mut bob, "alice", &mut alice);
    let to_bob = header(1, "alice", 1);
    let to_alice = header(2, "bob", 1);
    for _ in 0..10 {
        let first = alice.seal(&to_bob, &text("a", "bob"), &[bob.identity()], &[]).unwrap();
        let second = bob.seal(&to_alice, &text("b", "alice"), &[alice.identity()], &[]).unwrap();
        assert_eq!(bob.open(&to_bob, &first, &alice.identity(), b"bob"), Ok(text("a", "bob")));
        let read = alice.open(&to_alice, &second, &bob.identity(), b"alice");
        assert_eq!(read, Ok(text("b", "alice")));
    }
}

#[test]
fn a_restarted_device_continues_its_sessions() {
    let (mut alice, mut bob) = alice_and_bob();
    let mut stored_alice = BTreeMap::new();
    let mut stored_bob = BTreeMap::new();
    for id in 0..10 {
        let content = text(&format!("message {id}"), "bob");
        assert_eq!(encrypt_and_decrypt(&mut alice, &mut bob, id, &content), Ok(content));
        restart(&mut alice, &mut stored_alice);
        restart(&mut bob, &mut stored_bob);
    }
    assert_eq!(stored_bob.len(), 2, "one record for the device, one for its peer");
    assert!(alice.take_changes().is_empty(), "nothing has changed since");
}

#[test]
fn a_changed_message_is_refused_and_the_true_one_still_accepted() {
    let (mut alice, mut bob) = alice_and_bob();
    let header_1 = header(1, "alice", 1);
    for _ in 0..2 {
        let content = text("pay 10 to carol", "bob");
        let body = alice.seal(&header_1, &content, &[bob.identity()], &[]).unwrap();
        let from = alice.identity();
        for position in 0..body.len() {
            let mut changed = body.clone();
            changed[position] ^= 1;
            let read = bob.open(&header_1, &changed, &from, b"bob");
            assert!(read.is_err(), "byte {position} changed, and read as {read:?}");
        }
        for other in [header(2, "alice", 1), header(1, "alice", 2)] {
            assert_eq!(bob.open(&other, &body, &from, b"bob"), Err(OpenError::Forged));
        }
        let other_recipient = bob.open(&header_1, &body, &from, b"carol");
        assert_eq!(other_recipient, Err(OpenError::Forged));
        assert_eq!(bob.open(&header_1, &body, &from, b"bob"), Ok(content));
    }
}

#[test]
fn a_message_of_another_sender_is_refused() {
    let (mut alice, mut bob) = alice_and_bob();
    let other = Keyring::new(1);
    let header = header(1, "alice", 1);
    let body = alice.seal(&header, &text("hi", "bob"), &[bob.identity()], &[]).unwrap();
    let read = bob.open(&header, &body, &other.identity(), b"bob");
    assert_eq!(read, Err(OpenError::OtherDevice));
}

#[test]
fn text_and_protobuf_messages_are_never_envelopes() {
    let (mut alice, mut bob) = alice_and_bob();
    let header = header(1, "alice", 1);
    let from = alice.identity();
    // The third one is a protobuf message whose field 1 is the number 1.
    for body in [&b""[..], b"hello", b"\x08\x01", b"\xff\xd8\xff\xe0 a photo", &[0xff; 100]] {
        assert!(!is_envelope(body), "{body:?}");
        assert_eq!(bob.open(&header, body, &from, b"bob"), Err(OpenError::NotAnEnvelope));
    }
    let mut body = alice.seal(&header, &text("hi", "bob"), &[bob.identity()], &[]).unwrap();
    assert!(is_envelope(&body) && body.starts_with(b"\xffSBE\x01"));
    assert_eq!(bob.open(&header, &body[..20], &from, b"bob"), Err(OpenError::Forged));
    body[4] = 2;
    let newer = Err(OpenError::Version { version: 2 });
    assert!(is_envelope(&body) && bob.open(&header, &body, &from, b"bob") == newer);
}

#[test]
fn a_device_that_lost_its_sessions_says_so_and_a_new_session_heals() {
    let (mut alice, mut bob) = alice_and_bob();
    let content = text("hello", "bob");
    assert_eq!(encrypt_and_decrypt(&mut alice, &mut bob, 1, &content), Ok(content.clone()));
    // Bob answers, so that Alice's later messages no longer start the encryption session.
    let answer = header(2, "bob", 1);
    let body = bob.seal(&answer, &text("hi", "alice"), &[alice.identity()], &[]).unwrap();
    alice.open(&answer, &body, &bob.identity(), b"alice").unwrap();
    // Bob's database is restored from an old copy: his keys are there, the session is not.
    let account = bob.take_changes().into_iter().filter(|record| record.name == "account");
    let mut restored = Keyring::restore(account).unwrap();
    assert_eq!(
        encrypt_and_decrypt(&mut alice, &mut restored, 3, &content),
        Err(OpenError::NoSession)
    );
    connect(&mut restored, "alice", &mut alice);
    let body = restored.seal(&answer, &text("again", "alice"), &[alice.identity()], &[]).unwrap();
    alice.open(&answer, &body, &restored.identity(), b"alice").unwrap();
    assert_eq!(encrypt_and_decrypt(&mut alice, &mut restored, 4, &content), Ok(content));
}

#[test]
fn nothing_is_sent_to_a_device_without_a_session() {
    let mut alice = Keyring::new(1);
    let bob = Keyring::new(7);
    let header = header(1, "alice", 1);
    let sealed = alice.seal(&header, &text("hi", "bob"), &[bob.identity()], &[]);
    assert_eq!(sealed, Err(SealError::NoSession { device: 7 }));
    let sealed = alice.seal(&header, &text("hi", "bob"), &[], &[alice.identity()]);
    assert_eq!(sealed, Err(SealError::NoDevices));
}

#[test]
fn a_key_that_the_server_made_up_is_refused() {
    let mut alice = Keyring::new(1);
    let mut bob = Keyring::new(1);
    let mut server = Keyring::new(1);
    let forged = server.create_one_time_keys(1)[0];
    let started = alice.start_session(b"bob", &bob.identity(), &forged);
    assert_eq!(started, Err(SessionError::Signature { device: 1 }));
    let fallback = bob.create_fallback_key();
    assert_eq!(alice.start_session(b"bob", &bob.identity(), &fallback), Ok(()));
}

#[test]
fn messages_to_a_replaced_fallback_key_are_still_read() {
    let mut alice = Keyring::new(1);
    let mut bob = Keyring::new(1);
    let fallback = bob.create_fallback_key();
    alice.start_session(b"bob", &bob.identity(), &fallback).unwrap();
    bob.create_fallback_key();
    let content = text("hello", "bob");
    assert_eq!(encrypt_and_decrypt(&mut alice, &mut bob, 1, &content), Ok(content));
}

//! Tests duplicates, acknowledgements, refusals and resends.

mod unreachable_users;

use std::time::Duration;

use bytes::Bytes;
use std::sync::mpsc;
use switchboard_api::{
    device::v1::{self as proto, client_frame, server_frame},
    direct_receipt::DIRECT_SEQ_MIN,
    v1::{DeviceRef, Message},
};

use super::*;

fn connected_protocol(manual_ack: bool) -> DeviceProtocol {
    let mut protocol = DeviceProtocol::new(manual_ack, 100);
    protocol.start_connection(1, 0, 0);
    assert!(matches!(protocol.take_event(), Some(Event::Online { .. })));
    protocol
}

fn server_frame_of(frame: server_frame::Frame) -> proto::ServerFrame {
    proto::ServerFrame { frame: Some(frame) }
}

fn message_frame(id: u8, seq: u64) -> proto::ServerFrame {
    let message = Message {
        message_id: Bytes::copy_from_slice(&[id; 16]),
        from: Some(DeviceRef { user: Bytes::from_static(b"bob"), device: 1 }),
        seq,
        ..Message::default()
    };
    server_frame_of(server_frame::Frame::Deliver(proto::Deliver {
        message: Some(message),
        own_copy: false,
    }))
}

fn error_frame(code: Code, id: &[u8], retry_after_ms: u64) -> proto::ServerFrame {
    server_frame_of(server_frame::Frame::Error(proto::Error {
        code: code.into(),
        message: "because".to_owned(),
        retry_after_ms,
        message_id: Bytes::copy_from_slice(id),
    }))
}

fn outgoing_message(id: u8) -> Outgoing {
    Outgoing {
        message_id: [id; 16],
        to_user: Bytes::from_static(b"bob"),
        to_device: 0,
        ttl_ms: 0,
        body: Bytes::new(),
    }
}

fn take_frames(protocol: &mut DeviceProtocol, now: Duration) -> Vec<client_frame::Frame> {
    std::iter::from_fn(|| protocol.next_frame(now).and_then(|frame| frame.frame)).collect()
}

fn ack_frame(up_to_seq: u64) -> client_frame::Frame {
    client_frame::Frame::Ack(proto::Ack { up_to_seq, ..<_>::default() })
}

#[test]
fn a_message_becomes_one_event_and_is_acknowledged_after_it() {
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(false);
    protocol.receive_frame(message_frame(1, 10), now).unwrap();
    protocol.receive_frame(message_frame(1, 10), now).unwrap();
    assert_eq!(take_frames(&mut protocol, now), []);
    assert!(matches!(protocol.take_event(), Some(Event::Message(_))));
    assert!(!protocol.has_events());
    assert_eq!(take_frames(&mut protocol, now), [ack_frame(10)]);
    protocol.receive_frame(message_frame(1, 11), now).unwrap();
    assert_eq!(take_frames(&mut protocol, now), [ack_frame(11)]);
    assert_eq!(protocol.stats().repeats_dropped, 2);
}

#[test]
fn a_duplicate_after_a_reconnect_is_dropped_and_acknowledged() {
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(false);
    protocol.receive_frame(message_frame(1, 10), now).unwrap();
    protocol.take_event();
    protocol.start_connection(2, 1, 0);
    protocol.take_event();
    protocol.receive_frame(message_frame(1, 10), now).unwrap();
    assert!(!protocol.has_events());
    assert_eq!(take_frames(&mut protocol, now), [ack_frame(10)]);
}

#[test]
fn with_manual_ack_a_message_is_acknowledged_by_the_application() {
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(true);
    protocol.receive_frame(message_frame(1, 10), now).unwrap();
    protocol.receive_frame(message_frame(2, 20), now).unwrap();
    protocol.take_event();
    protocol.take_event();
    assert_eq!(take_frames(&mut protocol, now), []);
    protocol.acknowledge(20);
    let named = proto::Ack { up_to_seq: 9, seqs: vec![20], ..<_>::default() };
    assert_eq!(take_frames(&mut protocol, now), [client_frame::Frame::Ack(named)]);
    protocol.acknowledge(10);
    assert_eq!(take_frames(&mut protocol, now), [ack_frame(20)]);
}

#[test]
fn a_permanent_refusal_fails_a_message_and_a_temporary_one_does_not() {
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(false);
    let (first, refused) = mpsc::channel();
    let (second, waiting) = mpsc::channel();
    let callback = |sender: mpsc::Sender<_>| Callback::new(move |it| sender.send(it).unwrap());
    protocol.send(outgoing_message(1), SendOptions::default(), callback(first));
    protocol.send(outgoing_message(2), SendOptions::default(), callback(second));
    assert_eq!(take_frames(&mut protocol, now).len(), 2);
    protocol.receive_frame(error_frame(Code::MailboxFull, &[1; 16], 0), now).unwrap();
    let answer = refused.try_recv().unwrap();
    assert!(matches!(answer, Err(SendError::Refused { code: Code::MailboxFull, .. })));
    assert!(matches!(protocol.take_event(), Some(Event::Refused { .. })));
    protocol.receive_frame(error_frame(Code::RateLimited, &[2; 16], 500), now).unwrap();
    assert_eq!(take_frames(&mut protocol, now), []);
    assert_eq!(protocol.wake_at(), Some(now + Duration::from_millis(500)));
    assert_eq!(take_frames(&mut protocol, now + Duration::from_millis(500)).len(), 1);
    assert!(waiting.try_recv().is_err());
    let accepted =
        proto::Accepted { message_id: Bytes::copy_from_slice(&[2; 16]), at_ms: 7, duplicate: true };
    protocol.receive_frame(server_frame_of(server_frame::Frame::Accepted(accepted)), now).unwrap();
    assert_eq!(waiting.try_recv().unwrap(), Ok(Accepted { at_ms: 7, duplicate: true }));
    let stats = protocol.stats();
    assert_eq!((stats.resends, stats.duplicates_answered, stats.outbox), (1, 1, 0));
}

#[test]
fn errors_without_a_message_id_end_the_connection() {
    let now = Duration::from_secs(1);
    for (code, fatal) in [(Code::Unavailable, false), (Code::Unauthenticated, true)] {
        let Err(disconnect) =
            connected_protocol(false).receive_frame(error_frame(code, b"", 250), now)
        else {
            panic!("no disconnect after {code:?}");
        };
        assert_eq!((disconnect.is_fatal, disconnect.code), (fatal, Some(code)));
        assert_eq!(disconnect.retry_after, Duration::from_millis(250));
    }
}

#[test]
fn a_replaced_device_is_distinguished_from_a_redirected_one() {
    use proto::redirect::Reason;
    let now = Duration::from_secs(1);
    for (reason, replaced) in [(Reason::Replaced, true), (Reason::Draining, false)] {
        let redirect = proto::Redirect {
            address: "other:1".to_owned(),
            retry_after_ms: 9,
            reason: reason.into(),
            home_urls: Vec::new(),
        };
        let frame = server_frame_of(server_frame::Frame::Redirect(redirect));
        let Err(disconnect) = connected_protocol(false).receive_frame(frame, now) else {
            panic!("no disconnect after {reason:?}");
        };
        assert_eq!(
            (disconnect.is_replaced, disconnect.next_gateway.as_str()),
            (replaced, "other:1")
        );
    }
}

#[test]
fn a_receipt_becomes_one_event_and_is_acknowledged() {
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(true);
    let receipt = proto::Receipt {
        message_id: Bytes::copy_from_slice(&[1; 16]),
        by_user: Bytes::from_static(b"bob"),
        by_device: 1,
        seq: 10,
        ..proto::Receipt::default()
    };
    for seq in [10, 11] {
        let receipt = proto::Receipt { seq, ..receipt.clone() };
        protocol
            .receive_frame(server_frame_of(server_frame::Frame::Receipt(receipt)), now)
            .unwrap();
    }
    assert!(matches!(protocol.take_event(), Some(Event::Receipt { .. })));
    assert!(!protocol.has_events());
    assert_eq!(take_frames(&mut protocol, now), [ack_frame(11)]);
    assert_eq!(protocol.stats().receipt_repeats, 1);
}

#[test]
fn a_held_receipt_is_acknowledged_by_the_application_and_a_message_is_not_held() {
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(false);
    protocol.hold_receipts();
    let receipt =
        proto::Receipt { message_id: Bytes::copy_from_slice(&[1; 16]), seq: 10, ..<_>::default() };
    protocol.receive_frame(server_frame_of(server_frame::Frame::Receipt(receipt)), now).unwrap();
    protocol.receive_frame(message_frame(2, 20), now).unwrap();
    assert!(matches!(protocol.take_event(), Some(Event::Receipt { seq: 10, .. })));
    assert!(matches!(protocol.take_event(), Some(Event::Message(_))));
    let message = proto::Ack { up_to_seq: 9, seqs: vec![20], ..<_>::default() };
    assert_eq!(take_frames(&mut protocol, now), [client_frame::Frame::Ack(message)]);
    protocol.acknowledge(10);
    assert_eq!(take_frames(&mut protocol, now), [ack_frame(20)]);
}

fn receipt_frame(seq: u64) -> proto::ServerFrame {
    let message_id = Bytes::copy_from_slice(&[1; 16]);
    let receipt = proto::Receipt { message_id, seq, ..<_>::default() };
    server_frame_of(server_frame::Frame::Receipt(receipt))
}

#[test]
fn a_direct_receipt_and_its_repeat_are_acknowledged_by_their_own_seqs() {
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(false);
    protocol.receive_frame(message_frame(2, 20), now).unwrap();
    for seq in [DIRECT_SEQ_MIN + 5, DIRECT_SEQ_MIN + 1] {
        protocol.receive_frame(receipt_frame(seq), now).unwrap();
        while protocol.take_event().is_some() {}
        let ack = proto::Ack { up_to_seq: 20, seqs: vec![seq], ..<_>::default() };
        assert_eq!(take_frames(&mut protocol, now), [client_frame::Frame::Ack(ack)]);
    }
    assert_eq!(protocol.stats().receipt_repeats, 1);
}

#[test]
fn the_stored_repeat_of_a_held_direct_receipt_is_held_too() {
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(false);
    protocol.hold_receipts();
    protocol.receive_frame(receipt_frame(DIRECT_SEQ_MIN), now).unwrap();
    assert!(matches!(protocol.take_event(), Some(Event::Receipt { seq: DIRECT_SEQ_MIN, .. })));
    protocol.receive_frame(receipt_frame(10), now).unwrap();
    assert!(!protocol.has_events());
    assert_eq!(take_frames(&mut protocol, now), []);
    protocol.acknowledge(DIRECT_SEQ_MIN);
    let ack = proto::Ack { up_to_seq: 10, seqs: vec![DIRECT_SEQ_MIN], ..<_>::default() };
    assert_eq!(take_frames(&mut protocol, now), [client_frame::Frame::Ack(ack)]);
}

#[test]
fn a_direct_receipt_is_not_acknowledged_on_a_later_connection() {
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(false);
    protocol.hold_receipts();
    protocol.receive_frame(receipt_frame(DIRECT_SEQ_MIN), now).unwrap();
    protocol.start_connection(2, 1, 0);
    protocol.receive_frame(receipt_frame(10), now).unwrap();
    assert_eq!(take_frames(&mut protocol, now), []);
    protocol.acknowledge(DIRECT_SEQ_MIN);
    assert_eq!(take_frames(&mut protocol, now), [ack_frame(10)]);
}

#[test]
fn a_request_about_keys_is_repeated_until_it_is_answered() {
    use proto::{KeyRequest, KeyResponse, key_request::Request, key_response::Response};
    let now = Duration::from_secs(1);
    let mut protocol = connected_protocol(false);
    let (sender, responses) = mpsc::channel();
    let request = Request::Devices(switchboard_api::v1::DevicesRequest { user: "bob".into() });
    protocol.send_key_request(request.clone(), Callback::new(move |it| sender.send(it).unwrap()));
    let sent = [client_frame::Frame::KeyRequest(KeyRequest {
        id: 1,
        request: Some(request),
        ..Default::default()
    })];
    assert_eq!(take_frames(&mut protocol, now), sent);
    assert_eq!(take_frames(&mut protocol, now), []);
    let respond = |response| {
        server_frame_of(server_frame::Frame::KeyResponse(KeyResponse {
            id: 1,
            response: Some(response),
        }))
    };
    let busy = proto::Error { code: Code::Overloaded.into(), retry_after_ms: 50, ..<_>::default() };
    protocol.receive_frame(respond(Response::Error(busy)), now).unwrap();
    assert_eq!(take_frames(&mut protocol, now), []);
    assert_eq!(protocol.wake_at(), Some(now + Duration::from_millis(50)));
    protocol.start_connection(2, 0, 0);
    assert_eq!(take_frames(&mut protocol, now), sent);
    let response = Response::Devices(switchboard_api::v1::DevicesResponse::default());
    protocol.receive_frame(respond(response.clone()), now).unwrap();
    assert_eq!(responses.try_recv(), Ok(Ok(response)));
    assert_eq!((take_frames(&mut protocol, now), protocol.wake_at()), (vec![], None));
}

#[test]
fn signals_are_sent_only_on_a_connection_whose_gateway_accepts_them() {
    let send_signals = |protocol: &mut DeviceProtocol| {
        (0..100).for_each(|_| protocol.signal("bob".into(), "typing".into()).unwrap());
        std::iter::from_fn(|| protocol.next_frame(Duration::ZERO)).count()
    };
    let mut protocol = connected_protocol(false);
    assert_eq!(send_signals(&mut protocol), 0);
    protocol.enable_signals();
    assert_eq!(send_signals(&mut protocol), UNSENT_SIGNALS_MAX);
    let too_large = protocol.signal("bob".into(), vec![0; 513].into());
    assert_eq!(too_large, Err(ValidationError::SignalTooLarge { length: 513 }));
    protocol.signal("bob".into(), "unsent".into()).unwrap();
    protocol.start_connection(2, 0, 0);
    assert_eq!(send_signals(&mut protocol), 0);
}

#[test]
fn signals_do_not_pile_up_for_an_application_that_takes_no_events() {
    let events_after_flood = |ignores_signals| {
        let mut protocol = connected_protocol(false);
        protocol.set_ignores_signals(ignores_signals);
        let from = Some(DeviceRef { user: "bob".into(), device: 1 });
        let frame =
            server_frame_of(server_frame::Frame::Signal(Signal { from, body: "typing".into() }));
        (0..1_000).for_each(|_| protocol.receive_frame(frame.clone(), Duration::ZERO).unwrap());
        std::iter::from_fn(|| protocol.take_event()).count()
    };
    assert_eq!(events_after_flood(false), EVENTS_BEFORE_SIGNAL_MAX);
    assert_eq!(events_after_flood(true), 0);
}

fn send_to(protocol: &mut DeviceProtocol, user: &'static str, id: u8) {
    let outgoing = Outgoing { to_user: user.into(), ..outgoing_message(id) };
    protocol.send(outgoing, SendOptions::default(), Callback::new(drop));
}

/// The first byte of the id of each message, and 0 for any other frame.
fn take_sent_ids(protocol: &mut DeviceProtocol, seconds: u64) -> Vec<u8> {
    let to_id = |frame| match frame {
        client_frame::Frame::Send(send) => send.message_id[0],
        _ => 0,
    };
    take_frames(protocol, Duration::from_secs(seconds)).into_iter().map(to_id).collect()
}

#[test]
fn a_long_limit_holds_back_only_its_recipient_and_loses_nothing() {
    let mut protocol = connected_protocol(false);
    for (user, id) in [("new", 1), ("bob", 2), ("new", 3)] {
        send_to(&mut protocol, user, id);
    }
    assert_eq!(take_sent_ids(&mut protocol, 0), [1, 2, 3]);
    for id in [1, 3] {
        let limited = error_frame(Code::RateLimited, &[id; 16], 60_000);
        protocol.receive_frame(limited, Duration::ZERO).unwrap();
    }
    send_to(&mut protocol, "new", 4);
    send_to(&mut protocol, "bob", 5);
    assert_eq!(take_sent_ids(&mut protocol, 59), [5]);
    assert_eq!((protocol.wake_at(), protocol.stats().outbox), (Some(Duration::from_secs(60)), 5));
    assert_eq!(take_sent_ids(&mut protocol, 60), [1, 3, 4]);
}

#[test]
fn a_limited_read_receipt_or_key_request_holds_up_no_message() {
    let mut protocol = connected_protocol(false);
    protocol.read(&"bob".into(), vec![[9; 16]]);
    protocol.send_key_request(key_request::Request::Claim(<_>::default()), Callback::new(drop));
    assert_eq!(take_sent_ids(&mut protocol, 0), [0, 0]);
    let error =
        proto::Error { code: Code::RateLimited.into(), retry_after_ms: 60_000, ..<_>::default() };
    let response =
        proto::KeyResponse { id: 1, response: Some(key_response::Response::Error(error)) };
    let response = server_frame_of(server_frame::Frame::KeyResponse(response));
    for limited in [response, error_frame(Code::RateLimited, &[9; 16], 60_000)] {
        protocol.receive_frame(limited, Duration::ZERO).unwrap();
    }
    send_to(&mut protocol, "bob", 1);
    assert_eq!(take_sent_ids(&mut protocol, 59), [1]);
    assert_eq!(take_sent_ids(&mut protocol, 60), [0, 0]);
}

#[test]
fn only_what_a_messenger_sends_to_one_device_is_automatic() {
    let mut protocol = connected_protocol(false);
    let options = SendOptions::default();
    let to_one = |id| Outgoing { to_device: 2, ..outgoing_message(id) };
    protocol.send_encrypted(to_one(1), options);
    protocol.send_encrypted(outgoing_message(2), options);
    protocol.send(to_one(3), options, Callback::new(drop));
    let frames = take_frames(&mut protocol, Duration::ZERO).into_iter();
    let flags = frames.map(|it| matches!(it, client_frame::Frame::Send(it) if it.is_automatic));
    assert_eq!(flags.collect::<Vec<_>>(), [true, false, false]);
}

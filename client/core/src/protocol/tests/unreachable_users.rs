//! Frames about unreachable users wait outside all windows.

use switchboard_api::v1::DevicesRequest;

use super::*;
use crate::limits::{ANSWER_TIMEOUT, PROBES_IN_FLIGHT_MAX};

/// The first byte of an id names the user. Only user 0 is reachable during a partition.
#[derive(Default)]
struct Gateway {
    is_healed: bool,
    now: Duration,
    refusals: usize,
    stored: Vec<[u8; 16]>,
}

impl Gateway {
    fn answer(&mut self, frame: client_frame::Frame) -> ServerFrame {
        use server_frame::Frame;
        let (id, answer) = match frame {
            client_frame::Frame::Send(Send { message_id, .. }) => (
                message_id.clone(),
                Frame::Accepted(proto::Accepted { message_id, ..<_>::default() }),
            ),
            client_frame::Frame::Read(read) => {
                validate::read(&read).unwrap();
                let message_ids = read.message_ids;
                (message_ids[0].clone(), Frame::ReadAccepted(proto::ReadAccepted { message_ids }))
            }
            other => panic!("{other:?}"),
        };
        if id[0] != 0 && !self.is_healed {
            self.refusals += 1;
            return error_frame(Code::Unavailable, &id, 1_000);
        }
        self.stored.push(id[..].try_into().unwrap());
        server_frame_of(answer)
    }

    fn serve(&mut self, protocol: &mut DeviceProtocol, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        loop {
            let frames = take_frames(protocol, self.now);
            if frames.is_empty() {
                let Some(at) = protocol.wake_at().filter(|at| *at <= end) else { break };
                assert!(at > self.now, "the device would spin");
                self.now = at;
            }
            for frame in frames {
                protocol.receive_frame(self.answer(frame), self.now).unwrap();
            }
        }
        self.now = end;
    }
}

fn id(user: u8, number: u128) -> [u8; 16] {
    (u128::from(user) << 120 | number).to_be_bytes()
}

fn send(protocol: &mut DeviceProtocol, user: u8, number: u128) {
    let outgoing = Outgoing {
        message_id: id(user, number),
        to_user: vec![user].into(),
        ..outgoing_message(0)
    };
    protocol.send(
        outgoing,
        SendOptions::default(),
        Callback::new(|it: Result<_, _>| assert!(it.is_ok())),
    );
}

#[test]
fn a_day_of_waiting_messages_delays_no_other_and_keeps_its_order() {
    let mut protocol = connected_protocol(false);
    let mut gateway = Gateway::default();
    (0..20).for_each(|number| (1..=40).for_each(|user| send(&mut protocol, user, number)));
    for hour in 0..24 {
        send(&mut protocol, 1, 20 + hour);
        send(&mut protocol, 0, hour);
        gateway.serve(&mut protocol, 0);
        assert_eq!(std::mem::take(&mut gateway.stored), [id(0, hour)]);
        if hour == 5 {
            protocol.start_connection(2, 0, 0);
        }
        gateway.refusals = 0;
        gateway.serve(&mut protocol, 3_600);
    }
    assert_eq!(gateway.refusals, 40 * 60, "one probe a minute for each user");
    gateway.is_healed = true;
    gateway.serve(&mut protocol, 60);
    assert_eq!((gateway.stored.len(), protocol.stats().outbox, protocol.wake_at()), (824, 0, None));
    assert!((1..=40).all(|user| gateway.stored.iter().filter(|id| id[0] == user).is_sorted()));
}

#[test]
fn a_returning_backlog_leaves_the_window_to_new_messages_and_keeps_its_order_through_another_outage()
 {
    let mut protocol = connected_protocol(false);
    let mut gateway = Gateway::default();
    (0..500).for_each(|number| send(&mut protocol, 1, number));
    gateway.serve(&mut protocol, 0);
    gateway.is_healed = true;
    gateway.now = Duration::from_secs(60);
    for probe in take_frames(&mut protocol, gateway.now) {
        protocol.receive_frame(gateway.answer(probe), gateway.now).unwrap();
    }
    let mut in_flight = take_frames(&mut protocol, gateway.now);
    assert_eq!(in_flight.len(), crate::limits::BACKLOG_IN_FLIGHT_MAX);
    send(&mut protocol, 1, 500);
    send(&mut protocol, 0, 0);
    in_flight.extend(take_frames(&mut protocol, gateway.now));
    gateway.is_healed = false;
    for frame in in_flight {
        protocol.receive_frame(gateway.answer(frame), gateway.now).unwrap();
    }
    assert_eq!(gateway.stored, [id(1, 0), id(0, 0)]);
    gateway.is_healed = true;
    gateway.serve(&mut protocol, 60);
    assert_eq!(gateway.stored[2..], Vec::from_iter((1..=500).map(|number| id(1, number))));
}

#[test]
fn unanswered_probes_are_bounded_and_repeated_and_leave_the_window_free() {
    let mut protocol = connected_protocol(false);
    let mut gateway = Gateway::default();
    (1..=200).for_each(|user| send(&mut protocol, user, 0));
    gateway.serve(&mut protocol, 0);
    for now in [ANSWER_TIMEOUT, 2 * ANSWER_TIMEOUT] {
        assert_eq!(take_frames(&mut protocol, now).len(), PROBES_IN_FLIGHT_MAX);
    }
    (0..200).for_each(|number| send(&mut protocol, 0, number));
    assert_eq!(take_frames(&mut protocol, 2 * ANSWER_TIMEOUT).len(), 128);
}

#[test]
fn a_shutdown_fails_the_waiting_messages() {
    let mut protocol = connected_protocol(false);
    let (results, result) = mpsc::channel();
    let on_result = Callback::new(move |it| results.send(it).unwrap());
    protocol.send(outgoing_message(1), SendOptions::default(), on_result);
    Gateway::default().serve(&mut protocol, 10);
    assert!(!protocol.has_events());
    protocol.close();
    assert_eq!(result.try_recv(), Ok(Err(SendError::Closed)));
}

#[test]
fn read_receipts_pass_those_for_unreachable_users() {
    let mut protocol = connected_protocol(false);
    let mut gateway = Gateway::default();
    for user in (0..=30).rev() {
        protocol.read(&vec![user].into(), (0..300).map(|number| id(user, number)).collect());
    }
    gateway.serve(&mut protocol, 0);
    assert_eq!(gateway.stored, [id(0, 0), id(0, 256)]);
    gateway.serve(&mut protocol, 300);
    gateway.is_healed = true;
    gateway.serve(&mut protocol, 12);
    assert_eq!((protocol.stats().reads_pending, protocol.wake_at()), (0, None));
}

#[test]
fn a_request_for_unreachable_keys_slows_down_and_never_fails() {
    let mut protocol = connected_protocol(false);
    let mut now = Duration::ZERO;
    let request = key_request::Request::Devices(DevicesRequest { user: "bob".into() });
    protocol.send_key_request(request, Callback::new(|it| panic!("{it:?}")));
    let error = Error { code: Code::Unavailable.into(), retry_after_ms: 1_000, ..<_>::default() };
    let response =
        proto::KeyResponse { id: 1, response: Some(key_response::Response::Error(error)) };
    let mut pauses = Vec::new();
    for _ in 0..400 {
        assert_eq!(take_frames(&mut protocol, now).len(), 1);
        let frame = server_frame_of(server_frame::Frame::KeyResponse(response.clone()));
        protocol.receive_frame(frame, now).unwrap();
        let next = protocol.wake_at().unwrap();
        pauses.push((next - std::mem::replace(&mut now, next)).as_secs());
    }
    assert_eq!([pauses[0], pauses[49], pauses[399]], [1, 10, 60]);
}

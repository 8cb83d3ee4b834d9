//! Windows, full pipes, and the ways in which a pipe ends.

use std::time::{Duration, Instant};

use futures::executor::block_on;
use serde_json::{Value, json};
use switchboard_engine::{
    DeviceId, MessageKind,
    internal::{Enqueue, StoreCommands as _},
};
use switchboard_pipe::{PipeError, limits::WINDOW_DEFAULT};

use crate::parent::{ChannelKind, TestParent, connect_line, id, send_line};

/// Their answers fill a pipe or a socket several times.
const MANY_LINES: u128 = 10_000;

pub(crate) fn fill_mailbox_of_bob(
    parent: &TestParent,
    kinds: impl IntoIterator<Item = MessageKind>,
) {
    let messages = Vec::from_iter((0_u128..).zip(kinds).map(|(number, kind)| Enqueue {
        to_user: "bob".into(),
        to_device: 0,
        message_id: number.to_be_bytes(),
        from: DeviceId::new("alice", 1),
        ttl_ms: 0,
        kind,
        body: "".into(),
    }));
    block_on(parent.store.run(move |store| store.enqueue(&messages))).unwrap();
}

fn ack_line(message: &Value) -> Value {
    json!({"type": "ack", "connection": message["connection"], "seq": message["seq"]})
}

pub(crate) fn close(parent: &mut TestParent, connection: u64) {
    parent.write(&json!({"type": "close", "connection": connection}));
    parent.expect(&json!({"type": "ended", "code": "closed"}));
}

#[test]
fn each_acknowledgement_makes_room_for_one_message() {
    let mut parent = TestParent::start();
    fill_mailbox_of_bob(&parent, [MessageKind::Content; 100]);
    parent.connect(1, "bob");
    let window = u128::from(WINDOW_DEFAULT.get());
    let messages =
        Vec::from_iter((0..window).map(|number| parent.expect(&json!({"id": id(number)}))));
    parent.write(&ack_line(&messages[1]));
    parent.expect(&json!({"id": id(window)}));
    close(&mut parent, 1);
    parent.connect(2, "bob");
    parent.expect(&json!({"id": id(0)}));
    parent.expect(&json!({"id": id(2)}));
}

#[test]
fn a_lone_acknowledgement_removes_its_message_without_a_further_line() {
    let mut parent = TestParent::start();
    fill_mailbox_of_bob(&parent, [MessageKind::Content]);
    parent.connect(1, "bob");
    let message = parent.expect(&json!({"type": "message"}));
    parent.write(&ack_line(&message));
    let directory = parent.store.directory();
    let deadline = Instant::now() + Duration::from_secs(60);
    while block_on(directory.devices("bob")).unwrap()[0].waiting_messages > 0 {
        assert!(Instant::now() < deadline, "the message still waits");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn receipts_are_removed_unless_the_connection_asks_for_them() {
    let mut parent = TestParent::start();
    fill_mailbox_of_bob(
        &parent,
        [MessageKind::Receipt; 100].into_iter().chain([MessageKind::Content]),
    );
    let mut login = connect_line(1, "bob");
    login["receipts"] = true.into();
    parent.write(&login);
    parent.expect(&json!({"type": "connected"}));
    for _ in 0..WINDOW_DEFAULT.get() {
        parent.expect(&json!({"type": "receipt"}));
    }
    close(&mut parent, 1);
    parent.connect(2, "bob");
    parent.expect(&json!({"type": "message", "id": id(100)}));
    close(&mut parent, 2);
    assert_eq!(block_on(parent.store.directory().devices("bob")).unwrap()[0].waiting_messages, 1);
}

#[test]
fn a_parent_that_writes_everything_before_it_reads_gets_all_answers_in_order() {
    let mut parent = TestParent::start();
    parent.write(&connect_line(1, "alice"));
    for number in 0..MANY_LINES {
        parent.write(&send_line(1, number, &format!("user-{}", number % 100), ""));
    }
    parent.input = None;
    parent.expect(&json!({"type": "connected"}));
    for number in 0..MANY_LINES {
        parent.expect(&json!({"type": "sent", "id": id(number)}));
    }
    parent.expect(&json!({"type": "ended"}));
    parent.wait_for_exit().unwrap();
    assert_eq!(parent.count_sessions(), 0);
}

#[test]
fn a_send_that_the_store_cannot_decide_ends_its_connection_without_an_answer() {
    let mut parent = TestParent::start();
    parent.connect(1, "alice");
    parent.files.power_cut();
    parent.write(&send_line(1, 1, "bob", ""));
    parent.write(&send_line(1, 2, "bob", ""));
    parent.expect(&json!({"type": "ended", "code": "unavailable"}));
    parent.write(&json!({"type": "erase", "request": 1, "user": "bob"}));
    parent.expect(&json!({"type": "failed", "request": 1}));
}

#[test]
fn a_device_whose_send_a_full_store_refuses_reads_its_backlog_before_its_connection_ends() {
    const ROUNDS_MAX: usize = 3;
    assert!((0..ROUNDS_MAX).any(|_| read_backlog_after_refusal()), "the backlog never comes");
}

/// Returns false if the machine was so slow that the child stopped waiting for an acknowledgement.
fn read_backlog_after_refusal() -> bool {
    /// The child waits this long for an acknowledgement.
    const DRAIN_PAUSE_MAX: Duration = Duration::from_secs(1);
    let mut parent = TestParent::start();
    fill_mailbox_of_bob(&parent, [MessageKind::Content; 100]);
    parent.connect(1, "bob");
    let window = u128::from(WINDOW_DEFAULT.get());
    let messages =
        Vec::from_iter((0..window).map(|number| parent.expect(&json!({"id": id(number)}))));
    parent.files.set_capacity(Some(parent.files.used()));
    let began_at = Instant::now();
    parent.write(&send_line(1, 1, "alice", ""));
    for message in &messages {
        parent.write(&ack_line(message));
    }
    for number in window..100 {
        let line = parent.expect(&json!({}));
        if line["type"] == "ended" && began_at.elapsed() >= DRAIN_PAUSE_MAX {
            return false;
        }
        assert!(line["type"] == "message" && line["id"] == id(number), "{line}");
    }
    parent.expect(&json!({"type": "ended", "code": "unavailable"}));
    true
}

#[test]
fn a_closed_output_ends_the_pipe_like_a_closed_input() {
    let mut parent = TestParent::start();
    parent.connect(1, "alice");
    parent.output = None;
    parent.write(&json!({"type": "watch", "request": 1, "users": ["bob"]}));
    parent.wait_for_exit().unwrap();
    assert_eq!(parent.count_sessions(), 0);
}

#[test]
fn an_idle_pipe_notices_its_closed_output() {
    for kind in [ChannelKind::Pipe, ChannelKind::Socket] {
        let mut parent = TestParent::start_with(kind, Duration::from_secs(120));
        parent.expect(&json!({"type": "ready"}));
        parent.connect(1, "alice");
        parent.output = None;
        parent.wait_for_exit().unwrap();
        assert_eq!(parent.count_sessions(), 0);
    }
}

#[test]
fn a_parent_that_reads_nothing_loses_its_sessions() {
    // Only Linux tells of lines that wait in a pipe that is not full.
    let counts = if cfg!(target_os = "linux") { &[MANY_LINES, 0][..] } else { &[MANY_LINES] };
    for kind in [ChannelKind::Pipe, ChannelKind::Socket] {
        for &bad_lines in counts {
            let mut parent = TestParent::start_with(kind, Duration::from_millis(100));
            let lines =
                format!("{}\n{}", connect_line(1, "alice"), "?\n".repeat(bad_lines as usize));
            parent.write_bytes(lines.as_bytes());
            assert!(matches!(parent.wait_for_exit(), Err(PipeError::Stalled(_))));
            assert_eq!(block_on(parent.store.directory().locate("alice")).unwrap(), []);
        }
    }
}

#[test]
fn the_unread_lines_of_a_dead_parent_do_not_keep_the_store_open() {
    let mut parent = TestParent::start();
    parent.write_bytes("?\n".repeat(MANY_LINES as usize).as_bytes());
    parent.expect(&json!({"type": "error"}));
    parent.report_death();
    parent.wait_for_exit().unwrap();
}

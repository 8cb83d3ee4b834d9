//! What the gateway of a web site writes: tabs, `Last-Event-ID`, and the ids that programs have.

use serde_json::{Value, json};
use switchboard_engine::MessageKind;
use switchboard_pipe::limits::WINDOW_DEFAULT;

use crate::{
    flow::{close, fill_mailbox_of_bob},
    parent::{TestParent, connect_line, id, send_line},
};

fn open_tab(parent: &mut TestParent, connection: u64, user: &str, last_event_id: &Value) {
    let mut login = connect_line(connection, user);
    login["shared"] = true.into();
    login["ack_up_to"] = last_event_id.clone();
    parent.write(&login);
    parent.expect(&json!({"type": "connected", "connection": connection}));
}

#[test]
fn a_second_tab_ends_no_connection_and_sends_as_device_1() {
    let mut parent = TestParent::start();
    for connection in 1..=2 {
        open_tab(&mut parent, connection, "alice", &Value::Null);
    }
    for connection in 1..=2 {
        parent.write(&send_line(connection, 1, "bob", "once"));
        let is_repeat = (connection == 2).then_some(true);
        parent.expect(&json!({"type": "sent", "connection": connection, "is_repeat": is_repeat}));
    }
}

#[test]
fn server_sent_events_get_a_backlog_of_several_windows_by_reconnecting() {
    let mut parent = TestParent::start();
    let window = u128::from(WINDOW_DEFAULT.get());
    fill_mailbox_of_bob(&parent, vec![MessageKind::Content; 3 * window as usize]);
    let mut last_event_id = json!(u64::MAX.to_string());
    for round in 0..3 {
        open_tab(&mut parent, round + 1, "bob", &last_event_id);
        for number in 0..window {
            let message = parent.expect(&json!({"id": id(u128::from(round) * window + number)}));
            last_event_id = message["seq"].clone();
        }
        close(&mut parent, round + 1);
    }
}

#[test]
fn a_resumed_tab_goes_on_after_its_last_event_and_any_other_number_gives_a_new_tab() {
    let mut parent = TestParent::start();
    let connect = |parent: &mut TestParent, connection, tab: &Value, seq: &Value, is_resumed| {
        let mut login = connect_line(connection, "bob");
        login["shared"] = true.into();
        login["resume"] = tab.clone();
        login["ack_up_to"] = seq.clone();
        parent.write(&login);
        parent.expect(&json!({"type": "connected", "resumed": is_resumed}))["device"].clone()
    };
    for (connection, unknown) in [(1, 0), (2, 1), (3, 700), (4, u64::MAX)] {
        assert_ne!(connect(&mut parent, connection, &unknown.into(), &Value::Null, false), unknown);
        close(&mut parent, connection);
    }
    fill_mailbox_of_bob(&parent, [MessageKind::Content; 2]);
    let tab = connect(&mut parent, 5, &Value::Null, &Value::Null, false);
    let messages = [0, 1].map(|number| parent.expect(&json!({"id": id(number)})));
    close(&mut parent, 5);
    assert_eq!(connect(&mut parent, 6, &tab, &messages[0]["seq"], true), tab);
    parent.expect(&json!({"id": id(1)}));
}

#[test]
fn an_ack_up_to_a_seq_removes_the_earlier_messages_too() {
    let mut parent = TestParent::start();
    fill_mailbox_of_bob(&parent, [MessageKind::Content; 3]);
    parent.connect(1, "bob");
    let messages = [0, 1, 2].map(|number| parent.expect(&json!({"id": id(number)})));
    parent
        .write(&json!({"type": "ack", "connection": 1, "up_to": messages[1]["seq"], "request": 1}));
    parent.expect(&json!({"type": "done"}));
    close(&mut parent, 1);
    parent.connect(2, "bob");
    parent.expect(&json!({"id": id(2)}));
}

#[test]
fn a_surplus_ack_is_ignored_and_removes_no_message() {
    let mut parent = TestParent::start();
    fill_mailbox_of_bob(&parent, [MessageKind::Content; 2]);
    parent.connect(1, "bob");
    let messages = [0, 1].map(|number| parent.expect(&json!({"id": id(number)})));
    let owed = &messages[1]["seq"];
    close(&mut parent, 1);

    parent.connect(2, "bob");
    parent.expect(&json!({"id": id(0)}));
    parent.expect(&json!({"id": id(1)}));
    for _ in 0..2 {
        parent.write(&json!({"type": "ack", "connection": 2, "seq": owed}));
    }
    for (request, up_to) in [(1, owed), (2, &json!(u64::MAX.to_string()))] {
        parent.write(&json!({"type": "ack", "connection": 2, "up_to": up_to, "request": request}));
        parent.expect(&json!({"type": "done", "request": request}));
    }
    let waiting = futures::executor::block_on(parent.store.directory().peek(("bob", 1), 0));
    assert_eq!(Vec::from_iter(waiting.unwrap().iter().map(|message| message.id())), [0]);
    parent.write(&send_line(2, 2, "ann", ""));
    parent.expect(&json!({"type": "sent"}));
}

#[test]
fn any_text_or_integer_is_an_id_and_its_repeat_is_dropped() {
    let mut parent = TestParent::start();
    let mut send = |id: &Value, is_repeat: Option<bool>| {
        let line =
            json!({"type": "send", "request": 1, "from": 7, "to": "bob", "id": id, "text": ""});
        parent.write(&line);
        parent.expect(&json!({"type": "sent", "id": id, "is_repeat": is_repeat}))["message_id"]
            .clone()
    };
    let ids = [json!("order 4711"), json!("é".repeat(128)), json!(4711), json!(id(9))];
    let message_ids = ids.each_ref().map(|id| send(id, None));
    assert_eq!(ids.each_ref().map(|id| send(id, Some(true))), message_ids);
    assert_eq!(send(&json!("4711"), Some(true)), message_ids[2]);
    assert_eq!(message_ids[0], "1ba1c568-fe53-8714-8c89-38ce0b4929c5", "as by the HTTP API");
    assert_eq!(message_ids[3], id(9));

    parent.connect(1, "bob");
    for message_id in message_ids {
        parent.expect(&json!({"id": message_id, "from": "7"}));
    }
}

#[test]
fn a_watch_may_be_empty() {
    let mut parent = TestParent::start();
    parent.write(&json!({"type": "watch", "request": 1, "users": []}));
    parent.expect(&json!({"type": "done"}));
    parent.write(&json!({"type": "watch", "request": 1, "users": [42]}));
    parent.expect(&json!({"type": "done"}));
    parent.expect(&json!({"type": "presence", "user": "42"}));
}

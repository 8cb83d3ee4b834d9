//! The lines for the deadlines of messages.

use serde_json::{Value, json};
use switchboard_pipe::limits::LINE_BYTES_MAX;

use crate::parent::{TestParent, id};

fn send_line(number: u128, fields: &Value) -> Value {
    let mut line = json!({
        "type": "send", "request": 1, "from": "shop", "to": "bob", "id": id(number), "text": "hi",
    });
    line.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    line
}

#[test]
fn a_bad_deadline_or_receipt_is_refused_with_its_reason() {
    let mut parent = TestParent::start();
    let long_note = json!({"ack_within_ms": 1, "note": "x".repeat(1_025)});
    for (line, kind, words) in [
        (send_line(1, &json!({"ack_within_ms": 0})), "refused", "deadline of 0 ms"),
        (send_line(1, &json!({"ack_within_ms": 1e12})), "refused", "30 days"),
        (send_line(1, &json!({"ack_within_ms": "1"})), "error", "`ack_within_ms`"),
        (send_line(1, &json!({"note": "why"})), "refused", "needs a deadline"),
        (send_line(1, &long_note), "refused", "1025 bytes"),
        (json!({"type": "take_expired", "request": 1, "max": 1_001}), "refused", "1 to 1000"),
        (json!({"type": "ack_expired", "request": 1, "receipts": ["x"]}), "error", "`receipts`"),
    ] {
        parent.write(&line);
        let answer = parent.expect(&json!({"type": kind, "request": 1}));
        assert!(answer["reason"].as_str().unwrap().contains(words), "{answer}");
    }
    parent.write(&send_line(1, &json!({})));
    parent.expect(&json!({"type": "sent", "is_repeat": null}));
}

#[test]
fn the_notices_with_the_longest_notes_fit_a_line() {
    let mut parent = TestParent::start();
    let fields = json!({"ack_within_ms": 1, "note": "\0".repeat(1_024)});
    for number in 0..200 {
        parent.write(&send_line(number, &fields));
        parent.expect(&json!({"type": "sent"}));
    }
    let mut taken = 0;
    while taken < 200 {
        parent.write(&json!({"type": "take_expired", "request": 2, "max": 1_000}));
        let line = parent.expect(&json!({"type": "expired", "request": 2}));
        assert!(line.to_string().len() < LINE_BYTES_MAX);
        assert_eq!(line["expired"][0]["note"], fields["note"]);
        taken += line["expired"].as_array().unwrap().len();
    }
}

#[test]
fn a_waiting_take_ends_with_the_input() {
    let mut parent = TestParent::start();
    parent.write(&json!({"type": "take_expired", "request": 1, "wait_ms": 60_000}));
    let started = std::time::Instant::now();
    parent.input = None;
    parent.expect(&json!({"type": "expired", "request": 1, "expired": []}));
    parent.wait_for_exit().unwrap();
    assert!(started.elapsed().as_secs() < 60);
}

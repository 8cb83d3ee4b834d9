//! A bad line gets one answer, and harms no other.

use serde_json::json;
use switchboard_pipe::limits::LINE_BYTES_MAX;

use crate::parent::{TestParent, connect_line, id, send_line};

/// Each line, and a part of its error. `SEND` stands for the start of a valid `send`.
const BAD_LINES: &str = r#"hello => not a JSON object
["close",1] => not a JSON object
{"type":"close" => invalid JSON
{"type":"close","connection":1}{} => trailing characters
{"type":"close","connection":1,"connection":2} => a second field `connection`
{} => missing `type`
{"type":"shout\n\u2028"} => unknown type `shout
{"type":"close","connection":-1} => invalid `connection`
{"type":"close","connection":0} => unknown connection 0
{"type":"close","connection":2} => unknown connection 2
{"type":"ack","connection":1,"seq":7} => invalid `seq`
{"type":"connect","connection":1,"user":"eve","issued_at_ms":1} => 1 is open already
{"type":"connect","connection":2,"user":"eve"} => missing `issued_at_ms`
{"type":"connect","connection":2,"user":"eve","device":2,"shared":true} => stands for device 1
{"type":"connect","connection":2,"user":"eve","resume":40000} => only a shared connection
{"type":"connect","connection":2,"user":"eve","shared":true,"resume":"x"} => invalid `resume`
{"type":"connect","connection":2,"user":1.5,"issued_at_ms":1} => invalid `user`
{"type":"connect","connection":2,"user":"eve","issued_at_ms":1,"ack_up_to":"x"} => invalid `ack_up_to`
{"type":"ack","connection":1,"up_to":"7","seq":"7"} => unexpected field `seq`
{"type":"send","connection":1,"id":""} => 1 to 256 bytes
SEND} => missing `text`
SEND,"text":"\ud83d"} => whole Unicode characters
SEND,"base64":"?"} => invalid `base64`
SEND,"base64":"","text":""} => unexpected field `text`
SEND,"text":"","from":"eve","request":1} => a connection sends as its device
{"type":"locate","user":"bob"} => missing `request`
{"type":"revoke","request":1,"user":"alice","devise":2} => unexpected field `devise`
{"type":"revoke","request":1,"user":"alice","device":0} => from 1 to 65535"#;

fn start_of_send() -> String {
    format!(r#"{{"type":"send","connection":1,"id":"{}","to":"bob""#, id(1))
}

#[test]
fn each_bad_line_gets_one_error_with_its_number_and_the_reason() {
    let mut parent = TestParent::start();
    parent.connect(1, "alice");
    for (number, case) in (2..).zip(BAD_LINES.lines()) {
        let (line, reason) = case.split_once(" => ").unwrap();
        parent.write_bytes((line.replace("SEND", &start_of_send()) + "\n").as_bytes());
        let error = parent.expect(&json!({"type": "error", "line": number}));
        assert!(error["reason"].as_str().unwrap().contains(reason), "{line}: {error}");
    }
    parent.write(&send_line(1, 1, "bob", ""));
    parent.expect(&json!({"type": "sent", "is_repeat": null}));
}

#[test]
fn an_error_names_its_connection_and_message_even_if_the_rest_cannot_be_read() {
    let mut parent = TestParent::start();
    let too_long = format!("\"{}\"", "x".repeat(3 * LINE_BYTES_MAX));
    let too_deep = "[".repeat(100_000) + &"]".repeat(100_000);
    for (number, text) in (1..).zip([too_long.as_bytes(), too_deep.as_bytes(), b"\"\xff\""]) {
        parent.write_bytes(&[start_of_send().as_bytes(), b",\"text\":", text, b"}\n"].concat());
        parent.expect(&json!({"type": "error", "line": number, "connection": 1, "id": id(1)}));
    }
    parent.connect(1, "alice");
}

#[test]
fn an_error_repeats_the_id_the_request_and_the_connection_whatever_they_are() {
    let mut parent = TestParent::start();
    let values =
        [json!("x".repeat(257)), json!("grüß\u{2028}"), json!(-1.5), json!([true]), json!(7)];
    for value in values {
        let fields = json!({"type": "send", "connection": value, "request": value, "id": value});
        parent.write(&fields);
        parent
            .expect(&json!({"type": "error", "connection": value, "request": value, "id": value}));
    }
    parent.write_bytes(b"{\"id\":[1,\r\t2]}\n");
    parent.expect(&json!({"type": "error", "id": [1, 2]}));
    parent.write(&send_line(9, 1, "bob", "for an unknown connection"));
    parent.expect(&json!({"type": "error", "connection": 9, "id": id(1)}));
}

#[test]
fn a_byte_order_mark_cr_lf_empty_lines_and_a_last_line_without_an_end_are_accepted() {
    let mut parent = TestParent::start();
    let health = json!({"type": "health", "request": 1});
    parent.write_bytes(format!("\u{feff}{health}\r\n\r\n \n?\n{health}").as_bytes());
    parent.input = None;
    parent.expect(&json!({"type": "health", "is_ready": true}));
    parent.expect(&json!({"type": "error", "line": 4}));
    parent.expect(&health);
}

#[test]
fn the_directory_refuses_values_beyond_its_limits() {
    let mut parent = TestParent::start();
    parent.connect(1, "alice");
    parent.write(&send_line(1, 1, "bob", &"x".repeat(65_537)));
    parent.expect(&json!({"type": "refused", "connection": 1, "id": id(1), "code": "invalid"}));
    parent.write(&json!({"type": "watch", "request": 1, "users": [""]}));
    parent.expect(&json!({"type": "refused", "request": 1, "code": "invalid"}));
    parent.write(&json!({"type": "erase", "request": 2, "user": ""}));
    parent.expect(&json!({"type": "refused", "request": 2, "code": "invalid"}));
    let mut login = connect_line(2, "bob");
    login["issued_at_ms"] = json!(1e300);
    parent.write(&login);
    parent.expect(&json!({"type": "ended", "connection": 2, "code": "invalid"}));
}

#[test]
fn lines_for_a_connection_that_has_ended_are_ignored() {
    let mut parent = TestParent::start();
    parent.write(&connect_line(1, ""));
    parent.expect(&json!({"type": "ended"}));
    parent.write(&send_line(1, 1, "bob", ""));
    parent.write(&json!({"type": "ack", "connection": 1, "seq": "1"}));
    parent.write(&json!({"type": "close", "connection": 1}));
    parent.connect(2, "bob");
}

#[test]
fn any_body_arrives_unchanged_on_one_line() {
    let mut parent = TestParent::start();
    parent.connect(1, "alice");
    let text = "\"}\n{\"type\":\"ended\"}\r\u{b}\u{1c}\u{85}\u{2028}\u{2029}\0 grüß 🦀";
    parent.write(&send_line(1, 1, "bob", text));
    parent.expect(&json!({"type": "sent"}));
    let capitals = id(u128::MAX).to_uppercase();
    parent.write(
        &json!({"type": "send", "connection": 1, "id": capitals, "to": "bob", "base64": "/wo="}),
    );
    parent.expect(&json!({"type": "sent", "id": capitals}));
    parent.connect(2, "bob");
    parent.expect(&json!({"from": "alice", "text": text}));
    parent.expect(&json!({"id": id(u128::MAX), "text": null, "base64": "/wo="}));
}

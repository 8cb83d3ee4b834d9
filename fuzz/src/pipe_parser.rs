//! The input of `switchboard directory`. The first byte gives the size of the reads.

use switchboard_pipe::protocol::{LineParser, ParsedLine};

use crate::SeedInput;

/// So small that short inputs exceed it.
const LINE_BYTES_MAX: usize = 256;
/// An error has its reason, and repeats a part of its line. Escapes make that three times as long.
const ERROR_BYTES_MAX: usize = 1_024 + 3 * LINE_BYTES_MAX;
const VALID_LINE: &[u8] = br#"{"type":"close","connection":1}"#;

fn parse(input: &[u8], read_bytes: usize) -> Vec<ParsedLine> {
    let mut parser = LineParser::with_limit(LINE_BYTES_MAX);
    let mut lines = Vec::new();
    for mut read in input.chunks(read_bytes) {
        while let Some(line) = parser.parse_next(&mut read) {
            lines.push(line);
        }
    }
    lines.extend(parser.finish_line());
    lines
}

/// Parses the input whole and in pieces, and checks the errors.
pub fn run(data: &[u8]) {
    let Some((&read_bytes, input)) = data.split_first() else { return };
    let input = [input, b"\n", VALID_LINE].concat();
    let lines = parse(&input, input.len());
    assert!(lines == parse(&input, usize::from(read_bytes) + 1), "the size of reads matters");
    assert!(lines.len() <= input.split(|byte| *byte == b'\n').count());
    assert_eq!(lines.last().expect("the valid line").encode_error(), None);
    for error in lines.iter().filter_map(ParsedLine::encode_error) {
        let text = error.strip_suffix(b"\n").expect("a whole line");
        assert!(text.iter().all(|byte| (b' '..=0x7f).contains(byte)), "{}", text.escape_ascii());
        assert!(text.len() <= ERROR_BYTES_MAX, "an error of {} bytes", text.len());
    }
}

/// Lines of every type.
#[must_use]
pub fn seeds() -> Vec<SeedInput> {
    let connection = r#"
{"type":"connect","connection":1,"user":"al","device":2,"issued_at_ms":1.5e12,"push_token":"t","receipts":true}
{"type":"send","connection":1,"id":"67e55044-10b1-426f-9247-bb680e5fe0c8","to":"bob","text":"\u2028ü"}
{"type":"ack","connection":1,"seq":"7","request":null}
{"type":"connect","connection":2,"user":42,"shared":true,"ack_up_to":"7","issued_at_ms":1.5e12}
{"type":"send","connection":2,"id":"order-4711","to":-7,"text":""}
{"type":"ack","connection":2,"up_to":"9"}"#;
    let calls = r#"
{"type":"send","request":1,"from":"al","id":"67e5504410b1426f9247bb680e5fe0c8","to":"b","base64":"/w==","ttl_ms":9}
{"type":"watch","request":2,"users":["bob",{"base64":"/w=="}]}
{"type":"unwatch","request":2}
{"type":"health","request":3}
{"type":"locate","request":4,"user":"bob"}
{"type":"devices","request":5,"user":"bob"}
{"type":"revoke","request":6,"user":"bob"}
{"type":"erase","request":7,"user":"bob"}
{"type":"remove_device","request":8,"user":"bob","device":2}
{"type":"set_policy","request":9,"user":"bob","policy":"allowed_only"}
{"type":"set_sender_rule","request":10,"user":"bob","sender":"al","rule":"blocked"}"#;
    let faults = "\0\u{feff}{\"type\":\"\u{2028}\"}\r\n\r\n[]\n{\"a\":1,\"a\":2}";
    vec![("connection", connection.into()), ("calls", calls.into()), ("faults", faults.into())]
}

use super::*;

const BYTES_MAX: usize = 1 << 20;
/// The numbers at the borders of each width.
const NUMBERS: &str = "0 12 13 127 128 -1 -128 -129 4095 4096 -4096 -4097 32767 -32769 8388607 \
                       -8388609 2147483647 2147483648 -9223372036854775808 007";

/// The name of each payload that a real server has written, and its bytes.
fn golden_payloads() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let lines = include_str!("payloads.txt").lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| {
        let (name, hex) = line.split_once(' ').unwrap().1.split_once(' ').unwrap();
        let byte = |at: usize| u8::from_str_radix(&hex[2 * at..][..2], 16).unwrap();
        (name, (0..hex.len() / 2).map(byte).collect())
    })
}

fn set(members: &str) -> DumpedValue {
    DumpedValue::Set(members.split(' ').map(|member| member.to_owned().into()).collect())
}

/// Its fields are named `f0`, `f1` and so on.
fn hash(values: impl IntoIterator<Item = String>) -> DumpedValue {
    let field = |(index, value): (usize, String)| (format!("f{index}").into(), value.into());
    DumpedValue::Hash(values.into_iter().enumerate().map(field).collect())
}

fn sorted(mut value: DumpedValue) -> DumpedValue {
    match &mut value {
        DumpedValue::String(_) => {}
        DumpedValue::Hash(fields) => fields.sort(),
        DumpedValue::Set(members) => members.sort(),
        DumpedValue::SortedSet(members) => members.sort_by(|one, other| one.0.cmp(&other.0)),
    }
    value
}

/// The value of a golden payload, or what its error names.
fn expected(name: &str) -> Result<DumpedValue, &'static str> {
    Ok(match name {
        "empty" => DumpedValue::String(Bytes::new()),
        "hello" | "-7" | "300" | "-70000" => DumpedValue::String(name.to_owned().into()),
        "repeated" => DumpedValue::String("abc".repeat(200).into()),
        "packed-hash" | "plain-hash" => hash(NUMBERS.split(' ').map(str::to_owned)),
        "long-hash" => hash([0, 63, 64, 300, 4096, 16378, 16384].map(|bytes| "x".repeat(bytes))),
        "intset-16" => set("-2 1 300"),
        "intset-32" => set("-70000 1"),
        "intset-64" => set("-1 5000000000"),
        "set" => set("a 1 -300 hello"),
        "list" => return Err("a list"),
        "zset" => DumpedValue::SortedSet(vec![("a".into(), 1.0)]),
        "packed-scores" | "plain-scores" => {
            let scores =
                [f64::NEG_INFINITY, -300.0, 0.1, 1.5e300, 1_798_000_000_123.0, f64::INFINITY];
            DumpedValue::SortedSet((0..).map(|n: u8| n.to_string().into()).zip(scores).collect())
        }
        "stream" => return Err("a stream"),
        "field-lifetime" | "plain-field-lifetime" => return Err("fields have lifetimes"),
        other => panic!("unknown payload {other}"),
    })
}

fn decode_body(body: &[u8]) -> Result<DumpedValue, RespError> {
    DumpedValue::decode(&DumpedValue::add_trailer(body.to_vec()), BYTES_MAX)
}

#[test]
fn the_payloads_of_real_servers_are_read_or_refused_by_name() {
    let mut encodings = Vec::new();
    for (name, payload) in golden_payloads() {
        encodings.push(payload[0]);
        match (DumpedValue::decode(&payload, BYTES_MAX), expected(name)) {
            (Ok(value), Ok(expected)) => {
                assert_eq!(DumpedValue::decode(&value.encode(), BYTES_MAX).as_ref(), Ok(&value));
                assert_eq!(sorted(value), sorted(expected), "{name}");
            }
            (Err(error), Err(words)) => assert!(error.text().contains(words), "{name}: {error:?}"),
            other => panic!("{name}: {other:?}"),
        }
    }
    let plain = [STRING, SET, HASH, SET_INTSET, SORTED_SET];
    let packed =
        [HASH_ZIPLIST, HASH_LISTPACK, SET_LISTPACK, SORTED_SET_ZIPLIST, SORTED_SET_LISTPACK];
    for encoding in plain.into_iter().chain(packed) {
        assert!(encodings.contains(&encoding), "no payload has the type {encoding}");
    }
}

#[test]
fn a_string_is_written_as_by_a_server_of_its_version() {
    let payload = DumpedValue::String("hello".into()).encode();
    assert!(golden_payloads().any(|(_, golden)| golden == payload));
}

#[test]
fn scores_in_the_text_of_redis_3_are_read() {
    let members = vec![("a".into(), -1.5), ("b".into(), f64::INFINITY)];
    assert_eq!(decode_body(b"\x03\x02\x01a\x04-1.5\x01b\xfe"), Ok(DumpedValue::SortedSet(members)));
}

#[test]
fn a_changed_or_cut_payload_is_refused_without_a_panic() {
    for (name, payload) in golden_payloads() {
        let body = &payload[..payload.len() - 10];
        for at in 0..payload.len() {
            assert_eq!(DumpedValue::decode(&payload[..at], BYTES_MAX), Err(WRONG_CHECKSUM));
        }
        for at in 0..body.len() {
            assert!(decode_body(&body[..at]).is_err(), "{name} cut at {at}");
            let mut changed = body.to_vec();
            changed[at] ^= 1 << (at % 8);
            if let Ok(value) = decode_body(&changed) {
                assert_eq!(DumpedValue::decode(&value.encode(), BYTES_MAX), Ok(value));
            }
        }
    }
}

#[test]
fn malformed_values_are_refused() {
    for (what, body) in [
        ("an empty set", &b"\x02\x00"[..]),
        ("an empty hash", b"\x10\x07\x07\0\0\0\0\0\xff"),
        ("a member twice", b"\x02\x02\x011\xc0\x01"),
        ("a field twice", b"\x04\x02\x01a\x01x\x01a\x01y"),
        ("a field without a value", b"\x10\x09\x09\0\0\0\x01\0\x05\x01\xff"),
        ("a wrong count", b"\x14\x09\x09\0\0\0\x02\0\x05\x01\xff"),
        ("a wrong size of an element", b"\x14\x09\x09\0\0\0\x01\0\x05\x02\xff"),
        ("numbers without a width", b"\x0b\x08\0\0\0\0\xff\xff\xff\xff"),
        ("a huge string", b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xffa"),
        ("a huge count", b"\x04\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a"),
        ("a repeat before the start", b"\x00\xc3\x02\x03\x20\x00"),
        ("more output than declared", b"\x00\xc3\x05\x03\x00a\xe0\xff\x00"),
        ("bytes after the value", b"\x00\x01ab"),
        ("an empty sorted set", b"\x05\x00"),
        ("a score that is NaN", b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f"),
        ("a text score that is NaN", b"\x03\x01\x01a\xfd"),
        ("a score that is no number", b"\x11\x0d\x0d\0\0\0\x02\0\x81a\x02\x81b\x02\xff"),
        ("a member with two scores", b"\x03\x02\x01a\x011\x01a\x012"),
        ("an unknown type", b"\x63\x00"),
    ] {
        assert_eq!(decode_body(body), Err(BAD_FORMAT), "{what}");
    }
}

#[test]
fn the_limit_counts_decompressed_bytes_and_each_element() {
    let repeats = 10_000;
    let mut bomb = vec![STRING, 0xc3];
    put_length(&mut bomb, 2 + 3 * repeats);
    put_length(&mut bomb, 1 + 264 * repeats);
    bomb.extend(b"\x00a".iter().chain(&b"\xe0\xff\x00".repeat(repeats)));
    assert_eq!(decode_body(&bomb), Err(TOO_LARGE));

    for (value, bytes) in
        [(DumpedValue::String("abc".into()), 3), (set("a b c"), 27), (hash([String::new()]), 18)]
    {
        assert_eq!(DumpedValue::decode(&value.encode(), bytes - 1), Err(TOO_LARGE));
        assert_eq!(DumpedValue::decode(&value.encode(), bytes), Ok(value));
    }
}

//! The libraries give the values that they give in Redis.

use super::{assert_failures, assert_values, run, text};

#[test]
fn json_is_encoded() {
    assert_values(&[
        (
            r"cjson.encode({1, {}, 'a/b\0\127\n', 1e14, 1/3, cjson.null, {a = true}})",
            r#"[1,{},"a\/b\u0000\u007f\n",1e+14,0.33333333333333,null,{"a":true}]"#,
        ),
        (r"hex(cjson.encode('\255'))", "22ff22"),
        ("cjson.encode({[1] = 1, [4] = 2})", "[1,null,null,2]"),
        ("cjson.encode({[1.5] = 2})", r#"{"1.5":2}"#),
        ("cjson.encode_invalid_numbers(true), cjson.encode(1/0)", "true inf"),
    ]);
    assert_failures(&[
        ("cjson.encode({[1] = 1, [40] = 2})", "excessively sparse array"),
        ("cjson.encode(0/0)", "must not be NaN or Inf"),
        ("cjson.encode({[true] = 1})", "table key must be a number or string"),
        ("cjson.encode(type)", "Cannot serialise function"),
    ]);
}

#[test]
fn json_is_decoded() {
    assert_values(&[
        (
            "unpack(cjson.decode('[0.0, -5e3, -1, 0.3e-3, 1023.2, false]'))",
            "0 -5000 -1 0.0003 1023.2 false",
        ),
        (r#"cjson.decode('{"a": {"b": "\\u00e9\\/"}}').a.b"#, "é/"),
        ("cjson.decode('[null]')[1] == cjson.null", "true"),
    ]);
    assert_failures(&[
        ("cjson.decode('{')", "invalid JSON"),
        ("cjson.decode('1 2')", "invalid JSON"),
        ("cjson.decode_max_depth(1) cjson.decode('[[]]')", "too many nested"),
    ]);
}

#[test]
fn message_pack_is_written_and_read() {
    assert_values(&[
        (
            "hex(cmsgpack.pack({}, 1.5, 2^63, type, 'a', {a = 1}, 200, -200))",
            "90ca3fc00000ca5f000000c0a16181a16101ccc8d1ff38",
        ),
        ("hex(cmsgpack.pack(0.1, -2^40))", "cb3fb999999999999ad3ffffff0000000000"),
        (
            "cmsgpack.unpack(cmsgpack.pack(-1, 250, -120, 65530, -32000, 1e5, -1e5, 2^40, -2^40))",
            "-1 250 -120 65530 -32000 100000 -100000 1099511627776 -1099511627776",
        ),
        ("cmsgpack.unpack(cmsgpack.pack(0.1, 1.5, true, nil, 'a'))", "0.1 1.5 true nil a"),
        ("#cmsgpack.unpack(cmsgpack.pack({a = {('x'):rep(70000)}})).a[1]", "70000"),
        (r"cmsgpack.unpack_limit('\1\2\3', 2)", "2 1 2"),
        (r"cmsgpack.unpack_one('\1\2\3', 2)", "-1 3"),
    ]);
    let circular = "local t = {} t[1] = t return (cmsgpack.pack(t):gsub('\\145', 'a'):sub(1, -2))";
    assert_eq!(run(circular), text(&"a".repeat(16)));
    assert_failures(&[
        (r"cmsgpack.unpack('\146\1')", "Missing bytes in input."),
        (r"cmsgpack.unpack('\193')", "Bad data format in input."),
        (r"cmsgpack.unpack('\129\192\1')", "table index is nil"),
        (r"cmsgpack.unpack_one('\1', 5)", "Start offset 5 greater than input length 1."),
    ]);
}

#[test]
fn structs_are_packed_and_unpacked() {
    assert_values(&[
        (
            "hex(struct.pack('>bHi3lfxsc2c0', -1, 4, -5, 6, 1.5, 'ab', 'cde', 'fg'))",
            "ff0004fffffb00000000000000063fc000000061620063646667",
        ),
        (
            "hex(struct.pack('!4bi8!bd', 1, 2, 3, 4))",
            "010000000200000000000000030000000000000000001040",
        ),
        (r"struct.unpack('Bc0sh', '\2abcd\0\255\255')", "ab cd -1 9"),
        (
            "struct.unpack('>dfI2', 'x' .. struct.pack('>dfI2', 0.1, 1.5, 65535), 2)",
            "0.1 1.5 65535 16",
        ),
        ("struct.size('!bic3d')", "24"),
    ]);
    assert_failures(&[
        ("struct.unpack('i', 'a')", "data string too short"),
        ("struct.unpack('!i', 'a', 2^63)", "data string too short"),
        ("struct.unpack('b', 'a', 0)", "offset must be 1 or greater"),
        ("struct.unpack('c0', 'a')", "needs a previous size"),
        ("struct.pack('c3', 'a')", "string too short"),
        ("struct.size('i40')", "larger than limit of 32"),
        ("struct.size('c99999999999')", "integral size overflow"),
        ("struct.size('!3')", "not a power of 2"),
    ]);
}

#[test]
fn bits_are_those_of_a_signed_integer_of_32_bits() {
    assert_values(&[
        ("bit.tobit(2^32 + 1.5), bit.tobit(2^31), bit.bnot(0)", "2 -2147483648 -1"),
        ("bit.band('3', 1), bit.bor(1, 2, 4), bit.bxor(1, 3), bit.bswap(1)", "1 7 2 16777216"),
        ("bit.lshift(1, 33), bit.rshift(-8, 1), bit.arshift(-8, 1)", "2 2147483644 -4"),
        ("bit.rol(1, 33), bit.ror(1, 1)", "2 -2147483648"),
        ("bit.tohex(255), bit.tohex(255, -4), bit.tohex(65535, -2^31)", "000000ff 00FF 0000FFFF"),
    ]);
    assert_failures(&[("bit.band({})", "bad argument #1 to 'band' (number expected, got table)")]);
}

#[test]
fn replaced_standard_functions_work_as_in_lua() {
    let source = "local t = {3, 1}
        table.insert(t, 2) table.insert(t, 1, 9) table.insert(t, '3', 8)
        local seen = {table.concat(t), table.remove(t, 2), table.remove(t), #{table.remove(t, 7)}}
        table.sort(t) seen[5] = table.concat(t)
        table.sort(t, function(a, b) return a > b end) seen[6] = table.concat(t)
        seen[7] = table.foreachi(t, function(i, v) return v == 8 and i or nil end)
        seen[8] = table.foreach({a = 1}, function(k, v) return k .. v end)
        return table.concat(seen, ' ')";
    assert_eq!(run(source), text("93812 3 2 0 189 981 2 a1"));
    assert_values(&[
        ("unpack({1, 2, 3}, -1.5, 2.5)", "nil nil 1 2"),
        ("('ab'):rep('2'), ('ab'):rep(-1), math.random(4, 4), math.random() < 1", "abab  4 true"),
        ("rawset(setmetatable({}, {__newindex = error}), 'a', 1).a", "1"),
    ]);
    assert_failures(&[("math.random(0)", "interval is empty")]);
}

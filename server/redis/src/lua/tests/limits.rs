//! No script hangs its thread, overflows its stack or takes unbounded memory.

use std::time::Duration;

use super::{RunLimits, SMALL_LIMITS, assert_failures, assert_values, run, run_within};
use crate::limits::{MAX_NESTING, MAX_SCRIPT_BYTES};
use crate::{LuaScript, RespError, RespReply};

#[track_caller]
fn assert_limit(resource: &str, sources: &[&str]) {
    for source in sources {
        let result = run_within(SMALL_LIMITS, source);
        let is_reached = matches!(&result, Err(error) if error.text().ends_with(resource));
        assert!(is_reached, "{source}: {:?}", result.err());
        assert_eq!(run("return 1"), RespReply::Integer(1));
    }
}

#[test]
fn an_endless_script_ends() {
    assert_limit(
        "1000000 instructions",
        &[
            "while true do end",
            "local function f() return f() end f()",
            "repeat redis.call('a') until false",
        ],
    );
}

#[test]
fn a_script_ends_when_its_time_is_over() {
    let limits = RunLimits { time: Duration::ZERO, ..SMALL_LIMITS };
    let expected = RespError::fixed("ERR script exceeded the limit of 0 seconds");
    assert_eq!(run_within(limits, "while true do end"), Err(expected));
}

#[test]
fn the_error_of_a_limit_cannot_be_caught() {
    assert_limit(
        "instructions",
        &[
            "while true do pcall(function() while true do end end) end",
            "local function spin() while true do end end while true do xpcall(spin, spin) end",
            "xpcall(error, function() while true do end end)",
        ],
    );
    assert_limit(
        "memory",
        &[
            "pcall(string.rep, 'a', 1e9) return 1",
            "xpcall(function() return ('a'):rep(1e9) end, type) return 1",
            "pcall(cjson.decode, '[' .. ('[],'):rep(1e5) .. '1]') return 1",
        ],
    );
}

#[test]
fn memory_is_bounded() {
    assert_limit(
        "2 MiB of memory",
        &[
            "local s = 'a' while true do s = s .. s end",
            "local t while true do t = {t} end",
            "local s = ('a'):rep(1e5) s:gsub('.', s)",
        ],
    );
}

#[test]
fn a_table_that_shares_its_parts_cannot_expand_beyond_the_limit() {
    let shared = "local t = {('a'):rep(1000)} for i = 1, 15 do t = {t, t, t, t} end";
    for expansion in ["return t", "cjson.encode(t)", "cmsgpack.pack(t)"] {
        assert_limit("memory", &[&format!("{shared} {expansion}")]);
    }
    assert_limit("memory", &["local t = {} t[1], t[2] = t, t return t"]);
    let words = "local t = {} for i = 1, 100 do t[i] = ('a'):rep(1e5) end redis.call(unpack(t))";
    let error = run_within(RunLimits { steps: usize::MAX / 2, ..SMALL_LIMITS }, words).unwrap_err();
    assert!(error.text().ends_with("memory"), "{error:?}");
}

#[test]
fn nesting_is_bounded() {
    let mut reply = run("local t = {} t[1] = t return t");
    let mut depth = 0;
    while let RespReply::Array(mut items) = reply {
        reply = items.remove(0);
        depth += 1;
    }
    assert_eq!(depth, MAX_NESTING);
    assert_eq!(reply, RespReply::Error(RespError::fixed("ERR reached lua stack limit")));
    assert_failures(&[
        ("local t = {} t.a = t cjson.encode(t)", "excessive nesting (101)"),
        ("cjson.decode(('['):rep(1e5))", "too many nested"),
        ("cmsgpack.unpack(('\\145'):rep(1e5))", "too many nested"),
        ("cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes"),
    ]);
}

#[test]
fn recursion_fits_the_stack_of_a_thread() {
    let recurse = || {
        assert_failures(&[
            ("local function f() return 1 + f() end f()", "stack overflow"),
            ("local function f() ('a'):gsub('a', f) end f()", "stack overflow"),
            ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
            (
                "local t = {} setmetatable(t, {__index = function() return t.a end}) t = t.a",
                "stack overflow",
            ),
            ("('a'):rep(1e5):find(('a?'):rep(1e5))", "pattern too complex"),
        ]);
        // The deepest Rust functions, on top of the deepest calls that Lua allows.
        let source = "local t = {} t.a = t
            local function f(depth)
              if depth < 190 then return assert(pcall(f, depth + 1)) end
              pcall(cjson.encode, t)
              pcall(cjson.decode, ('{\"a\":'):rep(200))
              pcall(cmsgpack.unpack, ('\\145'):rep(200))
              pcall(string.find, 'a', ('a-'):rep(300))
            end
            return f(0)";
        assert_eq!(run(source), RespReply::Integer(1));
        assert!(LuaScript::new("(".repeat(100_000).as_bytes()).check().is_err());
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(recurse).unwrap().join().unwrap();
}

#[test]
fn a_pattern_that_backtracks_ends() {
    let inputs = "local s, p = ('a'):rep(50), ('a*'):rep(30) .. 'b'";
    for search in ["s:find(p)", "s:match(p)", "s:gmatch(p)()", "s:gsub(p, '')", "s:gsub(p, {})"] {
        assert_limit("instructions", &[&format!("{inputs} return {search}")]);
    }
    assert_limit("instructions", &["('('):rep(1e5):find('%b()')"]);
}

#[test]
fn loops_of_the_table_library_count_as_instructions() {
    assert_limit("instructions", &["table.insert({}, -2^31 + 1, 1)"]);
    let fields: Vec<_> = (0..=29).map(|power| format!("[2^{power}] = 1")).collect();
    let sparse = format!("local sparse = {{{}}}", fields.join(","));
    for call in ["insert(sparse, 1, 1)", "remove(sparse, 1)", "foreachi(sparse, function() end)"] {
        let source = format!("{sparse} assert(#sparse == 2^29) table.{call}");
        assert_limit("instructions", &[&source]);
    }
}

#[test]
fn huge_counts_take_no_time() {
    assert_values(&[("#(''):rep(2^31 - 1)", "0")]);
    assert_failures(&[
        ("unpack({}, 1, 1e8)", "too many results"),
        ("unpack({}, -2^31 + 1, 2^31 - 1)", "too many results"),
        ("unpack({}, 0, 2^32)", "out of range"),
        ("unpack({}, 0/0, 1)", "out of range"),
        ("cmsgpack.unpack(('\\1'):rep(1e5))", "too many results"),
        ("cmsgpack.unpack(('\\161a'):rep(1e5))", "too many"),
        ("struct.unpack(('b'):rep(1e5), ('a'):rep(1e5))", "too many results"),
    ]);
}

#[test]
fn an_oversized_script_is_refused() {
    assert_eq!(LuaScript::new(&vec![b' '; MAX_SCRIPT_BYTES]).check(), Ok(()));
    let error = LuaScript::new(&vec![b' '; MAX_SCRIPT_BYTES + 1]).check().unwrap_err();
    assert_eq!(error.text(), "ERR script of 262145 bytes exceeds the limit of 262144 bytes");
}

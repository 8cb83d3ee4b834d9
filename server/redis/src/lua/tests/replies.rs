//! What a client and the store see of a script. The expected replies are those of Redis.

use super::{assert_failures, assert_values, echo, run, text};
use crate::RespReply::{Array, Boolean, Double, Integer, Map, NullArray, Set, Verbatim};
use crate::{LuaScript, RespError, RespReply, ScriptInput};

fn error(text: &str) -> RespReply {
    RespReply::Error(RespError::new(text.to_owned()))
}

fn run_with_reply(source: &str, is_resp3: bool, reply: &RespReply) -> RespReply {
    let input = ScriptInput { is_resp3, ..ScriptInput::default() };
    LuaScript::new(source.as_bytes()).run(&input, &mut |_| reply.clone()).unwrap()
}

#[test]
fn a_script_is_named_by_its_sha1() {
    let script = LuaScript::new(b"return 'loaded'");
    assert_eq!(script.digest(), "b534286061d4b9e4026607613b95c06c06015ae8");
    assert_eq!(script.source(), b"return 'loaded'");
}

#[test]
fn each_run_passes_its_own_keys_and_arguments_to_commands() {
    let script = LuaScript::new(b"return server.call('set', KEYS[1], ARGV[1], #ARGV)");
    for (key, value) in [("a", &b"\xff\0"[..]), ("b", b"")] {
        let input =
            ScriptInput { keys: vec![key.into()], arguments: vec![value.into()], is_resp3: false };
        let words = vec![text("set"), text(key), RespReply::text(value), text("1")];
        assert_eq!(script.run(&input, &mut echo), Ok(Array(words)));
    }
}

#[test]
fn numbers_reach_commands_without_loss() {
    assert_values(&[(
        "unpack(redis.call(2^53 - 1, 2e8, 1e17, 0.1, -1.5, 1e20, 1/0))",
        "9007199254740991 200000000 100000000000000000 0.1 -1.5 1e20 inf",
    )]);
}

#[test]
fn a_command_takes_thousands_of_words() {
    let list = "local t = {} for i = 1, 7990 do t[i] = 'k' .. i end";
    assert_eq!(run(&format!("{list} return #redis.call(unpack(t, 1, 7800))")), Integer(7800));
    assert_failures(&[(&format!("{list} redis.call(unpack(t))"), "too many values")]);
}

#[test]
fn results_become_replies() {
    for (result, expected) in [
        ("", RespReply::NULL),
        ("-100.9, 2", Integer(-100)),
        ("{true, false, 'a', nil, 5}", Array(vec![Integer(1), RespReply::NULL, text("a")])),
        ("{ok = 'a\\r\\nb'}", RespReply::status("a  b")),
        ("{err = 'x', ok = 'y'}", error("x")),
        ("{double = 2}", Double(2.0)),
        ("{big_number = '12'}", text("12")),
        ("{map = {a = 1}}", Map(vec![(text("a"), Integer(1))])),
        ("{set = {a = true}}", Set(vec![text("a")])),
        ("{verbatim_string = {format = 'txt', string = 'a'}}", Verbatim("a".into())),
        ("setmetatable({}, {__index = error})", Array(vec![])),
        ("select(2, pcall(string.byte, ('a'):rep(7000), 1, -1))", Integer(97)),
        ("_G", Array(vec![])),
        ("redis.status_reply('FINE')", RespReply::status("FINE")),
        ("redis.error_reply('x')", error("ERR x")),
        ("redis.error_reply('-MY text')", error("MY text")),
        ("redis.error_reply(1)", error("ERR wrong number or type of arguments")),
        ("redis.pcall('fail')", RespReply::Error(RespError::WRONG_TYPE)),
    ] {
        assert_eq!(run(&format!("return {result}")), expected, "{result}");
    }
}

#[test]
fn replies_of_commands_have_the_protocol_that_the_script_chose() {
    let pair = Array(vec![text("a"), Integer(1)]);
    for (reply, in_resp2) in [
        (Map(vec![(text("a"), Integer(1))]), pair.clone()),
        (pair.clone(), pair),
        (Set(vec![text("a")]), Array(vec![text("a")])),
        (Double(1.5), text("1.5")),
        (Boolean(false), Integer(0)),
        (Verbatim("a".into()), text("a")),
        (RespReply::OK, RespReply::OK),
    ] {
        assert_eq!(run_with_reply("redis.setresp(3) return redis.call('x')", true, &reply), reply);
        assert_eq!(run_with_reply("return redis.call('x')", true, &reply), in_resp2);
    }
    for null in [RespReply::NULL, NullArray] {
        let source = "return tostring(redis.call('x'))";
        assert_eq!(run_with_reply(source, true, &null), text("false"));
        assert_eq!(run_with_reply(&format!("redis.setresp(3) {source}"), true, &null), text("nil"));
    }
    assert_eq!(run("redis.setresp(3) return false"), Integer(0));
}

#[test]
fn an_error_names_the_script_and_the_line() {
    for (source, expected) in [
        ("\nreturn redis.call('fail')", RespError::WRONG_TYPE.text()),
        ("\nerror('x')", "ERR user_script:2: x"),
        ("#!lua\nerror('x', 0)", "ERR x"),
        ("\nerror({err = 'MY x'})", "MY x"),
        ("\nerror({})", "ERR unknown error"),
        ("\nerror()", "ERR nil"),
        ("\na = 1", "ERR user_script:2: Attempt to modify a readonly table"),
        ("\nunpack({}, 1, 1e8)", "ERR user_script:2: too many results to unpack"),
        ("\nreturn ('a'):find('[')", "ERR user_script:2: malformed pattern (missing ']')"),
    ] {
        let digest = LuaScript::new(source.as_bytes()).digest().to_owned();
        assert_eq!(run(source), error(&format!("{expected} script: {digest}, on @user_script:2.")));
    }
}

#[test]
fn scripts_catch_errors() {
    let wrong_type = format!("false {}", RespError::WRONG_TYPE.text());
    assert_values(&[
        ("pcall(function(...) return ... end, 1, nil, 3)", "true 1 nil 3"),
        ("pcall(redis.call, 'fail')", &wrong_type),
        ("xpcall(function() redis.call('fail') end, function(e) return e.err end)", &wrong_type),
        ("select(2, pcall(error, {code = 7})).code", "7"),
        ("select(2, pcall(string.gsub, 'a', 'a', function() error({code = 7}) end)).code", "7"),
        ("type(select(2, pcall(cjson.decode, '{')))", "string"),
        ("xpcall(error, error)", "false error in error handling"),
        ("xpcall(function() return 1, 2 end, error)", "true 1 2"),
    ]);
}

#[test]
fn the_redis_library_checks_its_arguments() {
    assert_failures(&[
        ("redis.call()", "at least one argument"),
        ("redis.call('get', {})", "must be strings or integers"),
        ("redis.sha1hex()", "wrong number"),
        ("redis.setresp(4)", "must be 2 or 3"),
        ("redis.log(9, 'a')", "Invalid debug level"),
        ("redis.set_repl(12345)", "Invalid replication flags"),
    ]);
    assert_values(&[
        ("redis.sha1hex('')", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("redis.replicate_commands(), redis.log(redis.LOG_WARNING, 'a')", "true"),
        ("redis.REDIS_VERSION, redis.REDIS_VERSION_NUM", "7.2.0 459264"),
    ]);
}

#[test]
fn a_script_that_does_not_compile_is_refused() {
    for (source, expected) in [
        (
            "return (",
            "ERR Error compiling script (new function): \
             user_script:1: unexpected symbol near '<eof>'",
        ),
        ("#!lua", "ERR Invalid script shebang"),
        ("#!python\n", "ERR Unexpected engine in script shebang: #!python"),
        ("#!lua a=b\n", "ERR Unknown lua shebang option: a=b"),
        ("#!lua flags=allow-oom,x\n", "ERR Unexpected flag in script shebang: x"),
    ] {
        let script = LuaScript::new(source.as_bytes());
        assert_eq!(script.check().unwrap_err().text(), expected);
        assert_eq!(script.run(&ScriptInput::default(), &mut echo).unwrap_err().text(), expected);
    }
    assert_eq!(LuaScript::new(b"#!lua flags=allow-oom\nerror() -- not run").check(), Ok(()));
}

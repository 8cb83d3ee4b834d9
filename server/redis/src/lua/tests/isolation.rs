//! A script reaches nothing outside its run.

use super::{assert_failures, assert_values, run};
use crate::limits::MAX_COMPILED_SCRIPTS;
use crate::{LuaScript, RespError, RespReply, ScriptInput};

#[test]
fn scripts_have_no_files_clock_or_loader() {
    let names = "coroutine newproxy load loadstring dofile loadfile require module package getfenv \
                 setfenv print collectgarbage gcinfo os io debug";
    for name in names.split(' ') {
        let expected = format!(
            "user_script:1: Script attempted to access nonexistent global variable '{name}'"
        );
        assert_failures(&[(&format!("return {name}"), &expected)]);
    }
    assert_values(&[("string.dump, ('').dump, string.gfind", "nil nil nil")]);
}

#[test]
fn bytecode_is_refused() {
    let lua = mlua::Lua::new();
    let bytecode = lua.load("return 1").into_function().unwrap().dump(false);
    let error = LuaScript::new(&bytecode).check().unwrap_err();
    assert!(error.text().starts_with("ERR Error compiling script"), "{error:?}");
}

#[test]
fn shared_tables_cannot_be_changed() {
    let tables = "_G redis server string table math cjson cmsgpack struct bit getmetatable('') \
                  getmetatable('').__index getmetatable(_G) getmetatable(getmetatable(_G))";
    for table in tables.split(' ') {
        for change in
            ["t.len = 1", "rawset(t, 'a', 1)", "setmetatable(t, nil)", "table.insert(t, 1)"]
        {
            let source = format!("local t = {table}; {change}");
            assert_failures(&[(&source, "Attempt to modify a readonly table")]);
        }
    }
    assert_failures(&[("redis = 1", "readonly"), ("function f() end", "readonly")]);
}

#[test]
fn settings_end_with_their_run() {
    run("redis.setresp(3) cjson.encode_max_depth(1) KEYS[1] = 'a' setmetatable(ARGV, {})");
    assert_values(&[("cjson.encode({{}}), #KEYS, getmetatable(ARGV)", "[{}] 0 nil")]);
    assert_eq!(run("return false"), RespReply::NULL);
}

#[test]
fn a_seed_applies_to_its_own_run_only() {
    let draw = "return math.random(2^52)";
    let [first, second] = [(); 2].map(|()| (run(&format!("math.randomseed(7) {draw}")), run(draw)));
    assert_eq!(first.0, second.0);
    assert_ne!(first.1, second.1);
}

#[test]
fn more_scripts_than_a_thread_keeps_run_correctly() {
    for number in (0..3 * MAX_COMPILED_SCRIPTS as i64).chain(0..3) {
        assert_eq!(run(&format!("return {number}")), RespReply::Integer(number));
    }
}

#[test]
fn a_panic_in_a_command_is_not_a_failure_of_the_script() {
    for source in ["redis.call('a')", "pcall(pcall, redis.call, 'a') return 1"] {
        let script = LuaScript::new(source.as_bytes());
        let result = script.run(&ScriptInput::default(), &mut |_| panic!("a bug in a command"));
        assert_eq!(result, Err(RespError::fixed("ERR internal error in a script")));
        assert_eq!(run("return 1"), RespReply::Integer(1));
    }
}

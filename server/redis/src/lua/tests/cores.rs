//! Many slow scripts at once stay within the memory of their machine.

use std::{
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
    thread,
    time::Duration,
};

use bytes::Bytes;

use super::{LuaScript, RunLimits, ScriptInput, with_interpreter};
use crate::{
    RespReply,
    lua::cores::{ScriptCores, note_read_bytes},
};

const MIB: usize = 1 << 20;
const SCRIPTS: usize = 12;
/// Longer than a slice.
const COMMAND_TIME: Duration = Duration::from_millis(3);

/// Four scripts may begin, and 3.2 MiB may be paused.
fn new_small_machine() -> &'static ScriptCores {
    Box::leak(Box::new(ScriptCores::new(64, 32 * MIB)))
}

/// Runs scripts that keep `lua_bytes` and `read_bytes` for a few slices. Returns how many of them have
/// had their memory at the same time.
fn count_overlapping_scripts(lua_bytes: usize, read_bytes: usize) -> usize {
    let source = format!(
        "local kept = ('x'):rep({lua_bytes})
         redis.call('begin')
         for i = 1, 3 do redis.call('work') for j = 1, 200 do end end
         redis.call('end')"
    );
    let script = LuaScript::new(source.as_bytes());
    let cores = new_small_machine();
    let running = AtomicUsize::new(0);
    let peak = AtomicUsize::new(0);
    let execute = |words: Vec<Bytes>| {
        if words[0] == "begin" {
            note_read_bytes(read_bytes);
            peak.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
        } else if words[0] == "end" {
            running.fetch_sub(1, SeqCst);
        } else {
            thread::sleep(COMMAND_TIME);
        }
        RespReply::OK
    };
    let run_script = || {
        let _share = cores.take_share();
        let limits = RunLimits { time: Duration::MAX, ..RunLimits::DEFAULT };
        let input = ScriptInput::default();
        let reply = with_interpreter(limits, |lua| lua.run(&script, &input, &mut { execute }));
        assert_eq!(reply, Ok(RespReply::Bulk(None)));
    };
    thread::scope(|scope| {
        for _ in 0..SCRIPTS {
            scope.spawn(run_script);
        }
    });
    peak.into_inner()
}

#[test]
fn a_small_machine_begins_only_a_few_slow_scripts_at_once() {
    assert!(count_overlapping_scripts(1, 0) <= 4);
}

#[test]
fn a_slow_script_whose_memory_has_no_room_runs_to_its_end_without_a_pause() {
    assert!(count_overlapping_scripts(2 * MIB, 0) <= 2);
    assert_eq!(count_overlapping_scripts(4 * MIB, 0), 1);
    assert_eq!(count_overlapping_scripts(1, 4 * MIB), 1);
}

#[test]
fn only_a_few_threads_keep_their_interpreters() {
    let cores = new_small_machine();
    let ask_on_new_thread = || thread::spawn(|| cores.may_keep_interpreter()).join().unwrap();
    assert!(ask_on_new_thread());
    assert!(cores.may_keep_interpreter());
    assert!(cores.may_keep_interpreter());
    assert!(!ask_on_new_thread());
}

//! The resident memory of real processes, with the binary's allocator.

#![cfg(target_os = "linux")]

use std::path::Path;
use std::time::{Duration, Instant};

use switchboard_harness::{BlockingRespClient, TIMEOUT, TestProcess, wait_until};

use crate::support::{binary, server_binary, write_store_config};

const MIB: u64 = 1 << 20;
const SETTINGS: &str = "listen_resp = \"127.0.0.1:0\"\nsegment_bytes = 4194304\n\
                        checkpoint_bytes = 8388608\nlog_bytes_max = 16777216";
/// Huge pages add tens of MiB of unused resident memory, at moments that the kernel chooses.
const NO_HUGE_PAGES: (&str, &str) = ("MIMALLOC_ALLOW_THP", "0");
/// By default, freed pages stay resident for a second, so a peak depends on timing.
const NO_PURGE_DELAY: (&str, &str) = ("MIMALLOC_PURGE_DELAY", "0");

fn start_store(node: u64, data: &Path, flags: &[&str], variables: &[(&str, &str)]) -> TestProcess {
    let name = format!("store-{node}");
    let binary = server_binary(&name).with_variables(variables.iter().copied());
    binary.start_store(node, &data.join(name), flags).unwrap()
}

/// The memory that the system cannot take back.
fn resident_bytes(process: &TestProcess) -> u64 {
    read_anonymous_bytes(process.pid())
}

pub(crate) fn read_anonymous_bytes(pid: impl std::fmt::Display) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    kib.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

/// A metric of the only shard; 0 if the node does not report it yet.
fn read_metric(store: &TestProcess, name: &str) -> u64 {
    let metrics = store.metrics();
    let name = format!("switchboard_store_{name}{{");
    let line = metrics.lines().find(|it| it.starts_with(&name) && it.contains("shard=\"0\""));
    line.map_or(0, |it| it.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64)
}

/// Sets the keys to values of `len` bytes. Repeats what fails, for example in an election.
fn write_values(store: &TestProcess, keys: impl Iterator<Item = u64>, len: u64) {
    let mut redis = BlockingRespClient::connect(store);
    let value = "x".repeat(len as usize);
    let encode_mset = |keys: &[u64]| {
        let pairs = keys.iter().map(|key| format!("$8\r\n{key:08}\r\n${len}\r\n{value}\r\n"));
        format!("*{}\r\n$4\r\nMSET\r\n{}", 1 + 2 * keys.len(), String::from_iter(pairs))
    };
    // A command for each key would take an unoptimized node several times as long.
    let keys_per_command = (MIB / 16 / len).clamp(1, 256) as usize;
    for keys in Vec::from_iter(keys).chunks((MIB / 4 / len) as usize) {
        let commands = Vec::from_iter(keys.chunks(keys_per_command).map(encode_mset));
        wait_until("the values are written", || {
            redis.send(commands.concat());
            redis.lines().take(commands.len()).filter(|it| it == "+OK").count() == commands.len()
        });
    }
}

/// Restarts a node, and returns the most memory that it was seen with until it has caught up.
fn peak_of_restart(store: &mut TestProcess, index: u64) -> u64 {
    store.respawn().unwrap();
    store.wait_listening(3).unwrap();
    let deadline = Instant::now() + 5 * TIMEOUT;
    let mut peak = 0;
    loop {
        let has_caught_up = read_metric(store, "applied_index") >= index;
        // A request for the metrics costs the node much CPU time. So ten samples of memory follow each.
        for _ in 0..10 {
            peak = peak.max(resident_bytes(store));
            std::thread::sleep(Duration::from_millis(10));
        }
        if has_caught_up {
            return peak;
        }
        assert!(Instant::now() < deadline, "the node does not catch up");
    }
}

#[test]
fn a_returning_node_needs_no_second_copy_of_its_sessions() {
    const SESSIONS: u64 = 16_000;
    const SESSION_BYTES: u64 = 4_000;
    let data = tempfile::tempdir().unwrap();
    let config = write_store_config(SETTINGS, data.path());
    let flags = ["--config", &config];
    let mut stores = vec![
        start_store(1, data.path(), &flags, &[]),
        start_store(2, data.path(), &flags, &[]),
        start_store(3, data.path(), &flags, &[NO_HUGE_PAGES, NO_PURGE_DELAY]),
    ];
    binary().init_cluster(&mut stores, 1, &[]).unwrap();
    let mut returning = stores.pop().unwrap();
    write_values(&stores[0], 0..SESSIONS, SESSION_BYTES);
    let read_index = |store| read_metric(store, "applied_index");
    let usual = peak_of_restart(&mut returning, read_index(&stores[0]));
    returning.kill().unwrap();

    // Each replica purges its log up to its previous checkpoint, at the least.
    for _ in 0..3 {
        let index = stores.iter().map(read_index).max().unwrap();
        let has_checkpoint = (0..1_000).any(|_| {
            write_values(&stores[0], std::iter::repeat_n(SESSIONS, 40), 50_000);
            stores.iter().all(|it| read_metric(it, "checkpoint_index") > index)
        });
        assert!(has_checkpoint);
    }
    let peak = peak_of_restart(&mut returning, read_index(&stores[0]));
    returning.wait_for_message("snapshot installed");
    assert!(peak < usual + SESSIONS * SESSION_BYTES / 3, "{} and {} MiB", usual / MIB, peak / MIB);
}

#[test]
fn resident_memory_follows_the_values_when_their_sizes_shift() {
    const ROUND_BYTES: u64 = 32 * MIB;
    let data = tempfile::tempdir().unwrap();
    let config = write_store_config(SETTINGS, data.path());
    let flags = ["--single", "--config", &config];
    let mut store = start_store(1, data.path(), &flags, &[NO_HUGE_PAGES]);
    store.wait_ready().unwrap();
    let mut with_first_round = None;
    for (round, len) in (0..).zip([950, 1_900, 2_800, 3_900]) {
        let keys = (round << 20..).take((ROUND_BYTES / len) as usize);
        write_values(&store, keys.clone(), len);
        with_first_round.get_or_insert(resident_bytes(&store));
        // A tenth stays, and would hold all pages of the allocator.
        write_values(&store, keys.filter(|key| key % 10 != 0), 10);
    }
    let bytes_max = with_first_round.unwrap() + ROUND_BYTES / 2;
    wait_until("the memory is returned", || {
        // An idle log keeps its last entries in memory.
        write_values(&store, 1..2, 100_000);
        resident_bytes(&store) < bytes_max
    });
}

#[test]
fn an_idle_node_gives_back_the_memory_that_it_has_freed() {
    const FILLED_BYTES: u64 = 160 * MIB;
    let data = tempfile::tempdir().unwrap();
    let config = write_store_config(SETTINGS, data.path());
    let mut store = start_store(1, data.path(), &["--single", "--config", &config], &[]);
    store.wait_ready().unwrap();
    write_values(&store, 0..FILLED_BYTES / 3_900, 3_900);
    let filled = resident_bytes(&store);
    let mut redis = BlockingRespClient::connect(&store);
    redis.send("FLUSHALL\r\n");
    wait_until("the memory is returned", || resident_bytes(&store) < filled - FILLED_BYTES / 2);
}

#[test]
fn reads_of_many_sizes_take_little_memory() {
    const SESSIONS: usize = 20;
    const CONNECTIONS: usize = 300;
    switchboard_process::open_files::raise_limit();
    let data = tempfile::tempdir().unwrap();
    let flags = ["--single", "--shards", "1", "--listen-resp", "127.0.0.1:0"];
    let mut writer = start_store(1, data.path(), &flags, &[]);
    writer.wait_ready().unwrap();
    for session in 1..=SESSIONS as u64 {
        write_values(&writer, [session].into_iter(), 10_000 * session);
    }
    // After a restart, the values are read from their files.
    drop(writer);
    let mut store = start_store(1, data.path(), &flags, &[NO_PURGE_DELAY]);
    store.wait_ready().unwrap();
    let mut pool = Vec::from_iter((0..CONNECTIONS).map(|_| BlockingRespClient::connect(&store)));
    for round in 0..5 {
        for (number, client) in pool.iter_mut().enumerate() {
            client.send(format!("GET {:08}\r\n", 1 + (number + round) % SESSIONS));
        }
        for (number, client) in pool.iter_mut().enumerate() {
            let len = client.lines().nth(1).unwrap().len();
            assert_eq!(len, 10_000 * (1 + (number + round) % SESSIONS));
        }
        let used = resident_bytes(&store);
        assert!(used < 256 * MIB, "{} MiB", used / MIB);
    }
}

#[test]
fn the_threads_of_slow_scripts_do_not_keep_what_their_scripts_have_freed() {
    const SCRIPTS: usize = 60;
    // Its strings are too large for the event loop. It ends within a few slices.
    const SCRIPT: &str = "local kept = {('x'):rep(1e5)} for i = 2, 60 do kept[i] = kept[1] .. i end \
                          for i = 1, 3e5 do end return 1";
    let data = tempfile::tempdir().unwrap();
    let flags = ["--single", "--shards", "4", "--listen-resp", "127.0.0.1:0"];
    let mut store = start_store(1, data.path(), &flags, &[NO_HUGE_PAGES, NO_PURGE_DELAY]);
    store.wait_ready().unwrap();
    let before = resident_bytes(&store);
    let mut pool = Vec::from_iter((0..SCRIPTS).map(|_| BlockingRespClient::connect(&store)));
    for (number, client) in pool.iter_mut().enumerate() {
        client.send(format!("EVAL \"{SCRIPT}\" 1 key-{number}\r\n"));
    }
    for client in &mut pool {
        assert_eq!(client.read_line(), ":1");
    }
    let kept = resident_bytes(&store).saturating_sub(before);
    assert!(kept < 96 * MIB, "{} MiB", kept / MIB);
}

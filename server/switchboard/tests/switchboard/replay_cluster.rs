//! Replays conversations through a cluster of three stores, one of which is killed with SIGKILL and
//! restarted every few seconds. Afterwards no message is lost, out of order or delivered twice, and
//! all replicas have the same state.
//!
//! These variables change a run:
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `SWITCHBOARD_TEST_KILLS` | 3 | number of kills |
//! | `SWITCHBOARD_TEST_KILL_EVERY_MS` | 2,000; 4,000 in a full run | mean time between kills |
//! | `SWITCHBOARD_TEST_RESTARTS` | 0 | every n-th time, restart a node cleanly instead; 0: never |
//! | `SWITCHBOARD_TEST_REPLAY_FILE` | generated | file of conversations |
//! | `SWITCHBOARD_TEST_REPLAY_ARGS` | `--speedup 2` | further arguments of `bench replay` |

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use switchboard_harness::{is_full_run, store_addresses};

use crate::support::{
    self, env_or, spawn, start_chat, start_cluster, start_gateway, text, write_conversations,
};

fn prepare_corpus_file(dir: &Path, length: usize) -> PathBuf {
    if let Some(path) = std::env::var_os("SWITCHBOARD_TEST_REPLAY_FILE") {
        return path.into();
    }
    let path = dir.join("conversations.jsonl");
    let users = if is_full_run() { 40 } else { 16 };
    write_conversations(&path, users, 2 * users, length);
    path
}

#[test]
fn no_message_is_lost_while_store_nodes_are_killed() {
    let kills: usize = env_or("SWITCHBOARD_TEST_KILLS", 3);
    // A message takes 0.7 to 1.1 s: a pause of half a second, and the time until its users are
    // online. A restart takes about 2 s. A busy machine needs longer conversations.
    let length = if is_full_run() { 24 + 8 * kills } else { 6 + 4 * kills };
    let lengths = [1, 4, 16].map(|factor| factor * length);
    let had_all_kills = lengths.into_iter().any(|length| replay_and_check(length, kills) == kills);
    assert!(had_all_kills, "the conversations were too short");
}

/// Returns how many kills happened before the conversations ended.
fn replay_and_check(conversation_length: usize, kills_wanted: usize) -> usize {
    let seed = env_or("SWITCHBOARD_TEST_SEED", u64::from(std::process::id()));
    let default_ms = if is_full_run() { 4_000 } else { 2_000 };
    let every_ms: u64 = env_or("SWITCHBOARD_TEST_KILL_EVERY_MS", default_ms);
    let restarts: usize = env_or("SWITCHBOARD_TEST_RESTARTS", 0);
    eprintln!("seed {seed} (SWITCHBOARD_TEST_SEED)");
    let mut random = StdRng::seed_from_u64(seed);
    let dir = tempfile::tempdir().unwrap();
    let mut stores = start_cluster(dir.path(), 4);
    let store = store_addresses(&stores);
    let mut chat = start_chat(&store, &["--name", "chat-1"]);
    let mut gateway = start_gateway(&store, &["--name", "gateway-1"]);
    chat.wait_ready().unwrap();
    gateway.wait_ready().unwrap();

    let report_path = dir.path().join("report.json");
    let mut replay = support::command(["bench", "replay"]);
    replay.arg(prepare_corpus_file(dir.path(), conversation_length));
    replay.args(["--gateway", &gateway.arg("--listen-tcp"), "--offline-mean", "2"]);
    replay.args(["--drain-timeout", "120", "--seed", &seed.to_string()]);
    replay.arg("--json").arg(&report_path);
    let extra_args: String = env_or("SWITCHBOARD_TEST_REPLAY_ARGS", "--speedup 2".to_owned());
    replay.args(extra_args.split_whitespace());
    let mut replay = spawn(replay);

    let started = Instant::now();
    let mut kills = 0;
    while replay.is_running() {
        let due = Duration::from_millis(every_ms).mul_f64(random.random_range(0.5..1.5));
        let next_kill = Instant::now() + due;
        while replay.is_running() && (Instant::now() < next_kill || kills == kills_wanted) {
            std::thread::sleep(Duration::from_millis(20));
        }
        if replay.is_running() {
            kills += 1;
            let (victim, action) = if restarts > 0 && kills % restarts == 0 {
                let next = kills / restarts % stores.len();
                assert!(stores[next].terminate().unwrap().success(), "it stops cleanly");
                stores[next].restart().unwrap();
                (next, "restarted")
            } else {
                let victim = random.random_range(0..stores.len());
                stores[victim].kill_and_restart(&mut random).unwrap();
                (victim, "killed")
            };
            eprintln!("{:6.1} s: {action} store {}", started.elapsed().as_secs_f64(), victim + 1);
        }
    }
    let status = replay.wait().unwrap();
    let errors = replay.stderr();
    let report = std::fs::read(&report_path).map(|bytes| text(&bytes)).unwrap_or_default();
    eprintln!("{errors}\n{report}");
    assert!(status.success(), "seed {seed}: {errors}");
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    for field in ["lost", "out_of_order", "shown_twice", "body_mismatches", "unaccepted"] {
        assert_eq!(report[field], 0, "{field}");
    }
    assert_eq!(report["accepted"], report["messages"]);
    eprintln!("{}", support::run_successfully(["shard", "compare", "--store", &store]));
    for server in [&mut gateway, &mut chat].into_iter().chain(&mut stores) {
        assert!(server.terminate().unwrap().success(), "{server} stops cleanly");
    }
    kills
}

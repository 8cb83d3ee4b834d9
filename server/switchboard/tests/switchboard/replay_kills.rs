//! Replays conversations through a store, a chat and a gateway, each of which is killed with
//! SIGKILL and restarted while requests are in flight.
//!
//! These variables change a run:
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `SWITCHBOARD_TEST_KILLS` | 1; 3 in a full run | number of kills of each process |
//! | `SWITCHBOARD_TEST_KILL_EVERY_MS` | 1,500 | mean time between kills |
//! | `SWITCHBOARD_TEST_REPLAY_FILE` | generated | file of conversations |
//! | `SWITCHBOARD_TEST_REPLAY_ARGS` | `--speedup 2` | further arguments of `bench replay` |

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use switchboard_harness::{TestProcess, is_full_run};

use crate::support::{
    self, env_or, spawn, start_chat, start_gateway, start_single_store, text, write_conversations,
};

fn prepare_corpus_file(dir: &Path, length: usize) -> PathBuf {
    if let Some(path) = std::env::var_os("SWITCHBOARD_TEST_REPLAY_FILE") {
        return path.into();
    }
    let path = dir.join("conversations.jsonl");
    write_conversations(&path, 50, 120, length);
    path
}

fn start_servers(data: &Path) -> [TestProcess; 3] {
    let store = start_single_store(&data.join("store"), &["--shards", "4"]);
    let store_address = store.arg("--listen");
    let chat = start_chat(&store_address, &["--name", "chat-1"]);
    let gateway = start_gateway(&store_address, &["--name", "gateway-1"]);
    let mut servers = [store, chat, gateway];
    servers.iter_mut().for_each(|server| drop(server.wait_ready().unwrap()));
    servers
}

#[test]
fn no_message_is_lost_while_every_kind_of_process_is_killed() {
    let kills: usize = env_or("SWITCHBOARD_TEST_KILLS", if is_full_run() { 3 } else { 1 });
    // Messages are a second apart. The replay halves these pauses, but also waits for offline
    // users. If a short replay ends too early or repeats no message, a long one follows.
    if !is_full_run() && replay_and_check(12 * kills, kills, &[]) {
        return;
    }
    let kills: usize = env_or("SWITCHBOARD_TEST_KILLS", 3);
    let is_conclusive = replay_and_check(16 + 12 * kills, kills, &["--require-repeats"]);
    assert!(is_conclusive, "the conversations were too short, or no message was in flight");
}

/// Returns true if all kills happened before the conversations ended, and a message was repeated.
fn replay_and_check(conversation_length: usize, kills_wanted: usize, flags: &[&str]) -> bool {
    let seed = env_or("SWITCHBOARD_TEST_SEED", u64::from(std::process::id()));
    let every_ms: u64 = env_or("SWITCHBOARD_TEST_KILL_EVERY_MS", 1_500);
    eprintln!("seed {seed} (SWITCHBOARD_TEST_SEED)");
    let mut random = StdRng::seed_from_u64(seed);
    let dir = tempfile::tempdir().unwrap();
    let mut servers = start_servers(dir.path());
    let [_, _, gateway] = &servers;
    let gateways = format!("{},ws://{}", gateway.arg("--listen-tcp"), gateway.arg("--listen-ws"));
    let report_path = dir.path().join("report.json");
    let mut replay = support::command(["bench", "replay"]);
    replay.arg(prepare_corpus_file(dir.path(), conversation_length));
    replay.args(["--gateway", &gateways, "--offline-mean", "2"]).args(flags);
    replay
        .args(["--drain-timeout", "120", "--seed", &seed.to_string()])
        .arg("--json")
        .arg(&report_path);
    let extra_args: String = env_or("SWITCHBOARD_TEST_REPLAY_ARGS", "--speedup 2".to_owned());
    replay.args(extra_args.split_whitespace());
    let mut replay = spawn(replay);

    let started = Instant::now();
    let mut kills = 0;
    while replay.is_running() {
        std::thread::sleep(Duration::from_millis(50));
        if kills == servers.len() * kills_wanted {
            continue;
        }
        std::thread::sleep(Duration::from_millis(every_ms).mul_f64(random.random_range(0.3..1.7)));
        if replay.is_running() {
            let server = &mut servers[kills % 3];
            server.kill_and_restart(&mut random).unwrap();
            eprintln!("{:6.1} s: killed {server}", started.elapsed().as_secs_f64());
            kills += 1;
        }
    }
    let status = replay.wait().unwrap();
    let errors = replay.stderr();
    eprintln!("{errors}");
    let report = std::fs::read(&report_path).map(|bytes| text(&bytes)).unwrap_or_default();
    eprintln!("{report}");
    assert!(status.success(), "seed {seed}: {errors}");
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    for field in ["lost", "out_of_order", "shown_twice", "body_mismatches", "unaccepted"] {
        assert_eq!(report[field], 0, "{field}");
    }
    assert_eq!(report["accepted"], report["messages"]);
    for server in servers.iter_mut().rev() {
        assert!(server.terminate().unwrap().success(), "{server} stops cleanly");
    }
    kills == servers.len() * kills_wanted && report["repeats"].as_u64() > Some(0)
}

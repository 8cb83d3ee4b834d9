//! Each message id is written to disk once, even if many checkpoints refer to it.

use std::path::{Path, PathBuf};

use switchboard_engine::{
    CommandStatus, Rules,
    internal::{ShardOptions, fs::Files},
};

use super::support::{GROUP, LogDriver, TestReplica, enqueue, enqueue_reply};

fn options_with_purge() -> ShardOptions {
    ShardOptions { purge_after_checkpoint: true }
}

fn list_id_files(replica: &TestReplica) -> Vec<PathBuf> {
    let is_one = |path: &PathBuf| path.extension().is_some_and(|e| e == "ids");
    replica.files.paths().into_iter().filter(is_one).collect()
}

fn id_file_bytes(replica: &TestReplica) -> usize {
    let files = list_id_files(replica);
    files.iter().map(|path| replica.files.content(path).expect("the file exists").len()).sum()
}

fn send_messages(replica: &TestReplica, driver: &mut LogDriver, numbers: std::ops::Range<u64>) {
    let commands: Vec<_> = numbers.map(|number| enqueue("bob", 1, number, "")).collect();
    for reply in driver.propose(&[replica], &commands) {
        assert_eq!(enqueue_reply(reply).status, CommandStatus::Ok);
    }
}

fn is_duplicate(replica: &TestReplica, driver: &mut LogDriver, number: u64) -> bool {
    let reply = driver.propose_one(&[replica], enqueue("eve", 1, number, ""));
    enqueue_reply(reply).status == CommandStatus::Duplicate
}

#[test]
fn an_id_is_written_once_and_remembered_through_checkpoints_and_restarts() {
    let mut replica = TestReplica::new(31, options_with_purge());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    for round in 0..10 {
        send_messages(&replica, &mut driver, round * 500..(round + 1) * 500);
        replica.shard.checkpoint().expect("checkpoint");
        assert_eq!(list_id_files(&replica).len() as u64, round + 1);
        if round % 3 == 0 {
            let hash = replica.shard.state_hash();
            replica = replica.reopen();
            assert_eq!(replica.shard.state_hash(), hash);
        }
    }
    let written = id_file_bytes(&replica);
    assert!(written < 5_000 * 18 + 10 * 100, "{written} bytes for 5,000 ids");
    for number in (0..5_000).step_by(97) {
        assert!(is_duplicate(&replica, &mut driver, number), "{number}");
    }
    assert!(!is_duplicate(&replica, &mut driver, 5_000));
}

#[test]
fn an_id_file_without_remembered_ids_is_removed() {
    let mut replica = TestReplica::new(32, options_with_purge());
    let rules = Rules { dedup_horizon_ms: 80_000, ..Rules::default() };
    let mut driver = LogDriver::initialize(&[&replica], rules);
    for round in 0..20 {
        send_messages(&replica, &mut driver, round * 10..(round + 1) * 10);
        replica.shard.checkpoint().expect("checkpoint");
        driver.now_ms += 10_000;
    }
    assert!((8..=10).contains(&list_id_files(&replica).len()), "{:?}", list_id_files(&replica));
    let hash = replica.shard.state_hash();
    replica = replica.reopen();
    assert_eq!(replica.shard.state_hash(), hash);
    assert!(!is_duplicate(&replica, &mut driver, 100));
    assert!(is_duplicate(&replica, &mut driver, 199));
}

#[test]
fn many_small_id_files_are_merged() {
    let mut replica = TestReplica::new(33, options_with_purge());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    for number in 0..70 {
        send_messages(&replica, &mut driver, number..number + 1);
        replica.shard.checkpoint().expect("checkpoint");
        assert!(list_id_files(&replica).len() <= 64);
    }
    assert!(list_id_files(&replica).len() < 10);
    replica = replica.reopen();
    assert!((0..70).all(|number| is_duplicate(&replica, &mut driver, number)));
}

#[test]
fn an_error_names_a_missing_or_damaged_id_file() {
    let replica = TestReplica::new(34, options_with_purge());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    send_messages(&replica, &mut driver, 0..3);
    replica.shard.checkpoint().expect("checkpoint");
    let path = list_id_files(&replica).remove(0);
    let length = replica.files.content(&path).expect("the file exists").len() as u64;
    for at in 0..length {
        replica.files.flip(&path, at, 0x10);
        let error = replica.open_again().expect_err("damaged").to_string();
        assert!(error.contains(&path.display().to_string()), "{error}");
        replica.files.flip(&path, at, 0x10);
    }
    replica.open_again().expect("an intact file");
    replica.files.remove(&path).expect("remove");
    let error = replica.open_again().expect_err("missing").to_string();
    assert!(error.contains(&path.display().to_string()), "{error}");
}

#[test]
fn a_start_removes_id_files_that_no_checkpoint_uses() {
    let mut replica = TestReplica::new(35, options_with_purge());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    send_messages(&replica, &mut driver, 0..3);
    // Cut the power at each disk operation of the checkpoint in turn.
    let mut files = Vec::new();
    for step in 1.. {
        replica.files.crash_at(replica.files.operations() + step);
        let is_done = replica.shard.checkpoint().is_ok();
        replica = replica.reopen_after_power_cut();
        files.push(list_id_files(&replica).len());
        let names = replica.files.list(Path::new("/data/checkpoints")).expect("list");
        let checkpoint_count = names.iter().filter(|name| name.ends_with(".ckpt")).count();
        assert_eq!(
            list_id_files(&replica).len(),
            checkpoint_count,
            "after {step} operations, group {GROUP}"
        );
        assert!(is_duplicate(&replica, &mut driver, 2));
        if is_done {
            break;
        }
    }
    assert!(files.contains(&0) && files.contains(&1), "{files:?}");
}

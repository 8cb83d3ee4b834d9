//! How a store treats its data directory if another process uses it, or if it is damaged.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use switchboard_harness::dev_args;

use crate::support::{run, run_successfully, start_process, text};

fn store_args(data: &Path) -> Vec<String> {
    [
        "store",
        "--single",
        "--shards",
        "2",
        "--listen",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        "--data",
    ]
    .into_iter()
    .map(str::to_owned)
    .chain([data.display().to_string()])
    .collect()
}

/// A data directory with ten messages for Bob, left by a killed store.
fn data_with_messages() -> tempfile::TempDir {
    let data = tempfile::tempdir().unwrap();
    let mut dev = start_process(dev_args(data.path()));
    let gateway = dev.wait_ready().unwrap()["gateway-tcp"].to_string();
    for n in 0..10 {
        let message = format!("message {n}");
        run_successfully([
            "device",
            "--as",
            "alice",
            "--gateway",
            &gateway,
            "send",
            "bob",
            &message,
        ]);
    }
    dev.kill().unwrap();
    data
}

/// Starts a store on the directory and counts the messages that Bob receives.
fn count_received(data: &Path) -> usize {
    let mut dev = start_process(dev_args(data));
    let gateway = dev.wait_ready().unwrap()["gateway-tcp"].to_string();
    run_successfully(["device", "--as", "bob", "--gateway", &gateway, "recv"]).lines().count()
}

fn inspect_log(data: &Path) -> serde_json::Value {
    let output = run(["log", "inspect", data.to_str().unwrap(), "--output", "json"]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output.stderr)))
}

/// The last used segment, and the number of bytes used in it.
fn last_segment(data: &Path) -> (PathBuf, u64) {
    let report = inspect_log(data);
    let segment = report["segments"]
        .as_array()
        .and_then(|segments| segments.iter().rev().find(|s| s["frames"].as_u64() > Some(1)))
        .unwrap_or_else(|| panic!("no segment is used: {report}"));
    let file = data.join(segment["file"].as_str().unwrap());
    (file, segment["used_bytes"].as_u64().unwrap())
}

/// The offset of a record in the middle of a segment. Damage in the padding of a frame would have
/// no effect.
fn middle_record_offset(data: &Path, segment: &Path) -> u64 {
    let lines = run_successfully(["log", "inspect", data.to_str().unwrap(), "--frames"]);
    let frames = lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let name = segment.file_stem().unwrap().to_str().unwrap();
    let number: u64 = name.parse().unwrap();
    let records = frames.filter(|frame| frame["segment"] == number).flat_map(|frame| {
        let records = frame["records"].as_array().cloned().unwrap_or_default();
        records.into_iter().filter_map(|record| record["offset"].as_u64())
    });
    let records: Vec<u64> = records.collect();
    records[records.len() / 2]
}

#[test]
fn a_second_process_on_the_same_directory_is_refused() {
    let data = tempfile::tempdir().unwrap();
    let mut first = start_process(store_args(data.path()));
    first.wait_ready().unwrap();
    let second = run(store_args(data.path()));
    let errors = text(&second.stderr);
    assert_eq!(second.status.code(), Some(1), "{errors}");
    assert!(errors.contains("another process"), "{errors}");
    assert!(first.is_running());
    assert!(first.terminate().unwrap().success());
    let mut third = start_process(store_args(data.path()));
    third.wait_ready().unwrap();
    assert!(third.terminate().unwrap().success());
}

#[test]
fn an_incomplete_write_is_truncated_and_no_message_is_lost() {
    let data = data_with_messages();
    let (file, used) = last_segment(data.path());
    // Simulates a crash during a sync, which leaves a torn, unacknowledged frame.
    let garbage: Vec<u8> = (0..700u32).map(|n| (n * 31 + 7) as u8).collect();
    OpenOptions::new().write(true).open(&file).unwrap().write_all_at(&garbage, used).unwrap();
    assert_eq!(count_received(data.path()), 10);
}

#[test]
fn a_truncated_log_opens_only_if_an_unused_block_shows_its_end() {
    let data = data_with_messages();
    let (file, used) = last_segment(data.path());
    let segment = OpenOptions::new().write(true).open(&file).unwrap();
    segment.set_len(used).unwrap();
    let errors = text(&run(dev_args(data.path())).stderr);
    assert!(errors.contains("the file was truncated"), "{errors}");

    segment.set_len(used + 4096).unwrap();
    assert_eq!(count_received(data.path()), 10);
}

#[test]
fn a_store_refuses_a_log_with_a_flipped_bit_and_names_the_place() {
    let data = data_with_messages();
    let (file, _) = last_segment(data.path());
    let flipped_at = middle_record_offset(data.path(), &file);
    let segment = OpenOptions::new().read(true).write(true).open(&file).unwrap();
    let mut byte = [0];
    segment.read_exact_at(&mut byte, flipped_at).unwrap();
    segment.write_all_at(&[byte[0] ^ 0x10], flipped_at).unwrap();

    let output = run(dev_args(data.path()));
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    let name = file.file_name().unwrap().to_string_lossy().into_owned();
    assert!(errors.contains(&name), "no file name: {errors}");
    assert!(errors.contains("offset"), "no offset: {errors}");
    assert!(errors.contains("log inspect"), "no help: {errors}");
    assert!(errors.contains("--lost-disk"), "no way to repair it: {errors}");

    let inspected = run(["log", "inspect", data.path().to_str().unwrap()]);
    assert_eq!(inspected.status.code(), Some(1));
    assert!(text(&inspected.stderr).contains(&name), "{}", text(&inspected.stderr));
}

#[test]
fn a_store_without_a_cluster_waits_and_says_how_to_create_one() {
    let data = tempfile::tempdir().unwrap();
    let args: Vec<_> =
        store_args(data.path()).into_iter().filter(|arg| arg != "--single").collect();
    let mut store = start_process(args);
    store.wait_listening(2).expect("the store listens");
    assert!(store.terminate().unwrap().success());
    let errors = store.stderr();
    assert!(errors.contains("cluster init"), "{errors}");
}

#[test]
fn scrubbing_finds_a_damaged_file_and_no_fault_before() {
    let data = data_with_messages();
    assert_eq!(count_received(data.path()), 10);
    let args = ["log", "scrub", data.path().to_str().unwrap(), "--output", "json"];
    let scrub = || {
        let output = run(args);
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{}", text(&output.stderr)));
        (output.status.code(), report)
    };
    let (code, report) = scrub();
    assert_eq!((code, &report["faults"]), (Some(0), &serde_json::json!([])));
    // Flips a bit in the header of the first segment.
    let segment = data.path().join("0000000000000001.log");
    let file = OpenOptions::new().read(true).write(true).open(&segment).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 100).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 100).unwrap();
    let (code, report) = scrub();
    assert_eq!(code, Some(1), "{report}");
    assert_eq!(report["faults"][0]["file"], segment.to_str().unwrap(), "{report}");
    assert_eq!(report["faults"][0]["offset"], 0, "{report}");
}

//! A node on file systems with a quota, and without direct writes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use switchboard_harness::{TestProcess, ask_redis, wait_until};

use crate::support::{
    binary, build_preloaded_library, command, single_store_args, start_ready, write_store_config,
};

/// Replaces `pwrite64`. The macro `REFUSAL` gives the error of a write, or 0.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static int is_checkpoint(int file) {
    char link[32], path[4096] = "";
    sprintf(link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/checkpoints/");
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    struct stat status;
    fstat(file, &status);
    int grows = offset + count > status.st_size;
    int is_direct = fcntl(file, F_GETFL) & O_DIRECT;
    int refusal = REFUSAL;
    if (refusal) {
        errno = refusal;
        return -1;
    }
    typeof(pwrite64) *next = dlsym(RTLD_NEXT, "pwrite64");
    return next(file, bytes, count, offset);
}
"#;

fn build_library(dir: &Path, refusal: &str) -> PathBuf {
    build_preloaded_library(dir, &format!("#define REFUSAL ({refusal})\n{LIBRARY}"))
}

fn start_refusing(dir: &Path, refusal: &str) -> TestProcess {
    let library = build_library(dir, refusal);
    let mut store = command(single_store_args(&dir.join("data")));
    store.env("LD_PRELOAD", library).env("SWITCHBOARD_SEGMENT_BYTES", "4194304");
    start_ready(store)
}

fn write_large_value(node: &TestProcess, key: usize) -> bool {
    ask_redis(node, &["SET", &key.to_string(), &"x".repeat(100_000)]).starts_with("+OK")
}

#[test]
fn at_a_quota_a_node_serves_reads_and_writes_again_once_it_is_raised() {
    let dir = tempfile::tempdir().unwrap();
    let quota = dir.path().join("quota");
    let node =
        start_refusing(dir.path(), &format!("grows && !access({quota:?}, F_OK) ? EDQUOT : 0"));
    ask_redis(&node, &["SET", "session", "alice"]);
    fs::write(&quota, "").unwrap();
    assert!((0..1_000).any(|key| !write_large_value(&node, key)), "the quota stops no write");
    assert!(ask_redis(&node, &["GET", "session"]).contains("alice"));
    fs::remove_file(&quota).unwrap();
    wait_until("writes work again", || write_large_value(&node, 0));
}

#[test]
fn a_snapshot_that_meets_a_quota_is_installed_once_it_is_raised() {
    const SETTINGS: &str = "segment_bytes = 4194304\nlog_bytes_max = 16777216";
    let dir = tempfile::tempdir().unwrap();
    let quota = dir.path().join("quota");
    let refusal = format!("!access({quota:?}, F_OK) && is_checkpoint(file) ? EDQUOT : 0");
    let library = build_library(dir.path(), &refusal);
    let config = write_store_config(SETTINGS, dir.path());
    let mut nodes = ["1", "2", "3"].map(|id| {
        let data = dir.path().join(id).display().to_string();
        let args = ["store", "--node-id", id, "--data", &data, "--config", &config];
        let preload = (id == "3").then_some(("LD_PRELOAD", &library));
        let listeners = ["--listen", "--http", "--listen-resp"];
        binary().with_variables(preload).start_server(&args, &listeners).unwrap()
    });
    binary().init_cluster(&mut nodes, 1, &[]).unwrap();
    let [first, second, third] = &mut nodes;
    third.terminate().unwrap();
    // Until both nodes have purged the entries that the third needs.
    let mut written = 0;
    while written < 30 || [&*first, &*second].iter().any(|it| log_bytes(it) > written * 700_000) {
        let is_stored =
            ask_redis(first, &["SET", "key", &"x".repeat(1_000_000)]).starts_with("+OK");
        written += u64::from(is_stored);
    }

    fs::write(&quota, "").unwrap();
    third.respawn().unwrap();
    third.wait_for_message("snapshot waits for room on the disk");
    third.terminate().unwrap();
    third.respawn().unwrap();
    third.wait_for_message("snapshot waits for room on the disk");
    fs::remove_file(&quota).unwrap();
    third.wait_for_message("snapshot installed");
    third.wait_ready().unwrap();
}

fn log_bytes(node: &TestProcess) -> u64 {
    let metrics = node.metrics();
    let lines = metrics.lines().filter(|it| it.starts_with("switchboard_store_log_retained_bytes"));
    lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).max().unwrap()
}

#[test]
fn a_node_uses_ordinary_writes_where_direct_ones_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_refusing(dir.path(), "is_direct ? EINVAL : 0");
    assert!((0..100).all(|key| write_large_value(&node, key)));
}

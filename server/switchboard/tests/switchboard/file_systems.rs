//! A node on file systems with a quota, and without direct writes.

use std::{fs, path::Path, process::Command};

use switchboard_harness::{TestProcess, wait_until};

use crate::events::{ask_redis, single_store_args, start_ready};
use crate::support::command;

/// Replaces `pwrite64`. The macro `REFUSAL` gives the error of a write, or 0.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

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

fn start_refusing(dir: &Path, refusal: &str) -> TestProcess {
    let [source, library] = ["refusing.c", "refusing.so"].map(|name| dir.join(name));
    fs::write(&source, format!("#define REFUSAL ({refusal})\n{LIBRARY}")).unwrap();
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl");
    assert!(compile.status().unwrap().success());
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
fn a_node_uses_ordinary_writes_where_direct_ones_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_refusing(dir.path(), "is_direct ? EINVAL : 0");
    assert!((0..100).all(|key| write_large_value(&node, key)));
}

//! Leases end although their holder's machine is suspended. A preloaded library shifts the clocks.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use switchboard_harness::{RedisPort as _, TestBinary, ask_redis, try_redis, wait_until};

use crate::support::{
    binary, build_preloaded_library, server_binary, start_single_store, write_store_config,
};

const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <time.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static typeof(clock_gettime) *next;
    static volatile long long *shifts_ns;
    if (!shifts_ns) shifts_ns = mmap(0, 16, PROT_READ, MAP_SHARED, open(SHIFTS, O_RDONLY), 0);
    if (!next) next = dlsym(RTLD_NEXT, "clock_gettime");
    int result = next(clock, time);
    if (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME) {
        long long ns = time->tv_sec * 1000000000LL + time->tv_nsec;
        ns += clock == CLOCK_MONOTONIC ? -shifts_ns[0] : shifts_ns[1];
        time->tv_sec = ns / 1000000000;
        time->tv_nsec = ns % 1000000000;
    }
    return result;
}
"#;

/// The clocks of one process.
struct ShiftedClocks {
    library: PathBuf,
    shifts: fs::File,
}

impl ShiftedClocks {
    fn new(dir: &Path, name: &str) -> Self {
        let shifts = dir.join(format!("{name}.shifts"));
        fs::write(&shifts, [0; 16]).unwrap();
        let code = format!("#define SHIFTS {shifts:?}\n{LIBRARY}");
        let library = build_preloaded_library(dir, &code);
        Self { library, shifts: fs::File::options().write(true).open(shifts).unwrap() }
    }

    fn binary(&self, server: &str) -> TestBinary {
        server_binary(server).with_variables([("LD_PRELOAD", &self.library)])
    }

    /// Turns a pause of the process into a suspend: the monotonic clock has not counted it.
    fn hide_pause(&self, pause: Duration) {
        self.shifts.write_all_at(&(pause.as_nanos() as u64).to_ne_bytes(), 0).unwrap();
    }

    /// Lets the process find a suspend that has taken no real time.
    fn add_suspend(&self, suspend: Duration) {
        self.shifts.write_all_at(&(suspend.as_nanos() as u64).to_ne_bytes(), 8).unwrap();
    }
}

#[test]
fn a_leader_that_wakes_from_a_suspend_serves_no_deleted_session() {
    let dir = tempfile::tempdir().unwrap();
    let ids = ["1", "2", "3"];
    let clocks = ids.map(|id| ShiftedClocks::new(dir.path(), id));
    let mut nodes = [0, 1, 2].map(|node| {
        let data = dir.path().join(ids[node]).display().to_string();
        let args = ["store", "--node-id", ids[node], "--data", &data];
        let listeners = ["--listen", "--http", "--listen-resp"];
        clocks[node].binary("store").start_server(&args, &listeners).unwrap()
    });
    binary().init_cluster(&mut nodes, 1, &[]).unwrap();
    let succeeds = |node: usize, words: &[&str], reply: &str| {
        try_redis(&nodes[node], words).is_ok_and(|replies| replies.starts_with(reply))
    };
    wait_until("the session is stored", || succeeds(0, &["SET", "session", "alice"], "+OK"));
    let mut leader = None;
    wait_until("the shard has a leader", || {
        let leads = |metrics: String| metrics.contains("switchboard_store_leader{shard=\"0\"} 1");
        leader = nodes.iter().position(|node| leads(node.metrics()));
        leader.is_some()
    });
    let leader = leader.unwrap();
    let mut reader = TcpStream::connect(nodes[leader].redis_address()).unwrap();
    // The node accepts its connections in order.
    ask_redis(&nodes[leader], &["GET", "session"]);

    nodes[leader].pause().unwrap();
    let paused_at = Instant::now();
    wait_until("the session is deleted", || succeeds((leader + 1) % 3, &["DEL", "session"], ":"));
    reader.write_all(("GET session\r\n".repeat(30) + "QUIT\r\n").as_bytes()).unwrap();
    clocks[leader].hide_pause(paused_at.elapsed());
    nodes[leader].signal(Signal::CONT).unwrap();

    let mut replies = String::new();
    reader.read_to_string(&mut replies).unwrap();
    assert!(!replies.is_empty() && !replies.contains("alice"), "{replies}");
}

#[test]
fn a_gateway_that_wakes_from_a_suspend_gives_up_its_lease_without_asking_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let config = write_store_config("lease_ms = 600000", dir.path());
    let store = start_single_store(&dir.path().join("data"), &["--config", &config]);
    let clocks = ShiftedClocks::new(dir.path(), "gateway");
    let gateway = clocks.binary("gateway").start_gateway(&store.arg("--listen"), &[]).unwrap();
    gateway.wait_for_message("registered");
    store.pause().unwrap();
    clocks.add_suspend(Duration::from_hours(1));
    gateway.wait_for_message("incarnation fenced");
}

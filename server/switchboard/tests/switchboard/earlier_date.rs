//! Runs a test on the date of an archive, because the messages and files in that archive expire.

use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use crate::support::{build_preloaded_library, text};

/// Sets the date back by `SECONDS_BACK`, and leaves the other clocks alone.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <time.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static typeof(clock_gettime) *next;
    if (!next) next = dlsym(RTLD_NEXT, "clock_gettime");
    int result = next(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec -= SECONDS_BACK;
    return result;
}
"#;

const IS_CHILD: &str = "TEST_RUNS_ON_EARLIER_DATE";

/// Runs the test `name` again, in a process whose clock begins at `unix_seconds`. Its servers get that
/// clock too.
pub(crate) fn run_on_date(unix_seconds: u64, name: &str, test: impl FnOnce()) {
    if std::env::var_os(IS_CHILD).is_some() {
        return test();
    }
    let then = UNIX_EPOCH + Duration::from_secs(unix_seconds);
    let seconds_back = then.elapsed().unwrap().as_secs();
    let dir = tempfile::tempdir().unwrap();
    let source = format!("#define SECONDS_BACK {seconds_back}\n{LIBRARY}");
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([name, "--exact"]).env(IS_CHILD, "1");
    let output = child.env("LD_PRELOAD", build_preloaded_library(dir.path(), &source)).output();
    let printed = text(&output.unwrap().stdout);
    assert!(printed.contains("test result: ok. 1 passed"), "{printed}");
}

//! Gives servers the disk of a cloud machine, with a library that delays their durable writes.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use switchboard_harness::run_command;
use tempfile::TempDir;

use crate::peers::redis::RedisClient;
use crate::run::{BenchRun, write_file};

const SYNC_DELAY: Duration = Duration::from_millis(2);
/// Without the library, at least one of this many writes is faster than [`SYNC_DELAY`].
const TRIAL_WRITES: u32 = 20;

pub(crate) struct SlowDisk {
    library: String,
    _dir: TempDir,
}

impl SlowDisk {
    pub(crate) fn compile(run: &BenchRun) -> Result<Self> {
        let dir = run.scratch_dir()?;
        let source = dir.path().canonicalize()?.join("slow_disk.c");
        let library = source.with_extension("so");
        write_file(&source, include_str!("slow_disk.c"))?;
        let mut compiler = Command::new("cc");
        compiler.arg(format!("-DDELAY_NS={}", SYNC_DELAY.as_nanos()));
        compiler.args(["-O2", "-shared", "-fPIC", "-o"]).arg(&library).arg(&source);
        run_command(&mut compiler).context("cannot compile the slow disk")?;
        Ok(Self { library: library.display().to_string(), _dir: dir })
    }

    /// The environment variable that gives a process this disk.
    pub(crate) fn variable(&self) -> (&str, &str) {
        ("LD_PRELOAD", &self.library)
    }

    /// Fails if the writes of a server of the Redis protocol bypass the library.
    pub(crate) fn ensure_used_by(server: SocketAddr) -> Result<()> {
        let mut client = RedisClient::connect(server)?;
        Self::ensure_writes_wait(1, |value| client.call(&[b"SET", b"trial", value]).map(drop))
    }

    /// Fails unless `write` waits for this many syncs in a row. Each call gets a new value.
    pub(crate) fn ensure_writes_wait(
        syncs: u32,
        mut write: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let latency_min = syncs * SYNC_DELAY;
        for number in 0..TRIAL_WRITES {
            let started = Instant::now();
            write(number.to_string().as_bytes())?;
            let latency = started.elapsed();
            ensure!(
                latency >= latency_min,
                "a write to the slow disk took {latency:?}, but its syncs take {latency_min:?}: \
                 use a dynamically linked server that syncs before it answers"
            );
        }
        Ok(())
    }
}

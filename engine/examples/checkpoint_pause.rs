//! Measures how long `apply` blocks during a checkpoint, and how much memory the checkpoint takes.
//!
//! ```text
//! cargo run --profile dist -p switchboard-engine --example checkpoint_pause -- [SESSIONS] [DIR]
//! ```
//! The program times entries that each claim a session for a random user: first while nothing else
//! runs, then while another thread takes a checkpoint of all sessions. It does not write to the
//! log, so that it measures `apply` only. Then it loads the checkpoint, as a restart does.

use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use switchboard_engine::{
    Claim, Command, DeviceId, EntryBuilder, EntryPayload, Init, LogId, Rules, Shard, ShardOptions,
    fs::RealFiles,
    group_of_shard,
    log::{Log, LogOptions},
};

const STAMP_MS: u64 = 1_790_000_000_000;
const CLAIMS_PER_ENTRY: u64 = 2_000;
const BASELINE_ENTRIES: usize = 500_000;
const LOADS: usize = 3;

/// Applies entries with ascending log indexes.
struct EntryApplier {
    shard: Arc<Shard>,
    next_index: u64,
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let sessions: u64 = arguments.next().map_or(Ok(1_000_000), |a| a.parse())?;
    let parent = arguments.next().map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = tempfile::tempdir_in(parent)?;
    let mut applier = EntryApplier { shard: Arc::new(open(dir.path())?), next_index: 1 };
    let init = Init { generation: 0, dedup_key: [7; 16], rules: Rules::default() };
    applier.apply(&[Command::Init(init)])?;
    for first in (0..sessions).step_by(CLAIMS_PER_ENTRY as usize) {
        let claims: Vec<_> =
            (first..(first + CLAIMS_PER_ENTRY).min(sessions)).map(claim_command).collect();
        applier.apply(&claims)?;
    }
    println!("{sessions} sessions, {} MiB", read_memory_mib()?);

    let mut times = Vec::new();
    while times.len() < BASELINE_ENTRIES {
        times.push(applier.claim_again(sessions)?);
    }
    print_percentiles("without checkpoint", &mut times);

    let is_done = Arc::new(AtomicBool::new(false));
    let checkpoint = std::thread::spawn({
        let shard = Arc::clone(&applier.shard);
        let is_done = Arc::clone(&is_done);
        move || {
            let started = now();
            let taken = shard.checkpoint();
            is_done.store(true, Ordering::Release);
            (taken, elapsed_since(started))
        }
    });
    let mut times = Vec::new();
    let mut memory_max = 0;
    while !is_done.load(Ordering::Acquire) {
        times.push(applier.claim_again(sessions)?);
        if times.len() % 1_000 == 0 {
            memory_max = memory_max.max(read_memory_mib()?);
        }
    }
    print_percentiles("during checkpoint", &mut times);
    let (taken, took) = checkpoint.join().map_err(|_| "the checkpoint's thread panicked")?;
    taken?;
    println!("checkpoint: {:.2} s, at most {memory_max} MiB", took.as_secs_f64());

    drop(applier);
    for _ in 0..LOADS {
        let started = now();
        let shard = open(dir.path())?;
        let took = elapsed_since(started).as_secs_f64();
        println!("load: {took:.3} s, {} sessions", shard.stats().sessions);
    }
    Ok(())
}

fn open(dir: &Path) -> Result<Shard, Box<dyn Error>> {
    let files = Arc::new(RealFiles);
    let log = Log::open(files.clone(), dir, LogOptions::default())?;
    Ok(Shard::open(log, files, dir, group_of_shard(0), ShardOptions::default())?)
}

impl EntryApplier {
    fn apply(&mut self, commands: &[Command]) -> Result<Duration, Box<dyn Error>> {
        let mut entry = EntryBuilder::new(STAMP_MS + self.next_index);
        for command in commands {
            entry.push(command)?;
        }
        let payload = EntryPayload::Commands(entry.finish());
        let at = LogId::new(1, self.next_index);
        self.next_index += 1;
        let started = now();
        self.shard.apply(at, &payload)?;
        Ok(elapsed_since(started))
    }

    /// Applies a new claim for a random, already connected user, and returns how long that took.
    fn claim_again(&mut self, sessions: u64) -> Result<Duration, Box<dyn Error>> {
        self.apply(&[claim_command(scatter(self.next_index) % sessions)])
    }
}

fn claim_command(n: u64) -> Command {
    let mut user = [0; 16];
    user[..8].copy_from_slice(&scatter(n).to_be_bytes());
    user[8..].copy_from_slice(&n.to_be_bytes());
    Command::Claim(Claim {
        device: DeviceId::new(user.to_vec(), 1),
        gateway_id: 1 + (n % 64) as u32,
        incarnation: 1,
        connection_id: n,
        push_token: Default::default(),
    })
}

/// Maps numbers to random-looking ones without collisions (SplitMix64).
fn scatter(n: u64) -> u64 {
    let n = n.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

#[expect(clippy::disallowed_methods, reason = "a measurement needs the clock")]
fn now() -> Instant {
    Instant::now()
}

#[expect(clippy::disallowed_methods, reason = "a measurement needs the clock")]
fn elapsed_since(started: Instant) -> Duration {
    started.elapsed()
}

fn print_percentiles(what: &str, times: &mut [Duration]) {
    times.sort_unstable();
    let percentile = |share: f64| {
        let at = (times.len().saturating_sub(1) as f64 * share) as usize;
        times.get(at).map_or(0.0, |time| time.as_secs_f64() * 1e6)
    };
    println!(
        "{what}: {} entries, p50 {:.1} us, p99 {:.1} us, p99.9 {:.1} us, p99.99 {:.0} us, max {:.0} us",
        times.len(),
        percentile(0.5),
        percentile(0.99),
        percentile(0.999),
        percentile(0.9999),
        percentile(1.0)
    );
}

fn read_memory_mib() -> Result<u64, Box<dyn Error>> {
    let status = std::fs::read_to_string("/proc/self/status")
        .map_err(|error| format!("cannot read the memory from Linux's /proc: {error}"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.split_whitespace().next()).ok_or("no RssAnon")?;
    Ok(kib.parse::<u64>()? / 1024)
}

//! One Redis, or a primary with two replicas. A write then counts once the primary and one replica
//! have synced it, as with a majority of three nodes. Unlike those, the group cannot fail over.
//!
//! Each batch ends with `WAIT`, although `WAITAOF` is the documented way to wait for a replica's
//! disk. A replica builds its acknowledgement before the sync of the same turn of its event loop,
//! so `WAITAOF` learns of that sync only from the next acknowledgement. If all clients are waiting,
//! none asks for one, and it comes from a timer of one second that has no setting.
//!
//! `WAIT` needs only the first acknowledgement. With `appendfsync always` it is as durable, because
//! a replica sends nothing before that sync. [`RedisGroup::start`] checks this on a slow disk.

use anyhow::{Context as _, Result, bail, ensure};
use tempfile::TempDir;

use crate::peers::redis::{DURABLE, RedisClient, RedisServer, RedisValue};
use crate::run::BenchRun;
use crate::slow_disk::SlowDisk;

const REPLICAS: i64 = 2;
/// A longer wait for a replica is a stall. This is half of the period of the replica's timer.
const REPLICA_WAIT_MS_MAX: &str = "500";
const READY_POLL_MS: &str = "50";
const READY_POLLS_MAX: u32 = 400;

/// Turns off the rewrites of Redis's log. That favours Redis, because Switchboard writes checkpoints.
const NO_REWRITES: [&str; 2] = ["--auto-aof-rewrite-percentage", "0"];
const QUICK_START_AND_STOP: [&str; 4] =
    ["--repl-diskless-sync-delay", "0", "--shutdown-timeout", "0"];

/// The error of a run in which a write waited too long for a replica.
#[derive(Debug)]
pub(super) struct ReplicaStall;

impl std::fmt::Display for ReplicaStall {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "no replica confirmed a write within {REPLICA_WAIT_MS_MAX} ms")
    }
}

impl std::error::Error for ReplicaStall {}

pub(super) struct RedisGroup {
    // Fields are dropped in declaration order: the processes must exit before their data is
    // deleted.
    /// The primary comes first.
    servers: Vec<RedisServer>,
    data: Vec<TempDir>,
}

impl RedisGroup {
    /// Starts the servers, and waits until each syncs what the primary writes.
    pub(super) fn start(
        run: &BenchRun,
        is_replicated: bool,
        slow_disk: Option<&SlowDisk>,
    ) -> Result<Self> {
        let variables = Vec::from_iter(slow_disk.map(SlowDisk::variable));
        let mut group = Self { servers: Vec::new(), data: Vec::new() };
        group.start_server(run, &[], &variables)?;
        let mut client = group.connect()?;
        if is_replicated {
            let primary = group.servers[0].address;
            let host = primary.ip().to_string();
            let port = primary.port().to_string();
            for _ in 0..REPLICAS {
                group.start_server(run, &["--replicaof", &host, &port], &variables)?;
            }
            wait_for_replicas(&mut client)?;
        }
        if slow_disk.is_some() {
            // The primary syncs a write before it sends it to the replicas.
            let syncs = if is_replicated { 2 } else { 1 };
            SlowDisk::ensure_writes_wait(syncs, |value| {
                client.push(&[b"SET", b"trial", value])?;
                group.commit(&mut client).map(drop)
            })?;
        }
        Ok(group)
    }

    fn start_server(
        &mut self,
        run: &BenchRun,
        role: &[&str],
        variables: &[(&str, &str)],
    ) -> Result<()> {
        let data = run.scratch_dir()?;
        let options = [DURABLE, &NO_REWRITES, &QUICK_START_AND_STOP, role].concat();
        self.servers.push(RedisServer::start_with_variables(data.path(), &options, variables)?);
        self.data.push(data);
        Ok(())
    }

    /// Opens a connection to the primary.
    pub(super) fn connect(&self) -> Result<RedisClient> {
        self.servers[0].connect()
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(RedisServer::pid).collect()
    }

    /// Sends the buffered commands of `client`, and returns their answers once they are durable.
    pub(super) fn commit(&self, client: &mut RedisClient) -> Result<Vec<RedisValue>> {
        if self.servers.len() == 1 {
            return client.read_answers();
        }
        client.push(&[b"WAIT", b"1", REPLICA_WAIT_MS_MAX.as_bytes()])?;
        let mut answers = client.read_answers()?;
        let is_confirmed = matches!(answers.pop(), Some(RedisValue::Number(1..)));
        ensure!(is_confirmed, ReplicaStall);
        Ok(answers)
    }
}

/// A new replica acknowledges writes before its log is ready. Only `WAITAOF` shows when it is.
fn wait_for_replicas(primary: &mut RedisClient) -> Result<()> {
    primary.call(&[b"SET", b"ready", b""])?;
    let replicas = REPLICAS.to_string();
    let wait = [b"WAITAOF", b"1".as_slice(), replicas.as_bytes(), READY_POLL_MS.as_bytes()];
    let all_synced = RedisValue::List(vec![RedisValue::Number(1), RedisValue::Number(REPLICAS)]);
    for _ in 0..READY_POLLS_MAX {
        if primary.call(&wait).context("replicas need Redis 7.2 or later")? == all_synced {
            return Ok(());
        }
    }
    bail!("the replicas were not ready after {READY_POLLS_MAX} waits of {READY_POLL_MS} ms")
}

//! The commands with which Redis does Switchboard's jobs.
//!
//! Claims and messages are Lua scripts. One call takes a whole batch, as a call of Switchboard
//! does, which is cheaper for Redis than a call for each item. Visits and logins have the commands
//! of `switchboard bench values`.
//!
//! Redis reads nothing from a connection that waits for a replica. So each connection has one batch
//! in flight, with the next command of each of its requests.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};

use super::redis_group::RedisGroup;
use crate::measure::Throughput;
use crate::peers::redis::{RedisClient, RedisValue, stream_of};
use crate::rows::DEEP;
use crate::rows::web_traffic::{VISITORS_PER_SERVER, WEB_SERVERS, WEB_USERS};
use crate::workload::{STAMP_MS, body, mix, user};

const DIRECTORY_USERS: u64 = 100_000;
const SESSION: [u8; 1_024] = [b's'; 1_024];
const LOGIN_BYTES: usize = 256;
const LOGINS_PER_USER: u64 = 4;
/// One visit in this many saves its session. The others renew it.
const VISITS_PER_SAVE: u64 = 10;
const TTL_SECONDS: &[u8] = b"600";

/// Checks for a revocation, replaces the session, and counts the waiting messages. An item has the
/// keys of its user and mailbox, and as arguments the time of its token and its connection.
const CLAIM_SCRIPT: &str = "
local replies = {}
for item = 1, #KEYS / 2 do
  local user, mailbox = KEYS[2 * item - 1], KEYS[2 * item]
  local issued_at, connection = ARGV[2 * item - 1], ARGV[2 * item]
  local old = redis.call('HMGET', user, 'revoked', 'epoch', 'device:1')
  if old[1] and tonumber(old[1]) >= tonumber(issued_at) then
    replies[item] = redis.error_reply('revoked')
  else
    local epoch = (old[2] or 0) + 1
    redis.call('HSET', user, 'epoch', epoch, 'device:1', connection)
    replies[item] = {epoch, old[3], redis.call('XLEN', mailbox)}
  end
end
return replies";

/// Drops a repeated id, bounds the mailbox, stores the message, and finds the session. An item has
/// the keys of its user, mailbox and id, and its body as the argument.
const ENQUEUE_SCRIPT: &str = "
local replies = {}
for item = 1, #ARGV do
  local user, mailbox, id = KEYS[3 * item - 2], KEYS[3 * item - 1], KEYS[3 * item]
  if redis.call('XLEN', mailbox) >= 10000 then
    replies[item] = redis.error_reply('full')
  elseif redis.call('SET', id, '1', 'NX', 'EX', '600') then
    local seq = redis.call('XADD', mailbox, '*', 'm', ARGV[item])
    replies[item] = {seq, redis.call('HGET', user, 'device:1')}
  else
    replies[item] = 0
  end
end
return replies";

/// Counts a request, as a rate limiter does.
const COUNT_SCRIPT: &str = "
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], '600') end
return count";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreJob {
    Claim,
    Enqueue,
    Visit,
    Login,
}

impl StoreJob {
    /// What `switchboard bench` and the ids of entries call the job.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::Enqueue => "enqueue",
            Self::Visit => "visit",
            Self::Login => "login",
        }
    }

    pub(super) const fn is_of_web_servers(self) -> bool {
        matches!(self, Self::Visit | Self::Login)
    }

    /// The requests in flight on all connections.
    pub(super) const fn in_flight(self) -> usize {
        if self.is_of_web_servers() { WEB_SERVERS * VISITORS_PER_SERVER } else { DEEP.items() }
    }

    pub(super) fn users(self) -> u64 {
        if self.is_of_web_servers() { WEB_USERS } else { DIRECTORY_USERS }
    }

    fn script(self) -> &'static str {
        match self {
            Self::Claim => CLAIM_SCRIPT,
            Self::Enqueue => ENQUEUE_SCRIPT,
            Self::Visit | Self::Login => COUNT_SCRIPT,
        }
    }

    /// The round trips of one request.
    fn steps(self) -> &'static [RequestStep] {
        match self {
            Self::Claim | Self::Enqueue => &[RequestStep::InScript],
            Self::Visit => &[RequestStep::Count, RequestStep::Read, RequestStep::Renew],
            Self::Login => &[RequestStep::LogIn],
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestStep {
    /// The request has no command of its own: one Lua script handles its whole batch.
    InScript,
    Count,
    Read,
    Renew,
    LogIn,
}

struct JobRequest {
    /// Unique among all connections. It decides the user.
    number: u64,
    /// An index of [`StoreJob::steps`].
    step: usize,
    started: Instant,
}

/// Divides the requests in flight among `connections`, each of which gets a thread.
pub(super) fn measure_job(
    group: &RedisGroup,
    job: StoreJob,
    connections: usize,
    duration: Duration,
) -> Result<Throughput> {
    let mut client = group.connect()?;
    let RedisValue::Bytes(script) = client.call(&[b"SCRIPT", b"LOAD", job.script().as_bytes()])?
    else {
        bail!("Redis did not answer SCRIPT LOAD with a hash");
    };
    if job == StoreJob::Visit {
        client.run_batches(job.users(), push_save)?;
    }
    // Visitors begin at different steps, as in `switchboard bench values`.
    let mut requests = (0..job.in_flight()).map(|index| JobRequest {
        number: index as u64,
        step: index % job.steps().len(),
        started: Instant::now(),
    });
    let mut callers = Vec::new();
    for _ in 0..connections {
        let requests = requests.by_ref().take(job.in_flight() / connections).collect();
        callers.push(RedisCaller {
            group,
            job,
            script: &script,
            client: group.connect()?,
            requests,
        });
    }
    // Warm-up, which creates keys.
    run_callers(&mut callers, duration / 4)?;
    Throughput::measure(&group.pids(), |latencies| {
        *latencies = run_callers(&mut callers, duration)?;
        Ok(latencies.len() as u64)
    })
}

/// Returns the latency of each request that has ended.
fn run_callers(callers: &mut [RedisCaller<'_>], duration: Duration) -> Result<Vec<Duration>> {
    let end = Instant::now() + duration;
    thread::scope(|scope| {
        let threads = callers.iter_mut().map(|caller| scope.spawn(move || caller.run_until(end)));
        let mut latencies = Vec::new();
        for thread in Vec::from_iter(threads) {
            latencies.extend(thread.join().map_err(|_| anyhow!("a client of Redis panicked"))??);
        }
        Ok(latencies)
    })
}

/// A connection and its requests.
struct RedisCaller<'a> {
    group: &'a RedisGroup,
    job: StoreJob,
    /// The hash of [`StoreJob::script`].
    script: &'a [u8],
    client: RedisClient,
    requests: Vec<JobRequest>,
}

impl RedisCaller<'_> {
    fn run_until(&mut self, end: Instant) -> Result<Vec<Duration>> {
        let mut latencies = Vec::new();
        let mut now = Instant::now();
        for request in &mut self.requests {
            request.started = now;
        }
        // On a slow machine, a short run may be over before its first request has ended.
        while now < end || latencies.is_empty() {
            self.exchange_batch()?;
            now = Instant::now();
            for request in &mut self.requests {
                request.step += 1;
                if request.step == self.job.steps().len() {
                    latencies.push(now - request.started);
                    let number = request.number + self.job.in_flight() as u64;
                    *request = JobRequest { number, step: 0, started: now };
                }
            }
        }
        Ok(latencies)
    }

    fn exchange_batch(&mut self) -> Result<()> {
        let mut call = ScriptBatch::default();
        let mut has_writes = false;
        for request in &self.requests {
            let number = request.number;
            let user = mix(number) % self.job.users();
            let step = self.job.steps()[request.step];
            has_writes |= step != RequestStep::Read;
            let client = &mut self.client;
            match step {
                RequestStep::InScript if self.job == StoreJob::Claim => {
                    call.add_claim(user, number)
                }
                RequestStep::InScript => call.add_message(user, number),
                RequestStep::Count => {
                    client.push(&[b"EVALSHA", self.script, b"1", &key_of("rate", user)])?;
                }
                RequestStep::Read => client.push(&[b"GET", &key_of("session", user)])?,
                RequestStep::Renew => push_renewal(client, user, number)?,
                RequestStep::LogIn => push_login(client, user, number)?,
            }
        }
        if !call.keys.is_empty() {
            call.push(&mut self.client, self.script)?;
        }
        let answers = if has_writes {
            self.group.commit(&mut self.client)?
        } else {
            self.client.read_answers()?
        };
        ensure!(!answers.contains(&RedisValue::Nil), "Redis has lost a session");
        Ok(())
    }
}

/// The keys and arguments of [`CLAIM_SCRIPT`] or [`ENQUEUE_SCRIPT`].
#[derive(Default)]
struct ScriptBatch {
    keys: Vec<Vec<u8>>,
    arguments: Vec<Vec<u8>>,
}

impl ScriptBatch {
    fn add_claim(&mut self, owner: u64, number: u64) {
        self.keys.extend([user(owner).to_vec(), stream_of(owner)]);
        self.arguments.extend([STAMP_MS.to_string().into_bytes(), key_of("gateway", number)]);
    }

    fn add_message(&mut self, recipient: u64, number: u64) {
        self.keys.extend([user(recipient).to_vec(), stream_of(recipient), key_of("id", number)]);
        self.arguments.push(body(number).to_vec());
    }

    fn push(&self, client: &mut RedisClient, script: &[u8]) -> Result<()> {
        let key_count = self.keys.len().to_string();
        let mut command = vec![b"EVALSHA", script, key_count.as_bytes()];
        command.extend(self.keys.iter().chain(&self.arguments).map(Vec::as_slice));
        client.push(&command)
    }
}

fn push_renewal(client: &mut RedisClient, user: u64, number: u64) -> Result<()> {
    if mix(!number).is_multiple_of(VISITS_PER_SAVE) {
        return push_save(client, user);
    }
    client.push(&[b"EXPIRE", &key_of("session", user), TTL_SECONDS])
}

fn push_save(client: &mut RedisClient, user: u64) -> Result<()> {
    client.push(&[b"SET", &key_of("session", user), &SESSION, b"EX", TTL_SECONDS])
}

fn push_login(client: &mut RedisClient, user: u64, number: u64) -> Result<()> {
    let login = key_of("login", user * LOGINS_PER_USER + mix(!number) % LOGINS_PER_USER);
    client.push(&[b"MULTI"])?;
    client.push(&[b"HSET", &login, b"data", &SESSION[..LOGIN_BYTES]])?;
    client.push(&[b"EXPIRE", &login, TTL_SECONDS])?;
    client.push(&[b"SADD", &key_of("logins", user), &login])?;
    client.push(&[b"EXEC"])
}

fn key_of(kind: &str, number: u64) -> Vec<u8> {
    format!("{kind}:{number}").into_bytes()
}

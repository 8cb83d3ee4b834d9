//! Clients that record a history of values. Each attempt goes to a random node. Some answers are
//! dropped on purpose, so that writes are repeated even without a fault. Half of the attempts to
//! read use the Redis protocol. Further clients record scripts and transactions.

use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use switchboard_api::v1::{
    self, ItemStatus, ValueRef, ValueWrite, WriteOutcome,
    value_service_client::ValueServiceClient,
    value_write::{Expiry, Operation},
};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::appends::{AppendHistory, AppendOutcome};
use super::redis_client::{AppendMethod, RedisAccess, RedisClient};
use super::{
    KEYS, StartedCall, StoredNumber, ValueAnswer, ValueCall, ValueEdit, ValueHistory,
    ValueWorkload, decode_number, encode_number,
};
use crate::grpc_client::{ATTEMPT_TIMEOUT, connect_lazily};

const DROPPED_ANSWER_SHARE: f64 = 0.15;

pub(super) type ValueNode = ValueServiceClient<Channel>;

/// What the clients of one history have in common.
#[derive(Debug)]
pub struct ValueRound {
    /// Each round needs a seed of its own, which also gives it new keys and request ids.
    pub seed: u64,
    /// The addresses of the nodes.
    pub addresses: Vec<String>,
    /// The same or other nodes, for reads by the Redis protocol.
    pub redis: RedisAccess,
    /// The longest pause after an attempt.
    pub pause_max: Duration,
    /// Has the times of this machine's clock.
    pub history: Mutex<ValueHistory>,
    /// The scripts and the transactions.
    pub appends: Mutex<AppendHistory>,
}

impl ValueRound {
    /// Makes random calls until `end`, and then reads every key. A call is repeated without limit. So
    /// the caller needs a timeout, below the five minutes for which the store remembers a reply.
    ///
    /// # Panics
    /// If an address is invalid.
    pub async fn run_client(&self, id: u64, end: Instant) {
        let mut client = ValueHistoryClient {
            round: self,
            request_id: self.request_id(id),
            random: StdRng::seed_from_u64(self.seed.wrapping_mul(1_000).wrapping_add(id)),
            nodes: self.addresses.iter().map(|it| ValueNode::new(connect_lazily(it))).collect(),
            redis_readers: self.redis.clients().collect(),
        };
        let mut workload = ValueWorkload::default();
        while Instant::now() < end {
            let (key, call) = workload.choose(unix_ms(), |end| client.random.random_range(0..end));
            workload.observe(key, &client.perform(key, call).await);
            client.pause().await;
        }
        for key in 0..KEYS {
            client.perform(key, ValueCall::Get).await;
        }
    }

    pub(super) fn request_id(&self, client: u64) -> Vec<u8> {
        [self.seed, client].map(u64::to_be_bytes).concat()
    }

    fn key_of_appends(&self) -> String {
        format!("appends-{}", self.seed)
    }

    /// Makes random scripts and transactions until `end`, each at a random node.
    pub async fn run_appending_client(&self, id: u64, end: Instant) {
        use AppendMethod::{OnlyRead, Script, Transaction, WatchedTransaction};
        let mut random = StdRng::seed_from_u64(self.seed.wrapping_mul(2_000).wrapping_add(id));
        let mut nodes = Vec::from_iter(self.redis.clients());
        let key = self.key_of_appends();
        while Instant::now() < end {
            let method =
                [Script, Transaction, WatchedTransaction, OnlyRead][random.random_range(0..4)];
            let node = random.random_range(0..nodes.len());
            let call = self.appends.lock().invoke();
            let outcome = timeout(ATTEMPT_TIMEOUT, nodes[node].append(method, &key, call)).await;
            self.appends
                .lock()
                .finish(call, outcome.ok().and_then(Result::ok).unwrap_or(AppendOutcome::Unknown));
            sleep(self.pause_max.mul_f64(random.random())).await;
        }
    }

    /// Reads what the scripts and transactions have left. It tries without limit, like a client.
    pub async fn read_appends(&self) -> Vec<u8> {
        loop {
            for address in &self.addresses {
                let node = ValueNode::new(connect_lazily(address));
                let read = read_value(node, ValueRef::new(self.key_of_appends()));
                if let Ok(Some(value)) = timeout(ATTEMPT_TIMEOUT, read).await {
                    return value.data.into();
                }
                sleep(self.pause_max).await;
            }
        }
    }
}

struct ValueHistoryClient<'a> {
    round: &'a ValueRound,
    request_id: Vec<u8>,
    random: StdRng,
    nodes: Vec<ValueNode>,
    redis_readers: Vec<RedisClient<'a>>,
}

impl ValueHistoryClient<'_> {
    async fn perform(&mut self, key: usize, call: ValueCall) -> ValueAnswer {
        let started = self.round.history.lock().invoke(key, call, unix_ms());
        loop {
            let node = self.nodes[self.random.random_range(0..self.nodes.len())].clone();
            let is_dropped =
                call != ValueCall::Get && self.random.random_bool(DROPPED_ANSWER_SHARE);
            let answer = timeout(ATTEMPT_TIMEOUT, self.attempt(node, started)).await;
            if !is_dropped && let Ok(Some(answer)) = answer {
                self.round.history.lock().finish(started, answer.clone(), unix_ms());
                return answer;
            }
            self.pause().await;
        }
    }

    async fn pause(&mut self) {
        sleep(self.round.pause_max.mul_f64(self.random.random())).await;
    }

    async fn attempt(&mut self, node: ValueNode, started: StartedCall) -> Option<ValueAnswer> {
        let name = format!("value-{}-{}", self.round.seed, started.key);
        if started.call == ValueCall::Get && self.random.random() {
            let reader = self.random.random_range(0..self.redis_readers.len());
            return match self.redis_readers[reader].get(&name).await {
                Ok(None) => Some(ValueAnswer::NotFound),
                Ok(Some(data)) => Some(ValueAnswer::FoundByRedis(decode_number(data.as_bytes()))),
                Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                    Some(ValueAnswer::Unexpected(error.to_string()))
                }
                Err(_) => None,
            };
        }
        let key = ValueRef::new(name);
        let ValueCall::Write { edit, if_version, expires_at_ms } = started.call else {
            return send_get(node, key).await;
        };
        let mut write = match edit {
            ValueEdit::Put(number) => ValueWrite::put(key, encode_number(started.key, number)),
            ValueEdit::Increment(by) => ValueWrite::increment(key, by),
            ValueEdit::Touch => ValueWrite::new(Operation::Touch, key),
            ValueEdit::Delete => ValueWrite::new(Operation::Delete, key),
        };
        write.if_version = if_version;
        write.expiry = expires_at_ms.map(Expiry::ExpiresAtMs);
        write.request_id = self.request_id.clone().into();
        write.request_sequence = started.event;
        send_write(node, write).await
    }
}

/// Returns `None` without an answer. A missing value is empty, and has version 0.
pub(super) async fn read_value(mut node: ValueNode, key: ValueRef) -> Option<v1::StoredValue> {
    let request = v1::GetValuesRequest { keys: vec![key], ..Default::default() };
    let result = node.get(request).await.ok()?.into_inner().results.pop()?;
    (result.status() == ItemStatus::Ok).then(|| result.value.unwrap_or_default())
}

async fn send_get(node: ValueNode, key: ValueRef) -> Option<ValueAnswer> {
    let value = read_value(node, key).await?;
    if value == v1::StoredValue::default() {
        return Some(ValueAnswer::NotFound);
    }
    Some(ValueAnswer::Found(StoredNumber {
        number: decode_number(&value.data),
        version: value.version,
        expires_at_ms: (value.expires_at_ms > 0).then_some(value.expires_at_ms),
    }))
}

pub(super) async fn send_write(mut node: ValueNode, write: ValueWrite) -> Option<ValueAnswer> {
    let request = v1::WriteValuesRequest { writes: vec![write] };
    let result = node.write(request).await.ok()?.into_inner().results.pop()?;
    Some(match result.outcome() {
        WriteOutcome::NoOutcome => return None,
        WriteOutcome::Applied => {
            ValueAnswer::Applied { version: result.version, sum: result.number }
        }
        WriteOutcome::NotFound => ValueAnswer::NotFound,
        WriteOutcome::ConditionFailed => ValueAnswer::Conflict(result.version),
        _ => ValueAnswer::Unexpected(format!("{result:?}")),
    })
}

fn unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

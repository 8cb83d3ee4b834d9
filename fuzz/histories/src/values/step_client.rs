//! Clients that record a [`MultiKeyHistory`]. The cluster must place keys by their hash tags.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use switchboard_api::v1::{ValueRef, ValueWrite};
use tokio::time::{sleep, timeout};

use super::ValueAnswer;
use super::appends::{ID_BYTES, decode_id, format_id};
use super::grpc_client::{ValueNode, ValueRound, read_value, send_write};
use super::redis_client::{RedisClient, RedisSubscriber, encode_command};
use super::steps::{GRPC_INCREMENT, MultiKeyCall, MultiKeyHistory, MultiKeyOutcome, check_counter};
use crate::grpc_client::{ATTEMPT_TIMEOUT, connect_lazily};

const PIPELINE_STEPS_MAX: usize = 6;
/// Longer than an election, so that the replies to repeated steps are checked too.
const PIPELINE_TIMEOUT: Duration = Duration::from_secs(4);
const SUBSCRIBER_PAUSE: Duration = Duration::from_millis(200);
/// How long a subscriber with a gap may stay open. Its node may learn of the gap only after a fault.
const SUBSCRIBER_CLOSE_TIMEOUT: Duration = Duration::from_secs(45);
const SCRIPT: &str = "redis.call('PUBLISH', ARGV[2], ARGV[1]) redis.call('INCR', KEYS[3]) \
    return {redis.call('APPEND', KEYS[1], ARGV[1]), redis.call('APPEND', KEYS[2], ARGV[1])}";
const CALLS: [MultiKeyCall; 6] = [
    MultiKeyCall::Script,
    MultiKeyCall::Transaction,
    MultiKeyCall::AppendToLog,
    MultiKeyCall::ReadLengths,
    MultiKeyCall::WritePair,
    MultiKeyCall::ReadPair,
];

/// The steps on several keys that run beside a [`ValueRound`], on the same nodes.
#[derive(Debug)]
pub struct MultiKeyRound<'a> {
    round: &'a ValueRound,
    /// Locked to record the beginning or the end of a step.
    pub history: Mutex<MultiKeyHistory>,
}

impl<'a> MultiKeyRound<'a> {
    /// Begins an empty history, with new keys.
    pub fn new(round: &'a ValueRound) -> Self {
        Self { round, history: Mutex::default() }
    }

    /// Runs the clients until `end`, and then checks their history. Returns the number of
    /// publications that were checked for order and gaps. Increments and the last read are repeated
    /// without limit, so the caller needs a timeout.
    ///
    /// # Errors
    /// Says why the history is not strictly serializable, or names a wrong publication.
    pub async fn run_and_check(&self, end: Instant) -> Result<usize, String> {
        let mut seeds = StdRng::seed_from_u64(self.round.seed);
        let first = self.send_pipelines(seeds.random(), end);
        let second = self.send_pipelines(seeds.random(), end);
        let writer = self.append_by_grpc(seeds.random(), end);
        let incrementer = Box::pin(self.increment_by_grpc(seeds.random(), end));
        let listener = Box::pin(self.record_publications(seeds.random(), end));
        let ((), (), (), increments, subscribers) =
            tokio::join!(first, second, writer, incrementer, listener);
        let [log, copy, counter] = self.read_final_values().await;
        self.history.lock().check(log.as_bytes(), copy.as_bytes())?;
        let committed: Vec<u64> = copy.as_bytes().chunks(ID_BYTES).map(decode_id).collect();
        check_counter(&counter, committed.len(), increments?)?;
        let mut publications = 0;
        for mut subscriber in subscribers {
            await_publications(&mut subscriber, &committed).await;
            subscriber.history.check(&committed)?;
            publications += subscriber.history.count_due();
        }
        Ok(publications)
    }

    fn key(&self, name: &str) -> String {
        format!("{{steps-{}}}:{name}", self.round.seed)
    }

    async fn send_pipelines(&self, seed: u64, end: Instant) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut nodes: Vec<_> = self.round.redis.clients().collect();
        while Instant::now() < end {
            let node = random.random_range(0..nodes.len());
            let steps = random.random_range(1..=PIPELINE_STEPS_MAX);
            let calls: Vec<_> =
                (0..steps).map(|_| CALLS[random.random_range(0..CALLS.len())]).collect();
            self.record_pipeline(&mut nodes[node], &calls).await;
            sleep(self.round.pause_max.mul_f64(random.random())).await;
        }
    }

    async fn record_pipeline(&self, node: &mut RedisClient<'_>, calls: &[MultiKeyCall]) {
        let ids: Vec<u64> = calls.iter().map(|_| self.history.lock().invoke()).collect();
        let steps: Vec<_> =
            calls.iter().zip(&ids).map(|(call, id)| self.encode(*call, *id)).collect();
        let replies = node.run_pipeline(&steps, PIPELINE_TIMEOUT).await;
        let mut history = self.history.lock();
        for (index, call) in calls.iter().copied().enumerate() {
            let outcome = match replies.get(index) {
                Some(reply) => parse_reply(call, reply)
                    .unwrap_or_else(|| MultiKeyOutcome::Unexpected(reply.join(" "))),
                None => MultiKeyOutcome::Unknown,
            };
            history.finish(ids[0], ids[index], call, outcome);
        }
    }

    /// Returns the commands of a step.
    fn encode(&self, call: MultiKeyCall, id: u64) -> Vec<String> {
        let id = format_id(id);
        let log = self.key("log");
        let copy = self.key("copy");
        let counter = self.key("counter");
        let channel = self.key("channel");
        let left = self.key("left");
        let right = self.key("right");
        match call {
            MultiKeyCall::Script => {
                vec![encode_command(&["EVAL", SCRIPT, "3", &log, &copy, &counter, &id, &channel])]
            }
            MultiKeyCall::Transaction => vec![
                encode_command(&["MULTI"]),
                encode_command(&["APPEND", &log, &id]),
                encode_command(&["APPEND", &copy, &id]),
                encode_command(&["INCR", &counter]),
                encode_command(&["PUBLISH", &channel, &id]),
                encode_command(&["EXEC"]),
            ],
            MultiKeyCall::AppendToLog => vec![encode_command(&["APPEND", &log, &id])],
            MultiKeyCall::ReadLengths => vec![encode_command(&["MGET", &log, &copy])],
            MultiKeyCall::WritePair => vec![encode_command(&["MSET", &left, &id, &right, &id])],
            MultiKeyCall::ReadPair => vec![encode_command(&["MGET", &left, &right])],
        }
    }

    async fn append_by_grpc(&self, seed: u64, end: Instant) {
        let mut random = StdRng::seed_from_u64(seed);
        let nodes: Vec<_> =
            self.round.addresses.iter().map(|address| connect_lazily(address)).collect();
        while Instant::now() < end {
            let node = ValueNode::new(nodes[random.random_range(0..nodes.len())].clone());
            let id = self.history.lock().invoke();
            let outcome = timeout(ATTEMPT_TIMEOUT, self.append_if_unchanged(node, id)).await;
            let outcome = outcome.ok().flatten().unwrap_or(MultiKeyOutcome::Unknown);
            self.history.lock().finish(id, id, MultiKeyCall::AppendToLog, outcome);
            sleep(self.round.pause_max.mul_f64(random.random())).await;
        }
    }

    async fn append_if_unchanged(&self, node: ValueNode, id: u64) -> Option<MultiKeyOutcome> {
        let key = ValueRef::new(self.key("log"));
        let old = read_value(node.clone(), key.clone()).await?;
        let mut data = old.data.to_vec();
        data.extend_from_slice(format_id(id).as_bytes());
        let mut write = ValueWrite::put(key, data);
        write.if_version = Some(old.version);
        // The other clients of the round have numbers from 1.
        write.request_id = self.round.request_id(0).into();
        write.request_sequence = id;
        Some(match send_write(node, write).await? {
            ValueAnswer::Applied { .. } => {
                MultiKeyOutcome::Lengths { log: old.data.len(), copy: None }
            }
            ValueAnswer::Conflict(_) => MultiKeyOutcome::NoEffect,
            other => MultiKeyOutcome::Unexpected(format!("{other:?}")),
        })
    }

    /// Returns the number of increments. Each is repeated until it has an answer, so that is exact.
    async fn increment_by_grpc(&self, seed: u64, end: Instant) -> Result<u64, String> {
        let mut random = StdRng::seed_from_u64(seed);
        let nodes: Vec<_> =
            self.round.addresses.iter().map(|address| connect_lazily(address)).collect();
        let mut increments = 0;
        loop {
            let node = ValueNode::new(nodes[random.random_range(0..nodes.len())].clone());
            let key = ValueRef::new(self.key("counter"));
            let mut write = ValueWrite::increment(key, GRPC_INCREMENT);
            write.request_id = self.round.request_id(u64::MAX).into();
            write.request_sequence = increments + 1;
            let answer = timeout(ATTEMPT_TIMEOUT, send_write(node, write)).await;
            if let Ok(Some(answer)) = answer {
                if !matches!(answer, ValueAnswer::Applied { .. }) {
                    return Err(format!("answers an increment with {answer:?}"));
                }
                increments += 1;
                if Instant::now() >= end {
                    return Ok(increments);
                }
            }
            sleep(self.round.pause_max.mul_f64(random.random())).await;
        }
    }

    /// Subscribes at a random node, and again whenever the connection is lost.
    async fn record_publications(&self, seed: u64, end: Instant) -> Vec<RedisSubscriber> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut nodes: Vec<_> = self.round.redis.clients().collect();
        let channel = self.key("channel");
        let mut subscribers = Vec::new();
        while Instant::now() < end {
            let node = random.random_range(0..nodes.len());
            let Some(mut subscriber) = nodes[node].subscribe(&channel).await else {
                sleep(SUBSCRIBER_PAUSE).await;
                continue;
            };
            while subscriber.history.is_open && Instant::now() < end {
                sleep(SUBSCRIBER_PAUSE).await;
                subscriber.receive_publications().await;
                let history = &mut subscriber.history;
                if history.due_after.is_none() && !history.received.is_empty() {
                    history.due_after = Some(self.history.lock().invoke());
                }
            }
            subscribers.push(subscriber);
        }
        subscribers
    }

    async fn read_final_values(&self) -> [String; 3] {
        let [log, copy, counter] = ["log", "copy", "counter"].map(|name| self.key(name));
        let read = [vec![encode_command(&["MGET", &log, &copy, &counter])]];
        let mut nodes: Vec<_> = self.round.redis.clients().collect();
        loop {
            for node in &mut nodes {
                if let Some(reply) = node.run_pipeline(&read, ATTEMPT_TIMEOUT).await.pop()
                    && !has_error(&reply)
                    && let Ok(strings) = <[String; 3]>::try_from(reply)
                {
                    return strings;
                }
                sleep(self.round.pause_max).await;
            }
        }
    }
}

/// Waits until the subscriber has all publications that are due, or has lost its connection.
async fn await_publications(subscriber: &mut RedisSubscriber, committed: &[u64]) {
    let deadline = Instant::now() + SUBSCRIBER_CLOSE_TIMEOUT;
    let before_last_read = subscriber.history.received.len();
    while subscriber.history.is_open && Instant::now() < deadline {
        subscriber.receive_publications().await;
        // A step with an unknown outcome may have been committed after the last read.
        let mut late = subscriber.history.received.split_off(before_last_read);
        late.retain(|id| committed.contains(id));
        subscriber.history.received.append(&mut late);
        if subscriber.history.check(committed).is_ok() {
            return;
        }
        sleep(SUBSCRIBER_PAUSE).await;
    }
}

fn has_error(reply: &[String]) -> bool {
    reply.iter().any(|element| element.starts_with('-'))
}

/// Returns `None` if the reply does not fit the call.
fn parse_reply(call: MultiKeyCall, reply: &[String]) -> Option<MultiKeyOutcome> {
    let length_before = |after: &str| after.parse::<usize>().ok()?.checked_sub(ID_BYTES);
    let parse_id = |id: &str| if id.is_empty() { Some(0) } else { id.parse::<u64>().ok() };
    Some(match (call, reply) {
        (_, [error]) if error.starts_with("-TRYAGAIN") => MultiKeyOutcome::NoEffect,
        _ if has_error(reply) => MultiKeyOutcome::Unknown,
        (MultiKeyCall::Script, [log, copy]) | (MultiKeyCall::Transaction, [log, copy, _, _]) => {
            MultiKeyOutcome::Lengths { log: length_before(log)?, copy: Some(length_before(copy)?) }
        }
        (MultiKeyCall::AppendToLog, [log]) => {
            MultiKeyOutcome::Lengths { log: length_before(log)?, copy: None }
        }
        (MultiKeyCall::ReadLengths, [log, copy]) => {
            MultiKeyOutcome::Lengths { log: log.len(), copy: Some(copy.len()) }
        }
        (MultiKeyCall::WritePair, [status]) if status == "OK" => MultiKeyOutcome::PairWritten,
        (MultiKeyCall::ReadPair, [left, right]) => {
            MultiKeyOutcome::PairFound([parse_id(left)?, parse_id(right)?])
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tryagain_for_the_whole_step_promises_no_effect() {
        let parse = |reply: &str| {
            let elements: Vec<_> = reply.split(',').map(str::to_owned).collect();
            parse_reply(MultiKeyCall::Transaction, &elements)
        };
        assert_eq!(parse("-TRYAGAIN later"), Some(MultiKeyOutcome::NoEffect));
        assert_eq!(parse("-ERR no leader"), Some(MultiKeyOutcome::Unknown));
        assert_eq!(parse("8,-TRYAGAIN later"), Some(MultiKeyOutcome::Unknown));
        assert_eq!(parse("16,8,1,0"), Some(MultiKeyOutcome::Lengths { log: 8, copy: Some(0) }));
        assert_eq!(parse("OK"), None);
    }
}

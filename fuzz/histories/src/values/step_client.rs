//! Clients that record a [`MultiKeyHistory`]. The cluster must place keys by their hash tags.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use switchboard_api::v1::{ValueRef, ValueWrite};
use tokio::time::{sleep, timeout};

use super::ValueAnswer;
use super::appends::{ID_BYTES, format_id};
use super::grpc_client::{ValueNode, ValueRound, read_value, send_write};
use super::redis_client::{RedisClient, encode_command};
use super::steps::{MultiKeyCall, MultiKeyHistory, MultiKeyOutcome};
use crate::grpc_client::{ATTEMPT_TIMEOUT, connect_lazily};

const PIPELINE_STEPS_MAX: usize = 6;
/// Longer than an election, so that the replies to repeated steps are checked too.
const PIPELINE_TIMEOUT: Duration = Duration::from_secs(4);
const SCRIPT: &str =
    "return {redis.call('APPEND', KEYS[1], ARGV[1]), redis.call('APPEND', KEYS[2], ARGV[1])}";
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

    /// Runs the clients until `end`, and then checks their history. The last read is repeated
    /// without limit, so the caller needs a timeout.
    ///
    /// # Errors
    /// Says why the history is not strictly serializable.
    pub async fn run_and_check(&self, end: Instant) -> Result<(), String> {
        let mut seeds = StdRng::seed_from_u64(self.round.seed);
        let first = self.send_pipelines(seeds.random(), end);
        let second = self.send_pipelines(seeds.random(), end);
        let writer = self.append_by_grpc(seeds.random(), end);
        tokio::join!(first, second, writer);
        let [log, copy] = self.read_log_and_copy().await;
        self.history.lock().check(log.as_bytes(), copy.as_bytes())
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
        let left = self.key("left");
        let right = self.key("right");
        match call {
            MultiKeyCall::Script => vec![encode_command(&["EVAL", SCRIPT, "2", &log, &copy, &id])],
            MultiKeyCall::Transaction => vec![
                encode_command(&["MULTI"]),
                encode_command(&["APPEND", &log, &id]),
                encode_command(&["APPEND", &copy, &id]),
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

    async fn read_log_and_copy(&self) -> [String; 2] {
        let read = [self.encode(MultiKeyCall::ReadLengths, 0)];
        let mut nodes: Vec<_> = self.round.redis.clients().collect();
        loop {
            for node in &mut nodes {
                if let Some(reply) = node.run_pipeline(&read, ATTEMPT_TIMEOUT).await.pop()
                    && !has_error(&reply)
                    && let Ok(strings) = <[String; 2]>::try_from(reply)
                {
                    return strings;
                }
                sleep(self.round.pause_max).await;
            }
        }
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
        (MultiKeyCall::Script | MultiKeyCall::Transaction, [log, copy]) => {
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
        assert_eq!(parse("16,8"), Some(MultiKeyOutcome::Lengths { log: 8, copy: Some(0) }));
        assert_eq!(parse("OK"), None);
    }
}

//! Simulated clients of the key-value store. A client repeats its call until any attempt is answered.
//! Some answers are lost, and some attempts arrive long after their call has ended.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use switchboard_engine::internal::fs::sim::Random;
use switchboard_engine::{
    Expiry,
    internal::{Command, Reply, ValueKey, ValueOperation, ValueOutcome, WriteValue},
};
use switchboard_histories::values::{
    KEYS, StartedCall, StoredNumber, ValueAnswer, ValueCall, ValueEdit, ValueHistory,
    ValueWorkload, decode_number, encode_number,
};
use switchboard_raft::{Consistency, Group};

use crate::sim::process::NodeProcess;
use crate::sim::service::find_replica;

const CLIENTS: u8 = 5;
const PAUSE_MS_MAX: u64 = 100;
const LATE_ATTEMPT_MS_MAX: u64 = 1_500;

const _: () = assert!(KEYS <= CLIENTS as usize);

#[derive(Default)]
pub struct ValueClients {
    /// A call begins at the highest log time that a replica has applied, and ends at the true time.
    pub history: ValueHistory,
    clients: Vec<ValueClient>,
}

impl ValueClients {
    pub fn new(random: &mut Random, has_request_ids: bool) -> Self {
        let create = |id| ValueClient {
            request_id: has_request_ids.then_some([id; 16]),
            random: Random::new(random.next()),
            workload: ValueWorkload::default(),
            call: None,
            answer: Arc::default(),
            next_attempt_ms: 0,
        };
        Self { history: ValueHistory::default(), clients: (0..CLIENTS).map(create).collect() }
    }

    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.call.is_none())
    }

    /// Starts a read of each key. The clients must be idle.
    pub fn read_all_keys(&mut self, processes: &[NodeProcess]) {
        for (key, client) in (0..KEYS).zip(&mut self.clients) {
            let log_time_ms = applied_log_time_ms(processes, key);
            client.call = Some(self.history.invoke(key, ValueCall::Get, log_time_ms));
        }
    }

    pub fn step(&mut self, unix_ms: u64, processes: &[NodeProcess], may_start: bool) {
        for client in &mut self.clients {
            if let Some((started, answer)) = client.call.zip(client.answer.get().cloned()) {
                client.workload.observe(started.key, &answer);
                self.history.finish(started, answer, unix_ms);
                client.call = None;
                client.answer = Arc::default();
            }
            if unix_ms < client.next_attempt_ms {
                continue;
            }
            client.next_attempt_ms = unix_ms + client.random.below(PAUSE_MS_MAX);
            if client.call.is_none() && may_start {
                let (key, call) = client.workload.choose(unix_ms, |end| client.random.below(end));
                let log_time_ms = applied_log_time_ms(processes, key);
                client.call = Some(self.history.invoke(key, call, log_time_ms));
            }
            client.send_attempt(processes);
        }
    }
}

struct ValueClient {
    request_id: Option<[u8; 16]>,
    random: Random,
    workload: ValueWorkload,
    call: Option<StartedCall>,
    /// Shared by the attempts of the current call.
    answer: Arc<OnceLock<ValueAnswer>>,
    next_attempt_ms: u64,
}

impl ValueClient {
    /// Mostly asks a node that believes that it leads.
    fn send_attempt(&mut self, processes: &[NodeProcess]) {
        let Some(started) = self.call else { return };
        let asks_any = self.random.one_in(4);
        let is_asked = |(process, group): &(&NodeProcess, Arc<Group>)| {
            asks_any || group.leader() == Some(process.id)
        };
        let nodes: Vec<_> = replicas(processes, started.key).filter(is_asked).collect();
        let chosen = self.random.below(nodes.len() as u64) as usize;
        let Some((process, group)) = nodes.into_iter().nth(chosen) else { return };
        let delay_ms_max = if self.random.one_in(8) { LATE_ATTEMPT_MS_MAX } else { 3 };
        let delay = Duration::from_millis(self.random.below(delay_ms_max));
        let is_lost = self.random.one_in(8);
        let request_id = self.request_id;
        let slot = self.answer.clone();
        process.spawn(async move {
            tokio::time::sleep(delay).await;
            if let Some(answer) = serve(&group, started, request_id).await
                && !is_lost
            {
                slot.get_or_init(|| answer);
            }
        });
    }
}

fn replicas(
    processes: &[NodeProcess],
    key: usize,
) -> impl Iterator<Item = (&NodeProcess, Arc<Group>)> {
    processes
        .iter()
        .filter_map(move |it| Some((it, find_replica(&it.node()?, &[key as u8], false)?)))
}

fn applied_log_time_ms(processes: &[NodeProcess], key: usize) -> u64 {
    replicas(processes, key).map(|(_, group)| group.shard().log_time_ms()).max().unwrap_or(0)
}

async fn serve(group: &Group, started: StartedCall, id: Option<[u8; 16]>) -> Option<ValueAnswer> {
    let key = ValueKey::new(b"", b"", &[started.key as u8]).expect("a short key");
    let ValueCall::Write { edit, if_version, expires_at_ms } = started.call else {
        let answer = serve_read(group, &key).await?;
        return group.owns(&[started.key as u8]).then_some(answer);
    };
    let operation = match edit {
        ValueEdit::Put(number) => ValueOperation::Put(encode_number(started.key, number).into()),
        ValueEdit::Increment(by) => ValueOperation::Increment(by),
        ValueEdit::Touch => ValueOperation::Touch,
        ValueEdit::Delete => ValueOperation::Delete,
    };
    let expiry = expires_at_ms.map_or(Expiry::Never, Expiry::AtMs);
    let mut write = WriteValue::new(key, operation, expiry);
    write.if_version = if_version;
    write.request = id.map(|id| (id, started.event));
    let replies = group.propose(vec![Command::WriteValue(write)]).ok()?.await.ok()?;
    let Reply::Value(reply) = &replies[0] else { return None };
    Some(match reply.outcome {
        ValueOutcome::Applied => ValueAnswer::Applied { version: reply.version, sum: reply.number },
        ValueOutcome::NotFound => ValueAnswer::NotFound,
        ValueOutcome::ConditionFailed => ValueAnswer::Conflict(reply.version),
        _ => ValueAnswer::Unexpected(format!("{reply:?}")),
    })
}

/// Like the store, reads under the lease, and first lets the log pass an expiry that is due.
async fn serve_read(group: &Group, key: &ValueKey) -> Option<ValueAnswer> {
    group.barrier(Consistency::Lease).await.ok()?;
    let expires_at_ms = group.shard().find_value(key).and_then(|info| info.expires_at_ms());
    if expires_at_ms.is_some_and(|at_ms| at_ms <= group.log_time_now_ms()) {
        group.propose(vec![Command::Tick]).ok()?.await.ok()?;
    }
    let Some(info) = group.shard().find_value(key) else { return Some(ValueAnswer::NotFound) };
    let value = group.shard().load_value(info).ok()??;
    Some(ValueAnswer::Found(StoredNumber {
        number: decode_number(&value),
        version: value.version(),
        expires_at_ms: value.info().expires_at_ms(),
    }))
}

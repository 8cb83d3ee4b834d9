//! Simulated clients that send pipelines of steps to the executors, beside plain writers.
//!
//! A *family* has four values in one shard. A writing step adds its id to the family's list, and so
//! the final list is the order of all steps. Each reply must fit that order.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use switchboard_engine::internal::fs::sim::Random;
use switchboard_engine::internal::steps::{StepHalt, StepValues};
use switchboard_engine::{
    Expiry,
    internal::{Command, Reply, ValueKey, ValueOperation, WriteValue, parse_integer},
};
use switchboard_raft::Group;
use switchboard_raft::executor::{StepBatch, StepRefusal, StepRequest, StepTickets, StepTime};

use crate::sim::invariants::{CheckResult, violation};
use crate::sim::process::NodeProcess;
use crate::sim::service::find_replica;

pub const INVARIANT: &str = "strict serializability of steps";
const FAMILIES: u8 = 3;
const CLIENTS: u8 = 6;
const TIMEOUT_MS: u64 = 600;
/// With so many bytes for each id, a list soon lies in a file.
const ID_BYTES: usize = 64;
const LIST: &str = "list";
/// The length of the list.
const LENGTH: &str = "length";
/// Steps and plain writers add to it.
const COUNTER: &str = "counter";
/// The id of the step that has created it. Each later step renews it.
const LEASE: &str = "lease";
const LEASE_LIFE: Expiry = Expiry::AfterMs(30);

fn name(family: u8, part: &str) -> ValueKey {
    ValueKey::new(b"", part.as_bytes(), &[family]).expect("a short key")
}

fn build_increment(family: u8, part: &str) -> WriteValue {
    WriteValue::new(name(family, part), ValueOperation::Increment(1), Expiry::Never)
}

#[derive(Clone, Copy, Debug)]
struct SimStep {
    family: u8,
    /// `None` for a step that only reads.
    id: Option<i64>,
    is_slow: bool,
}

/// What a step has found.
#[derive(Clone, Copy, Debug)]
struct Observation {
    listed: i64,
    length: i64,
    counter: i64,
    lease: i64,
}

impl SimStep {
    fn run(self, values: &mut StepValues<'_>) -> [i64; 4] {
        let [list, length, counter, lease] = [LIST, LENGTH, COUNTER, LEASE].map(|part| {
            let found = values.find(&name(self.family, part));
            found.and_then(|info| values.read_string(info)).unwrap_or_default()
        });
        let number = |data: &Bytes| parse_integer(data).unwrap_or(0);
        if let Some(id) = self.id {
            let longer = [&list, format!("{id:ID_BYTES$}").as_bytes()].concat();
            let append = ValueOperation::Put(longer.into());
            values.write(&mut WriteValue::new(name(self.family, LIST), append, Expiry::Never));
            values.write(&mut build_increment(self.family, LENGTH));
            values.write(&mut build_increment(self.family, COUNTER));
            let take = ValueOperation::Put(id.to_string().into());
            let renewal = if lease.is_empty() { take } else { ValueOperation::Touch };
            values.write(&mut WriteValue::new(name(self.family, LEASE), renewal, LEASE_LIFE));
        }
        [(list.len() / ID_BYTES) as i64, number(&length), number(&counter), number(&lease)]
    }
}

struct SimBatch(Vec<SimStep>);

impl StepBatch for SimBatch {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn list_keys(&self, index: usize) -> Vec<ValueKey> {
        vec![name(self.0[index].family, LIST)]
    }

    fn run(
        &self,
        index: usize,
        values: &mut StepValues<'_>,
        _: &mut StepTime,
        reply: &mut BytesMut,
    ) {
        if self.0[index].is_slow && !values.context().may_block {
            return values.halt(StepHalt::NeedsThread);
        }
        reply.extend_from_slice(self.0[index].run(values).map(i64::to_le_bytes).as_flattened());
    }

    /// An empty reply says that the step has had no effect.
    fn refuse(&self, refusal: &StepRefusal, _: &mut BytesMut) {
        assert!(
            !matches!(refusal, StepRefusal::ReplyIsLost | StepRefusal::Panicked),
            "{refusal:?}"
        );
    }
}

#[derive(Default)]
struct FamilyHistory {
    /// The longest list that a client has been told of.
    known_length: i64,
    writes: Vec<(i64, Observation)>,
    /// The sums that plain writers and steps have got.
    sums: Arc<Mutex<Vec<i64>>>,
}

struct SimPipeline {
    steps: Vec<SimStep>,
    tickets: StepTickets,
    known_length: i64,
}

struct StepClient {
    origin: u8,
    random: Random,
    next_ticket: u64,
    pipeline: Option<SimPipeline>,
    /// The replies to the latest attempt.
    replies: Arc<OnceLock<Vec<Bytes>>>,
    next_attempt_ms: u64,
}

#[derive(Default)]
pub struct StepClients {
    clients: Vec<StepClient>,
    families: [FamilyHistory; FAMILIES as usize],
}

impl StepClients {
    pub fn new(random: &mut Random) -> Self {
        let create = |origin| StepClient {
            origin,
            random: Random::new(random.next()),
            next_ticket: 1,
            pipeline: None,
            replies: Arc::default(),
            next_attempt_ms: 0,
        };
        Self { clients: (0..CLIENTS).map(create).collect(), ..Self::default() }
    }

    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.pipeline.is_none())
    }

    pub fn count_writes(&self) -> usize {
        self.families.iter().map(|family| family.writes.len()).sum()
    }

    /// Starts a read of each family. The clients must be idle.
    pub fn read_all_families(&mut self) {
        for (family, client) in (0..FAMILIES).zip(&mut self.clients) {
            client.begin(vec![SimStep { family, id: None, is_slow: false }], &self.families);
        }
    }

    pub fn step(&mut self, now_ms: u64, processes: &[NodeProcess], may_start: bool) -> CheckResult {
        for client in &mut self.clients {
            if let Some(replies) = client.replies.get().cloned() {
                client.replies = Arc::default();
                client.next_attempt_ms = now_ms + client.random.below(80);
                if let Some(done) =
                    client.pipeline.take_if(|sent| sent.steps.len() == replies.len())
                {
                    self.families[usize::from(done.steps[0].family)].add(&done, &replies)?;
                }
            }
            if now_ms < client.next_attempt_ms {
                continue;
            }
            if client.pipeline.is_none() && may_start {
                let steps = client.choose_steps();
                client.begin(steps, &self.families);
            }
            if client.send_attempt(processes, &self.families).is_some() {
                client.next_attempt_ms = now_ms + TIMEOUT_MS;
            }
        }
        Ok(())
    }

    pub fn check(&mut self) -> CheckResult {
        self.families.iter_mut().try_for_each(FamilyHistory::check)
    }
}

impl FamilyHistory {
    fn add(&mut self, pipeline: &SimPipeline, replies: &[Bytes]) -> CheckResult {
        let mut length_min = pipeline.known_length;
        for (step, reply) in pipeline.steps.iter().zip(replies) {
            let Some(numbers) = reply.as_chunks().0.first_chunk() else { continue };
            let [listed, length, counter, lease] = numbers.map(i64::from_le_bytes);
            let found = Observation { listed, length, counter, lease };
            if found.listed != found.length || found.length < length_min {
                return violation(
                    INVARIANT,
                    format!("{step:?} after {length_min} steps: {found:?}"),
                );
            }
            length_min = length + i64::from(step.id.is_some());
            if let Some(id) = step.id {
                self.writes.push((id, found));
                self.sums.lock().push(found.counter + 1);
            }
        }
        self.known_length = self.known_length.max(length_min);
        Ok(())
    }

    fn check(&mut self) -> CheckResult {
        self.writes.sort_by_key(|(_, found)| found.length);
        if !self.writes.iter().map(|(_, found)| found.length).eq(0..self.known_length) {
            return violation(INVARIANT, "a step was lost, or has taken effect twice".to_owned());
        }
        let mut holder = 0;
        for (id, found) in &self.writes {
            match found.lease {
                0 => holder = *id,
                lease if lease == holder => {}
                _ => return violation(INVARIANT, format!("an expired lease is back: {found:?}")),
            }
        }
        let sums = self.sums.lock();
        if BTreeSet::from_iter(sums.iter()).len() < sums.len() {
            return violation(INVARIANT, "two increments have got the same sum".to_owned());
        }
        Ok(())
    }
}

impl StepClient {
    fn choose_steps(&mut self) -> Vec<SimStep> {
        let family = self.random.below(FAMILIES.into()) as u8;
        let tickets = self.next_ticket..=self.next_ticket + self.random.below(4);
        let choose = |ticket| {
            let id = (ticket << 8 | u64::from(self.origin)) as i64;
            SimStep {
                family,
                id: (!self.random.one_in(3)).then_some(id),
                is_slow: self.random.one_in(10),
            }
        };
        tickets.map(choose).collect()
    }

    fn begin(&mut self, steps: Vec<SimStep>, families: &[FamilyHistory]) {
        let first = self.next_ticket;
        self.next_ticket += steps.len() as u64;
        let origin = [self.origin; 16];
        let tickets = StepTickets { origin, first, answered_below: first, ..Default::default() };
        let known_length = families[usize::from(steps[0].family)].known_length;
        self.pipeline = Some(SimPipeline { steps, tickets, known_length });
    }

    /// Asks a node that believes that it leads. Some attempts arrive late, and some answers are lost.
    fn send_attempt(
        &mut self,
        processes: &[NodeProcess],
        families: &[FamilyHistory],
    ) -> Option<()> {
        let pipeline = self.pipeline.as_mut()?;
        let family = pipeline.steps[0].family;
        let process = &processes[self.random.below(processes.len() as u64) as usize];
        let group =
            find_replica(&process.node()?, &[family], false).filter(|group| group.is_leader())?;
        if self.random.one_in(8) {
            process.spawn(add_plainly(
                group.clone(),
                family,
                families[usize::from(family)].sums.clone(),
            ));
        }
        let delay_ms_max = if self.random.one_in(16) { 3 * TIMEOUT_MS } else { 3 };
        let delay = Duration::from_millis(self.random.below(delay_ms_max));
        let attempt = run_pipeline(group, pipeline.steps.clone(), pipeline.tickets);
        pipeline.tickets.is_repeat = true;
        self.replies = Arc::default();
        let slot = if self.random.one_in(16) { Arc::default() } else { self.replies.clone() };
        process.spawn(async move {
            tokio::time::sleep(delay).await;
            let replies = attempt.await;
            slot.get_or_init(|| replies);
        });
        Some(())
    }
}

/// Sends the steps in requests of two, without waiting in between.
async fn run_pipeline(
    group: Arc<Group>,
    steps: Vec<SimStep>,
    mut tickets: StepTickets,
) -> Vec<Bytes> {
    let mut answers = Vec::new();
    for pair in steps.chunks(2) {
        let steps = Arc::new(SimBatch(pair.to_vec()));
        answers.push(group.run_steps(StepRequest { steps, tickets, memory_bytes_max: u64::MAX }));
        tickets.first += 2;
        tickets.after = tickets.first - 1;
    }
    let mut replies = Vec::new();
    for answer in answers {
        replies.extend(answer.await.replies);
    }
    replies
}

async fn add_plainly(group: Arc<Group>, family: u8, sums: Arc<Mutex<Vec<i64>>>) {
    if let Ok(proposed) = group.propose(vec![Command::WriteValue(build_increment(family, COUNTER))])
        && let Ok([Reply::Value(reply)]) = proposed.await.as_deref()
    {
        sums.lock().push(reply.number);
    }
}

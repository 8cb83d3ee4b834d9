//! Surveys shards and leases their notices, on this node or through their leaders. It makes one
//! attempt, and never waits for a notice.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use prost::Message as _;
use switchboard_api::{
    rpc::NodeRequest as _,
    v1::{self, lease_expired_response::ShardState},
};
use switchboard_engine::{
    ExpiredValue, TakeOptions,
    internal::{Command, FormatFeature, LeasedNotices, TakeRequest, limits::TAKE_BYTES_MAX},
};
use switchboard_raft::{Consistency, Group, NodeId};
use switchboard_service::budget::{BudgetFull, BudgetShare, Charge, ClientAccount, ClientBudget};
use switchboard_wire as wire;
use tokio::time::timeout;
use tonic::Status;

use super::find_replica;
use crate::{
    cluster::{
        holding::Reach,
        leaders::Leaders,
        peers::PeerNodes,
        replicas::{Replicas, propose},
    },
    errors,
    limits::{BUDGET_WAIT_MAX, TAKE_SURVEY_INTERVAL},
    values::read::explain_failed_read,
};

/// How long a survey waits for a replica on this node: for its lease, and for a tick.
const REPLICA_WAIT_MAX: Duration = Duration::from_millis(200);
/// How long a survey waits for another node. Another cell gets twice this time.
const NODE_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long a take that has notices waits for those of a further leader. Its leases run meanwhile.
const FURTHER_LEADER_WAIT_MAX: Duration = Duration::from_secs(2);

const _: () = assert!(REPLICA_WAIT_MAX.as_millis() < NODE_WAIT_MAX.as_millis());

pub(crate) struct NoticeLeases {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    /// Has the room of the answers that are being built.
    account: Arc<ClientAccount>,
}

/// An answer that is being built.
struct TakenNotices {
    /// Its `max` and `taken_bytes` count `expired`.
    rest: v1::LeaseExpiredRequest,
    expired: Vec<v1::ExpiredValue>,
    /// The leases on this node. They end at once if the caller leaves before the answer.
    local_leases: Vec<LeasedNotices>,
    first_error: Option<Status>,
}

impl TakenNotices {
    fn is_full(&self) -> bool {
        self.rest.max == 0 || self.rest.taken_bytes as usize >= TAKE_BYTES_MAX
    }

    fn add(&mut self, answer: Result<Vec<v1::ExpiredValue>, Status>) {
        match answer {
            Ok(expired) => {
                for notice in &expired {
                    let bytes = notice.encoded_len();
                    self.rest.max = self.rest.max.saturating_sub(1);
                    self.rest.taken_bytes = self.rest.taken_bytes.saturating_add(bytes as u32);
                }
                self.expired.extend(expired);
            }
            Err(error) => {
                self.first_error.get_or_insert(error);
            }
        }
    }

    /// An error counts only if there is no notice, because the answer must have all leased ones.
    fn finish(self) -> Result<Vec<v1::ExpiredValue>, Status> {
        self.local_leases.into_iter().for_each(LeasedNotices::hand_out);
        match self.first_error {
            Some(error) if self.expired.is_empty() => Err(error),
            _ => Ok(self.expired),
        }
    }
}

impl NoticeLeases {
    pub(super) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
        budget: &Arc<ClientBudget>,
    ) -> Self {
        Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
            account: ClientAccount::open_lasting(budget),
        }
    }

    /// Answers another node or cell.
    pub(crate) async fn answer(
        &self,
        request: v1::LeaseExpiredRequest,
        reach: Reach,
    ) -> Result<v1::LeaseExpiredResponse, Status> {
        let mut response = v1::LeaseExpiredResponse::default();
        if request.max == 0 {
            response.states.extend(self.survey(&request, reach).await.into_iter().map(i32::from));
        } else {
            response.expired = self.lease(request, reach).await?;
        }
        Ok(response)
    }

    /// Divides the positions in `shards` by leader, in the order of each leader's first shard.
    fn divide(&self, shards: &[u32], reach: Reach) -> Vec<(Option<NodeId>, Vec<usize>)> {
        let leaders = match reach {
            Reach::AllCells => self.leaders.remote_leaders(),
            Reach::ThisCell => self.leaders.remote_leaders_in_cell(),
            _ => Vec::new(),
        };
        let mut parts = Vec::<(Option<NodeId>, Vec<usize>)>::new();
        for (position, shard) in shards.iter().enumerate() {
            let leader = leaders.get(*shard as usize).copied().flatten();
            match parts.iter_mut().find(|(node, _)| *node == leader) {
                Some((_, positions)) => positions.push(position),
                None => parts.push((leader, vec![position])),
            }
        }
        parts
    }

    /// The state of each shard of the request.
    pub(super) async fn survey(
        &self,
        request: &v1::LeaseExpiredRequest,
        reach: Reach,
    ) -> Vec<ShardState> {
        let parts = self.divide(&request.shards, reach);
        let surveys = parts.iter().map(|(leader, positions)| {
            let shards = positions.iter().map(|at| request.shards[*at]).collect();
            let namespace = request.namespace.clone();
            self.survey_leader(*leader, v1::LeaseExpiredRequest { shards, namespace, ..*request })
        });
        let mut states = vec![ShardState::ShardSilent; request.shards.len()];
        for ((_, positions), answer) in parts.iter().zip(join_all(surveys).await) {
            for (position, state) in positions.iter().zip(answer) {
                states[*position] = state;
            }
        }
        if states.contains(&ShardState::ShardSilent) {
            self.leaders.invalidate();
        }
        states
    }

    /// Returns no states if the leader does not answer.
    async fn survey_leader(
        &self,
        leader: Option<NodeId>,
        request: v1::LeaseExpiredRequest,
    ) -> Vec<ShardState> {
        let Some(node) = leader else {
            let surveys = request.shards.iter().map(|shard| async {
                let survey = timeout(REPLICA_WAIT_MAX, self.survey_here(*shard, &request)).await;
                survey.ok().flatten().unwrap_or(ShardState::ShardSilent)
            });
            return join_all(surveys).await;
        };
        let wait_max =
            if self.peers.is_other_cell(node) { 2 * NODE_WAIT_MAX } else { NODE_WAIT_MAX };
        match timeout(wait_max, self.peers.forward(node, request)).await {
            Ok(Ok(response)) => response.states().collect(),
            _ => Vec::new(),
        }
    }

    /// `None` unless this node leads the shard.
    async fn survey_here(
        &self,
        shard: u32,
        request: &v1::LeaseExpiredRequest,
    ) -> Option<ShardState> {
        let (group, range) = find_replica(&self.replicas, shard, request.shard_count).ok()?;
        group.barrier(Consistency::Lease).await.ok()?;
        let mut state = self.read_state(&group, &request.namespace);
        if state == ShardState::ShardEmpty
            && needs_tick(&group, &request.namespace, request.is_waiting)?
        {
            if group.has_stalled() {
                return None;
            }
            propose(&group, Command::Tick).await.ok()?;
            state = self.read_state(&group, &request.namespace);
        }
        // A shard gets the cluster's format, and so the rule of deadlines, a moment after an upgrade.
        let is_upgrading = self.replicas.supports(FormatFeature::KeptExpiries)
            && !FormatFeature::KeptExpiries.is_in(group.shard().format());
        (group.shard().range().covers(range) && !is_upgrading).then_some(state)
    }

    fn read_state(&self, group: &Group, namespace: &[u8]) -> ShardState {
        match group.shard().has_notice_to_take(namespace, self.replicas.clock().monotonic()) {
            Ok(true) => ShardState::ShardReady,
            Ok(false) => ShardState::ShardEmpty,
            Err(_) => ShardState::ShardLacksRule,
        }
    }

    /// Leases notices at one leader after the other, until the answer is full.
    pub(super) async fn lease(
        &self,
        mut request: v1::LeaseExpiredRequest,
        reach: Reach,
    ) -> Result<Vec<v1::ExpiredValue>, Status> {
        let _room = self.reserve_answer(reach).await?;
        let shards = std::mem::take(&mut request.shards);
        let mut taken = TakenNotices {
            rest: request,
            expired: Vec::new(),
            local_leases: Vec::new(),
            first_error: None,
        };
        for (leader, positions) in self.divide(&shards, reach) {
            let mut shards = positions.into_iter().map(|at| shards[at]);
            match leader {
                _ if taken.is_full() => break,
                Some(node) => taken.add(self.lease_at(node, shards.collect(), &taken.rest).await),
                None => {
                    while !taken.is_full()
                        && let Some(shard) = shards.next()
                    {
                        let answer = self.lease_here(shard, &mut taken).await;
                        taken.add(answer);
                    }
                }
            }
        }
        taken.finish()
    }

    /// A take has an effect, so it cannot begin again like a read whose reply has no room.
    async fn reserve_answer(&self, reach: Reach) -> Result<Option<Charge>, BudgetFull> {
        let share = match reach {
            Reach::AllCells => BudgetShare::Replies,
            Reach::ThisNode => BudgetShare::Forwarded,
            // With room in the share of the leaders, two nodes could wait for each other.
            _ => return Ok(None),
        };
        let room = timeout(BUDGET_WAIT_MAX, Charge::wait(&self.account, share, TAKE_BYTES_MAX));
        room.await.map(Some).map_err(|_| BudgetFull)
    }

    async fn lease_at(
        &self,
        node: NodeId,
        shards: Vec<u32>,
        rest: &v1::LeaseExpiredRequest,
    ) -> Result<Vec<v1::ExpiredValue>, Status> {
        let call = v1::LeaseExpiredRequest { shards, ..rest.clone() }.into_call();
        let answer = self.peers.forward_sized(node, call, TAKE_BYTES_MAX);
        let answer = if rest.taken_bytes == 0 {
            answer.await?
        } else {
            timeout(FURTHER_LEADER_WAIT_MAX, answer)
                .await
                .map_err(|_| errors::peer_lost(node))??
        };
        let response = v1::LeaseExpiredRequest::unwrap_answer(answer);
        Ok(response.ok_or_else(errors::wrong_answer)?.expired)
    }

    async fn lease_here(
        &self,
        shard: u32,
        taken: &mut TakenNotices,
    ) -> Result<Vec<v1::ExpiredValue>, Status> {
        let rest = &taken.rest;
        let lease = Duration::from_millis(rest.lease_ms);
        let options = TakeOptions::new().max(rest.max as usize).lease(lease);
        let mut take =
            TakeRequest::new(&rest.namespace, options).map_err(errors::invalid_value_call)?;
        take.bytes_max = TAKE_BYTES_MAX.saturating_sub(rest.taken_bytes as usize);
        take.may_exceed_bytes = rest.taken_bytes == 0;

        let (group, _) = find_replica(&self.replicas, shard, rest.shard_count)?;
        let confirmed = timeout(REPLICA_WAIT_MAX, group.barrier(Consistency::Lease)).await;
        confirmed.ok().and_then(Result::ok).ok_or_else(|| errors::no_leader(shard))?;
        let leased = group.shard().lease_notices(&take, self.replicas.clock().monotonic());
        let leased = leased.map_err(|_| errors::no_expiry_rule(&rest.namespace, None))?;
        let (leased, expired) = load(&group, leased).await?;
        taken.local_leases.push(leased);
        Ok(expired.iter().map(wire::encode_expired).collect())
    }
}

/// Only an entry turns an expired value into a notice. While a take waits, the values of one
/// interval share a tick, however many nodes ask. `None` while the time is unknown.
fn needs_tick(group: &Group, namespace: &[u8], is_waiting: bool) -> Option<bool> {
    let now_ms = group.known_time_ms()?;
    let since_last_entry =
        Duration::from_millis(now_ms.saturating_sub(group.shard().log_time_ms()));
    let can_wait = is_waiting && since_last_entry < TAKE_SURVEY_INTERVAL;
    Some(!can_wait && group.shard().has_expired_values(namespace, now_ms))
}

async fn load(
    group: &Group,
    mut leased: LeasedNotices,
) -> Result<(LeasedNotices, Vec<ExpiredValue>), Status> {
    let needs_disk = leased.needs_disk();
    let bytes = leased.bytes();
    let shard = group.shard().clone();
    let read = move || leased.load(&shard).map(|expired| (leased, expired));
    let loaded = if needs_disk { group.shard().read_pool().run(bytes, read).await } else { read() };
    loaded.map_err(|error| explain_failed_read(group, error).into())
}

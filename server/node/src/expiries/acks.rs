//! Brings each receipt to the leader of its shard, which deletes the notice.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use switchboard_api::{shard_of_hash, v1};
use switchboard_engine::{
    ExpiryReceipt,
    internal::{MetaState, ack_command, limits::ACKED_NOTICES_MAX, receipt_routing_hash},
};
use switchboard_raft::{Group, NodeId};
use switchboard_service::grpc::Patience;
use switchboard_wire as wire;
use tokio::task::yield_now;
use tonic::Status;

use super::{check_format, commit, find_replica};
use crate::{
    cluster::{
        holding::{AttemptVerdict, CallHolder, Destination, LeaderCall, PendingOutcomes, Reach},
        notice_limits::mark_full_namespaces,
        peers::PeerNodes,
        replicas::Replicas,
    },
    errors,
};

/// About how long a node needs for an entry, apart from its sync.
const ENTRY_TIME_WITHOUT_SYNC: Duration = Duration::from_micros(400);

pub(crate) struct NoticeAcks {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    holder: Arc<CallHolder>,
}

struct AckCall<'a> {
    acks: &'a NoticeAcks,
    namespace: Bytes,
}

/// A receipt, and the hash that selects its shard.
#[derive(Clone, Copy)]
struct RoutedReceipt {
    receipt: ExpiryReceipt,
    hash: u64,
}

impl LeaderCall for AckCall<'_> {
    type Item = RoutedReceipt;
    /// A status is large, and many receipts share one.
    type Outcome = Result<(), Arc<Status>>;

    fn destination(&self, item: &RoutedReceipt) -> Destination<'_> {
        let shard_count = self.acks.replicas.shard_count().unwrap_or(1);
        Destination::ShardLeader(shard_of_hash(item.hash, shard_count))
    }

    fn ask(
        &self,
        leader: Option<NodeId>,
        items: Vec<RoutedReceipt>,
        _: Duration,
    ) -> PendingOutcomes<'_, Self::Outcome> {
        Box::pin(async move {
            let outcome = match leader {
                Some(node) => {
                    let receipts = items.iter().map(|item| item.receipt);
                    let request = wire::encode_ack(self.namespace.clone(), receipts);
                    self.acks.peers.forward(node, request).await.map(drop)
                }
                None => self.acks.commit_here(&self.namespace, &items).await,
            };
            vec![outcome.map_err(Arc::new); items.len()]
        })
    }

    fn judge(&self, outcome: &Self::Outcome) -> AttemptVerdict {
        match outcome {
            Ok(()) => AttemptVerdict::Answered,
            Err(error) => AttemptVerdict::of_error(error),
        }
    }

    fn no_leader() -> Self::Outcome {
        Err(Arc::new(errors::no_leader_in_time()))
    }

    fn outcome_unknown() -> Self::Outcome {
        Err(Arc::new(errors::leader_silent()))
    }

    fn is_repeatable(&self) -> bool {
        true
    }
}

impl NoticeAcks {
    pub(super) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        holder: &Arc<CallHolder>,
    ) -> Self {
        Self { replicas: replicas.clone(), peers: peers.clone(), holder: holder.clone() }
    }

    pub(super) async fn ack(&self, request: v1::AckExpiredRequest) -> Result<(), Status> {
        let items = self.route_receipts(&request)?;
        check_format(&self.replicas)?;
        let call = AckCall { acks: self, namespace: request.namespace };
        first_error(self.holder.ask(&call, items, Patience::default()).await)
    }

    /// Makes one attempt, for another node or cell.
    pub(crate) async fn answer(
        &self,
        request: v1::AckExpiredRequest,
        reach: Reach,
    ) -> Result<v1::AckExpiredResponse, Status> {
        let items = self.route_receipts(&request)?;
        let call = AckCall { acks: self, namespace: request.namespace };
        first_error(self.holder.ask_once(&call, items, reach, Duration::ZERO).await)?;
        Ok(v1::AckExpiredResponse {})
    }

    fn route_receipts(
        &self,
        request: &v1::AckExpiredRequest,
    ) -> Result<Vec<RoutedReceipt>, Status> {
        if request.receipts.len() > ACKED_NOTICES_MAX {
            return Err(errors::too_many_receipts(request.receipts.len()));
        }
        let receipts = wire::decode_receipts(request).map_err(errors::invalid_value_call)?;
        let routing = self.replicas.read_meta(MetaState::key_routing);
        let route =
            |receipt| RoutedReceipt { receipt, hash: receipt_routing_hash(&receipt, routing) };
        Ok(receipts.into_iter().map(route).collect())
    }

    /// A shard refuses the receipts that it has handed over, so none is lost in a split or a move.
    async fn commit_here(&self, namespace: &[u8], items: &[RoutedReceipt]) -> Result<(), Status> {
        let shard_count = self.replicas.shard_count().ok_or_else(errors::not_initialized)?;
        let mut by_shard = BTreeMap::<u32, Vec<ExpiryReceipt>>::new();
        for item in items {
            by_shard.entry(shard_of_hash(item.hash, shard_count)).or_default().push(item.receipt);
        }
        let commits = by_shard.into_iter().map(|(shard, receipts)| async move {
            let (group, _) = find_replica(&self.replicas, shard, shard_count)?;
            self.commit_in_pieces(&group, namespace, &receipts).await
        });
        let outcomes = join_all(commits).await;
        if self.replicas.shard_replicas().iter().any(|it| it.shard().is_marked_full(namespace)) {
            mark_full_namespaces(&self.replicas);
        }
        outcomes.into_iter().collect()
    }

    /// While other clients are active, the pieces are small, so that none of their writes waits long.
    async fn commit_in_pieces(
        &self,
        group: &Group,
        namespace: &[u8],
        receipts: &[ExpiryReceipt],
    ) -> Result<(), Status> {
        let commit_time = self.replicas.raft().log().budget().sync_time() + ENTRY_TIME_WITHOUT_SYNC;
        for piece in receipts.chunks(group.shard().choose_ack_piece(commit_time)) {
            let status = commit(&self.replicas, group, ack_command(namespace, piece)).await?;
            errors::check_applied(status)?;
            // On a fast disk the event loop is never idle, so it would not read its sockets.
            yield_now().await;
        }
        Ok(())
    }
}

fn first_error(outcomes: Vec<Result<(), Arc<Status>>>) -> Result<(), Status> {
    outcomes.into_iter().collect::<Result<(), _>>().map_err(Arc::unwrap_or_clone)
}

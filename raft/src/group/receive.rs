//! Requests of other nodes to a replica.

use std::time::Duration;

use futures::{FutureExt, future::BoxFuture};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use openraft::storage::Snapshot;
use switchboard_engine::internal::log::SpaceLevel;
use switchboard_engine::{LogId, internal::META_GROUP};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::Group;
use super::new_replica::AppendProgress;
use crate::openraft::codec::decode_vote;
use crate::openraft::convert::to_engine;
use crate::openraft::lease_instant::LeaseInstant;
use crate::openraft::snapshot::{SnapshotData, SnapshotFile, SnapshotReservation};
use crate::openraft::transport::{AppendResponse, PeerRequest, PeerResponse};
use crate::openraft::types::{RaftVote, TypeConfig, vote_parts};
use crate::planted_bugs;

/// A follower that gets entries without a pause applies them in groups, at this interval.
const FOLLOWER_APPLY_INTERVAL: Duration = Duration::from_millis(2);

/// Why a request of a peer gets no response. The peer may retry.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The group is shut down, stopped by a storage error, or waits for the sender to check that
    /// this node's disk is no older copy. Or the replica is too sick for the request.
    #[error("group is stopped")]
    Stopped,
    /// The log has no room for entries. They are refused before openraft gets them, because openraft
    /// would treat the failed write as a broken disk and stop the group.
    #[error("disk is full")]
    DiskFull,
    /// The disk has no room for a snapshot beside the replica's present files.
    #[error("disk lacks {lacking_bytes} bytes for a snapshot of {snapshot_bytes} bytes")]
    NoRoom {
        /// The size of the snapshot.
        snapshot_bytes: u64,
        /// How much more has to be free.
        lacking_bytes: u64,
    },
    /// The snapshot is damaged or cannot be read.
    #[error("snapshot cannot be read")]
    Snapshot(#[source] std::io::Error),
}

impl Group {
    /// Responds to a request of a peer.
    ///
    /// Requests of one peer must be passed in the order in which it sent them. Each request is
    /// passed to openraft when the returned future is first polled.
    pub async fn receive(&self, request: PeerRequest) -> Result<PeerResponse, ReceiveError> {
        self.respond(request).await
    }

    fn respond(&self, request: PeerRequest) -> BoxFuture<'_, Result<PeerResponse, ReceiveError>> {
        Box::pin(async move {
            if self.is_leaving() || sender_vote(&request).is_some_and(|it| !self.admits(it)) {
                return Err(ReceiveError::Stopped);
            }
            Ok(match request {
                PeerRequest::Append(rpc) | PeerRequest::Heartbeat(rpc) => {
                    PeerResponse::Append(self.append(rpc).await?)
                }
                PeerRequest::Vote(rpc) | PeerRequest::PreVote(rpc) if !self.may_vote(&rpc) => {
                    PeerResponse::Vote(VoteResponse::new(self.vote(), None, false))
                }
                PeerRequest::PreVote(_) if self.election_pause.is_active() => {
                    PeerResponse::Vote(VoteResponse::new(self.vote(), None, false))
                }
                PeerRequest::Vote(mut rpc) => {
                    self.name_transferring_leader(&mut rpc);
                    let response = self.raft().vote(rpc).boxed().await;
                    PeerResponse::Vote(response.map_err(|_| ReceiveError::Stopped)?)
                }
                PeerRequest::PreVote(rpc) => {
                    let response = self.raft().pre_vote(rpc).boxed().await;
                    PeerResponse::Vote(response.map_err(|_| ReceiveError::Stopped)?)
                }
                PeerRequest::TransferLeader(rpc)
                    if *rpc.to_node_id() == self.node_id && self.health.is_frozen() =>
                {
                    return Err(ReceiveError::Stopped);
                }
                PeerRequest::TransferLeader(rpc) => {
                    let response = self.raft().handle_transfer_leader(rpc).boxed().await;
                    PeerResponse::TransferLeader(response.map_err(|_| ReceiveError::Stopped)?)
                }
                PeerRequest::Clock => PeerResponse::Clock { unix_ms: self.log_time().clock_ms() },
                PeerRequest::MayDropReplica { node } => {
                    PeerResponse::MayDropReplica { is_certain: self.may_drop_replica(node).await }
                }
                // A leader asks this before a transfer or a change of voters. After this error, it
                // does not count on this replica.
                PeerRequest::IsNewReplica if self.is_stopping() => {
                    return Err(ReceiveError::Stopped);
                }
                PeerRequest::IsNewReplica => PeerResponse::IsNewReplica { is_new: self.is_new() },
            })
        })
    }

    async fn append(
        &self,
        mut rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResponse, ReceiveError> {
        let arrived_at = LeaseInstant::now();
        // A leader of release 0.3.0 that steps down may still send its successor's commit index.
        // Under that index, this replica may have other entries than the successor.
        rpc.leader_commit.take_if(|at| to_engine(at).term > vote_parts(&rpc.vote).0);
        if self.knows_rival_of(&rpc.vote) {
            return self.refuse_rival(&rpc.vote);
        }
        if self.has_other_history(&rpc) {
            return self.refuse_other_history(&rpc);
        }
        if !rpc.entries.is_empty() {
            self.check_takes_entries()?;
        }
        let committed = rpc.leader_commit.as_ref().map(|at| at.index);
        let progress = AppendProgress::of(&rpc);
        self.limit_commit_to_own_entries(&mut rpc);
        if self.may_apply_later(&rpc) {
            rpc.leader_commit = None;
        }
        // Tokio makes a busy task yield at its next channel operation. Without `unconstrained`, a
        // later append could then reach openraft before this one.
        let result = unconstrained(self.raft().append_entries(rpc)).await;
        let response = AppendResponse::from_result(&result.map_err(|_| ReceiveError::Stopped)?);
        if response.is_success() {
            self.observe_commit(committed, arrived_at);
            self.admit_if_caught_up(progress).await;
        }
        Ok(response)
    }

    /// Records the leader's commit index, received at `arrived_at`, for computing staleness.
    fn observe_commit(&self, committed: Option<u64>, arrived_at: LeaseInstant) {
        let applied = self.shard.applied().map_or(0, |at| at.index);
        self.freshness.observe(committed.unwrap_or(0), applied, arrived_at);
    }

    /// Lowers a commit index that points past the entries that this replica has or is receiving.
    ///
    /// openraft would remember that index. If a majority then lost those entries, the next leader
    /// would reuse their indexes, and this replica would skip the new entries as already applied.
    fn limit_commit_to_own_entries(&self, rpc: &mut AppendEntriesRequest<TypeConfig>) {
        let last_sent = rpc.entries.last().map(|entry| entry.log_id);
        let is_beyond = rpc.leader_commit.is_some_and(|commit| {
            last_sent.is_none_or(|last| last.index < commit.index)
                && commit.index > self.last_index()
        });
        if is_beyond {
            rpc.leader_commit = last_sent;
        }
    }

    /// Whether the commit index of an append can wait for a later one. Each new commit index costs
    /// openraft a round through its tasks, however few entries it covers.
    fn may_apply_later(&self, rpc: &AppendEntriesRequest<TypeConfig>) -> bool {
        // The leader will announce the commit of such an entry, and with it all earlier ones.
        let has_uncommitted_entry =
            rpc.entries.last().is_some_and(|last| Some(last.log_id) > rpc.leader_commit);
        if !has_uncommitted_entry || self.id == META_GROUP {
            return false;
        }
        let now = Instant::now();
        let mut next_apply_at = self.next_apply_at.lock();
        let is_early = now < *next_apply_at;
        if !is_early {
            *next_apply_at = now + FOLLOWER_APPLY_INTERVAL;
        }
        is_early
    }

    fn check_takes_entries(&self) -> Result<(), ReceiveError> {
        if self.health.is_frozen() {
            return Err(ReceiveError::Stopped);
        }
        if self.is_disk_full() { Err(ReceiveError::DiskFull) } else { Ok(()) }
    }

    /// Of two leaders in one term, the one that still has a majority is right. Its entries can be told
    /// from this replica's only in a later term, so it is made to start one.
    fn refuse_rival(&self, leader: &RaftVote) -> Result<AppendResponse, ReceiveError> {
        if !self.is_behind() {
            return Err(ReceiveError::Stopped);
        }
        self.health.mark_sole_copy();
        Ok(AppendResponse::HigherVote(RaftVote::new(vote_parts(leader).0 + 1, self.node_id)))
    }

    /// Whether the append would undo committed entries. If so, this replica has diverged.
    fn has_other_history(&self, rpc: &AppendEntriesRequest<TypeConfig>) -> bool {
        let entries = rpc.entries.iter().map(|entry| &entry.log_id);
        let ids = rpc.prev_log_id.iter().chain(entries).chain(&rpc.leader_commit).map(to_engine);
        let differs = self.is_contradicted(vote_parts(&rpc.vote).0, ids)
            && !planted_bugs::COMMITTED_ENTRIES_GO.is_planted();
        if differs {
            self.health.mark_sole_copy();
        }
        differs
    }

    /// A conflict makes the leader look further back, until it sends a snapshot.
    fn refuse_other_history(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResponse, ReceiveError> {
        let is_missing = rpc.prev_log_id.as_ref().map(to_engine).is_some_and(|previous| {
            previous.index > self.last_index()
                || self.is_contradicted(vote_parts(&rpc.vote).0, [previous].into_iter())
        });
        if is_missing { Ok(AppendResponse::Conflict) } else { Err(ReceiveError::Stopped) }
    }

    /// Whether this replica has entries from another leader of the same term. That happens only after a
    /// voter has lost its vote. Entries with equal ids may differ then.
    fn knows_rival_of(&self, leader: &RaftVote) -> bool {
        let (term, node) = vote_parts(leader);
        let is_rival = |own: &RaftVote| vote_parts(own).0 == term && vote_parts(own).1 != node;
        // The metrics are cheap to read, but may be outdated.
        is_rival(&self.vote()) && {
            let stored = self.log.group_state(self.id);
            let vote = stored.vote.and_then(|bytes| decode_vote(&bytes).ok());
            vote.is_some_and(|own| is_rival(&own)) && stored.last.is_some_and(|at| at.term == term)
        }
    }

    /// Whether a leader of `term` that has these entries lacks one that this replica knows to be
    /// committed. That happens only after a majority has lost data.
    fn is_contradicted(&self, term: u64, mut ids: impl Iterator<Item = LogId>) -> bool {
        let applied = self.shard.applied();
        if applied.is_some_and(|at| at.term >= term) {
            return false;
        }
        let stored = self.log.group_state(self.id);
        let Some(committed) = stored.committed.max(applied) else { return false };
        let vote = stored.vote.and_then(|bytes| decode_vote(&bytes).ok());
        // A deposed leader may differ, and is refused for its term.
        if committed.term >= term || vote.is_some_and(|it| vote_parts(&it).0 > term) {
            return false;
        }
        ids.any(|id| match id.index.cmp(&committed.index) {
            std::cmp::Ordering::Less => {
                let own = self.log.log_id_at(self.id, id.index);
                id.term > committed.term || own.is_some_and(|own| own != id)
            }
            std::cmp::Ordering::Equal => id != committed,
            std::cmp::Ordering::Greater => id.term < committed.term,
        })
    }

    /// Reserves the disk space for a snapshot, of which `written_bytes` have arrived before. Keep the
    /// reservation until the snapshot is installed.
    pub fn reserve_snapshot_room(
        &self,
        snapshot_bytes: u64,
        written_bytes: u64,
    ) -> Result<SnapshotReservation, ReceiveError> {
        let space = self.log.space();
        let reserved = self.snapshot_room.reserve(self.id, snapshot_bytes, written_bytes, space);
        reserved.map_err(|lacking_bytes| ReceiveError::NoRoom { snapshot_bytes, lacking_bytes })
    }

    /// Installs a snapshot that a leader sent, unless this replica is ahead of it or the disk has
    /// no room.
    ///
    /// Returns this replica's vote, which tells the sender whether the sender is still the leader.
    pub async fn receive_snapshot(
        &self,
        vote: RaftVote,
        file: SnapshotFile,
    ) -> Result<RaftVote, ReceiveError> {
        self.install_snapshot(vote, file).await
    }

    fn install_snapshot(
        &self,
        vote: RaftVote,
        file: SnapshotFile,
    ) -> BoxFuture<'_, Result<RaftVote, ReceiveError>> {
        Box::pin(async move {
            if self.is_leaving() || !self.admits(&vote) {
                return Err(ReceiveError::Stopped);
            }
            // A transport may pass the sender's own file, which has taken no space here yet.
            let _reservation = if file.is_received() {
                None
            } else {
                Some(self.reserve_snapshot_room(file.size(), 0)?)
            };
            if self.log.space().level == SpaceLevel::Full {
                return Err(ReceiveError::DiskFull);
            }
            let meta = file.read_meta().map_err(ReceiveError::Snapshot)?;
            self.check_snapshot_fits(&vote, meta.last_log_id.as_ref().map(to_engine))?;
            let snapshot = Snapshot { meta, snapshot: SnapshotData::File(file) };
            let installed = self.raft().install_full_snapshot(vote, snapshot).await;
            installed.map(|response| response.vote).map_err(|_| ReceiveError::Stopped)
        })
    }

    /// A replica that has diverged takes only a snapshot that replaces all its entries.
    fn check_snapshot_fits(&self, vote: &RaftVote, at: Option<LogId>) -> Result<(), ReceiveError> {
        if self.is_contradicted(vote_parts(vote).0, at.into_iter()) {
            self.health.mark_sole_copy();
        }
        let is_early =
            self.health.has_diverged() && at.is_none_or(|at| at.index <= self.last_index());
        let must_wait = self.health.awaits_set_aside() || self.health.is_stalled_alone();
        if is_early || must_wait || self.knows_rival_of(vote) {
            Err(ReceiveError::Stopped)
        } else {
            Ok(())
        }
    }

    /// Whether the leader or candidate with this vote has checked this node's disk, and knows of
    /// its current run.
    fn admits(&self, vote: &RaftVote) -> bool {
        self.disk_history.admits(vote_parts(vote).1)
    }

    /// Whether this replica may grant a vote at this moment.
    ///
    /// A follower promises not to vote during its leader's lease. A restart loses this promise, so
    /// a restarted replica grants no vote until `no_votes_until`. In a leadership transfer, the
    /// leader has given up its lease, so the vote is allowed.
    fn may_vote(&self, request: &VoteRequest<TypeConfig>) -> bool {
        if self.is_new() {
            return false;
        }
        request.leadership_transfer_from.is_some()
            || self.no_votes_until.is_none_or(|end| Instant::now() >= end)
    }

    /// A request has only the term of the leader that transfers, and a term has one leader.
    fn name_transferring_leader(&self, request: &mut VoteRequest<TypeConfig>) {
        let own = self.vote();
        if let Some(leader) = &mut request.leadership_transfer_from
            && vote_parts(leader).0 == vote_parts(&own).0
        {
            *leader = own;
        }
    }

    fn vote(&self) -> RaftVote {
        self.raft().metrics().borrow_watched().vote
    }

    /// Lets a new replica vote once it has caught up.
    async fn admit_if_caught_up(&self, progress: AppendProgress) {
        if !self.new_replica.observe_append(progress) {
            return;
        }
        match self.admit_to_vote().await {
            Ok(()) => tracing::info!(group = self.id(), "new replica has caught up and may vote"),
            // Removing the `NewReplicaMark` is retried after the next append.
            Err(error) => tracing::error!(
                group = self.id(), %error, "mark of a new replica could not be removed"
            ),
        }
    }
}

/// The vote of the leader or candidate that sends a request; `None` for a mere question.
fn sender_vote(request: &PeerRequest) -> Option<&RaftVote> {
    match request {
        PeerRequest::Append(rpc) | PeerRequest::Heartbeat(rpc) => Some(&rpc.vote),
        PeerRequest::Vote(rpc) | PeerRequest::PreVote(rpc) => Some(&rpc.vote),
        PeerRequest::TransferLeader(rpc) => Some(rpc.from_leader()),
        PeerRequest::Clock | PeerRequest::MayDropReplica { .. } | PeerRequest::IsNewReplica => None,
    }
}

//! Gives an owner, and an empty group, to the shards whose data was lost with a cluster.
//!
//! ```text
//!  raise the shard's version ─▶ create the group of the next version ─▶ record the group
//! ```
//! The first step makes the group of an interrupted attempt obsolete, so its nodes drop it.
//!
//! The group's generation is above those of all known clusters. Its log begins at an index from the
//! date, because a cluster that no backup knows may have had that generation too.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;
use openraft::Membership;
use switchboard_engine::internal::limits::GENERATION_MAX;
use switchboard_engine::internal::log::Record;
use switchboard_engine::{
    GroupId, LogId,
    internal::{
        CellInfo, CellMap, ClusterInfo, Command, EntryPayload, InitCluster, Position, RaiseFormat,
        ShardRange,
    },
};

use super::changes::{check_settled, next_group};
use super::map::ReplicatedMap;
use super::rules::{MapDraft, first_version_of, rank_nodes};
use crate::cell_client::call_address;
use crate::cell_protocol::CellError::{self, Busy, Refused};
use crate::cell_protocol::{ArrivalStage, CellReport, CellRequest};
use crate::group::Group;
use crate::limits::{CELL_ARRIVAL_REPLICAS, CELL_REPORT_WAIT_MAX};
use crate::local_node::{GroupOpener, GroupTable, LocalNode};
use crate::openraft::codec::{encode_membership, encode_vote};
use crate::openraft::types::RaftVote;
use crate::replicas::bootstrap::Bootstrap;
use crate::tasks::{self, join_all};
use crate::{NodeId, planted_bugs};

/// Lost shards start empty in steps of this many, so that a request that times out makes progress.
const CELL_LOST_SHARDS_PER_STEP: usize = 16;

/// Creates empty shards, on the leader of the meta group.
pub(super) struct LostShards<'a> {
    local: &'a Arc<LocalNode>,
    groups: &'a Arc<GroupTable>,
    opener: &'a Arc<GroupOpener>,
    map: &'a ReplicatedMap,
}

impl<'a> LostShards<'a> {
    pub(super) fn new(
        local: &'a Arc<LocalNode>,
        groups: &'a Arc<GroupTable>,
        opener: &'a Arc<GroupOpener>,
        map: &'a ReplicatedMap,
    ) -> Self {
        Self { local, groups, opener, map }
    }

    /// Starts the shards empty that this cell owns without their data, and those of the cells that
    /// `is_given_up`. `reports` must be of all other cells. Returns the shards.
    pub(super) async fn recreate(
        &self,
        reports: &[CellReport],
        is_given_up: fn(&CellInfo) -> bool,
    ) -> Result<Vec<u32>, CellError> {
        let mut shards = Vec::new();
        loop {
            let map = self.map.get()?;
            let mut lost = list_lost(&map, reports, is_given_up);
            if lost.is_empty() {
                return Ok(shards);
            }
            lost.truncate(CELL_LOST_SHARDS_PER_STEP);
            self.start_empty(&map, &lost, reports).await?;
            shards.extend(lost.iter().map(|it| it.shard()));
        }
    }

    async fn start_empty(
        &self,
        before: &CellMap,
        lost: &[ShardRange],
        reports: &[CellReport],
    ) -> Result<(), CellError> {
        if reports.iter().any(|it| it.map.shards.len() > before.shards.len()) {
            return Err(Busy("the shards are being split as in the other cells".to_owned()));
        }
        self.groups.read_meta(check_settled)?;
        let generation = self.raise_generation(&before.cells).await?;
        self.change_unless_overtaken(before, lost, |draft| {
            let own = &mut draft.map.cells[usize::from(draft.map.own)];
            own.version = own.version.max(first_version_of(generation));
            for range in lost.iter() {
                take_next_version(draft, *range, None);
            }
            draft.release_groups();
        })
        .await?;
        let map = self.map.get()?;
        let ids: Vec<_> = lost.iter().map(|it| next_group(&map, *it)).collect::<Result<_, _>>()?;
        let nodes = self.create_groups(&ids, generation).await?;
        self.change_unless_overtaken(&map, lost, |draft| {
            for (range, id) in lost.iter().zip(ids) {
                take_next_version(draft, *range, Some(id));
            }
            draft.nodes = nodes.into_iter().collect();
        })
        .await?;
        let shards: Vec<_> = lost.iter().map(|it| it.shard()).collect();
        tracing::warn!(?shards, "shards have lost their data, and start empty");
        Ok(())
    }

    /// Gives the meta group a generation above those of all other clusters in `cells`, and returns
    /// it. A shard may have visited any of them.
    pub(super) async fn raise_generation(&self, cells: &[CellInfo]) -> Result<u8, CellError> {
        let (cluster, version) = self.groups.read_meta(|meta| (meta.cluster(), meta.version()));
        let ClusterInfo { cluster_id, shards } =
            cluster.ok_or_else(|| CellError::unavailable("no cluster"))?;
        let own = Position::clamped(version).generation();
        let others = cells.iter().filter(|it| it.cluster_id != cluster_id);
        let generation = others.map(|it| it.generation() + 1).fold(own, u8::max);
        if generation > GENERATION_MAX {
            return Err(Refused(format!("the cells have used all {GENERATION_MAX} generations")));
        }
        if generation > own {
            let init = InitCluster { cluster_id, shards, generation };
            self.map.commit(Command::InitCluster(init)).await?;
        }
        Ok(generation)
    }

    async fn change_unless_overtaken(
        &self,
        before: &CellMap,
        lost: &[ShardRange],
        change: impl FnOnce(&mut MapDraft<'_>) + Send,
    ) -> Result<(), CellError> {
        self.map
            .change(|draft| {
                let map = &draft.map;
                let is_same = map.is_active()
                    && draft.meta.split().is_none()
                    && map.shards.len() == before.shards.len()
                    && lost.iter().all(|it| map.owner(*it) == before.owner(*it));
                let changed = is_same.then(|| change(draft));
                changed.ok_or_else(|| CellError::unavailable("the map has changed meanwhile"))
            })
            .await
    }

    /// Returns the voters of the groups: this node, and further ones that answer.
    async fn create_groups(
        &self,
        ids: &[GroupId],
        generation: u8,
    ) -> Result<BTreeSet<NodeId>, CellError> {
        let dated = Position::after_restore(Position::NONE, self.local.options().clock.unix_ms());
        let (generation, index) = if planted_bugs::LOST_SHARD_REPEATS.is_planted() {
            (0, 0)
        } else {
            (generation, dated.map_or(0, Position::index))
        };
        let mut voters = BTreeSet::from([self.local.id()]);
        let (format, ranked) = self.groups.read_meta(|meta| (meta.format(), rank_nodes(meta)));
        let others = Vec::from_iter(ranked.into_iter().filter(|node| *node != self.local.id()));
        // An empty request shows which nodes answer.
        let answers = join_all(others.iter().map(|node| self.request_replicas(*node, &[]))).await;
        let working = others.iter().zip(answers).filter(|(_, answer)| answer.is_ok());
        for (node, _) in working.take(CELL_ARRIVAL_REPLICAS - 1) {
            self.request_replicas(*node, ids).await?;
            voters.insert(*node);
        }
        let bootstrap =
            Bootstrap::new(self.local.clone(), self.groups.clone(), self.opener.clone());
        let create = async |id: &GroupId| {
            let group = self.create_lone_group(*id, index).await?;
            bootstrap.init_lone_shard(&group, generation).await.map_err(CellError::unavailable)?;
            let replies = group.propose(vec![Command::RaiseFormat(RaiseFormat { to: format })]);
            replies.map_err(CellError::unavailable)?.await.map_err(CellError::unavailable)?;
            bootstrap.add_voters(&group, &voters).await.map_err(CellError::unavailable)
        };
        try_join_all(ids.iter().map(create)).await?;
        Ok(voters)
    }

    /// Creates a group whose only voter is this node, and whose log begins after `index`.
    async fn create_lone_group(&self, id: GroupId, index: u64) -> Result<Arc<Group>, CellError> {
        let shard = self.opener.load(id).await.map_err(CellError::unavailable)?;
        let node = self.local.id();
        let log = self.local.log().clone();
        let target = shard.clone();
        tasks::run_or_panic(move || {
            let voters = Membership::new_with_defaults(vec![BTreeSet::from([node])], []);
            let upto = LogId::new(1, index);
            let voters = encode_membership(&voters);
            target
                .apply(upto, &EntryPayload::Membership(voters))
                .map_err(CellError::unavailable)?;
            target.checkpoint().map_err(CellError::unavailable)?;
            let vote = Record::Vote { group: id, bytes: encode_vote(&RaftVote::new(1, node)) };
            let records = vec![Record::Purge { group: id, upto }, vote];
            log.append_wait(records).map_err(CellError::unavailable)
        })
        .await?;
        let writer = self.groups.lock().await;
        let group = self.opener.start(shard, false).await.map_err(CellError::unavailable)?;
        writer.insert(group.clone());
        Ok(group)
    }

    async fn request_replicas(&self, node: NodeId, ids: &[GroupId]) -> Result<(), CellError> {
        let found = self.groups.read_meta(|meta| {
            let address = meta.nodes().find(|it| it.node_id == node)?.address.clone();
            Some((meta.cluster()?.cluster_id, address))
        });
        let (cluster, address) = found.ok_or_else(|| CellError::unavailable("a node has left"))?;
        let request = CellRequest::CreateReplicas(cluster, ids.to_vec()).encode(false);
        call_address(self.local.transport(), &address, request, CELL_REPORT_WAIT_MAX)
            .await
            .map(drop)
    }

    /// Answers [`CellRequest::CreateReplicas`].
    pub(super) async fn create_replicas(&self, ids: &[GroupId]) -> Result<(), CellError> {
        for id in ids {
            // A late request must not bring back a group that this node has dropped.
            let map = self.map.get()?;
            if ShardRange::of_moved_group(*id).is_none() || map.is_decided(*id) {
                return Err(CellError::Unavailable(format!("group {id} is outdated")));
            }
            self.opener.ensure(self.groups, *id).await.map_err(CellError::unavailable)?;
        }
        Ok(())
    }
}

fn list_lost(
    map: &CellMap,
    reports: &[CellReport],
    is_given_up: fn(&CellInfo) -> bool,
) -> Vec<ShardRange> {
    let is_lost = |range: &ShardRange| {
        let owner = map.owner(*range);
        let mut departures = reports.iter().flat_map(|it| &it.map.departure);
        // The old owner still has the sealed shard, and this cell will copy it again.
        let is_offered = departures.any(|it| {
            it.partner == map.own && it.range().covers(*range) && it.version() >= owner.version
        });
        (owner.cell == map.own && owner.group.is_none() && !is_offered)
            || is_given_up(map.cell(owner.cell))
    };
    let ranges = (0..).map_while(|shard| ShardRange::new(shard, map.shards.len() as u32));
    ranges.filter(is_lost).collect()
}

fn take_next_version(draft: &mut MapDraft<'_>, range: ShardRange, group: Option<GroupId>) {
    let owner = &mut draft.map.shards[range.shard() as usize];
    owner.cell = draft.map.own;
    owner.version += 1;
    owner.group = group;
}

/// Ends the move that `report` waits for, whose old owner was lost. If the seal has not come, it never
/// will, and the shard goes to this cell. The draft must have merged the owners of all reports.
pub(super) fn end_orphaned_arrival(
    draft: &mut MapDraft<'_>,
    report: &CellReport,
) -> Result<(), CellError> {
    let theirs = &report.map;
    let own = draft.map.own;
    let Some(arrival) = &theirs.arrival else { return Ok(()) };
    let range = arrival.range();
    let owner = draft.map.owner(arrival.range());
    let is_open = owner.version < arrival.version()
        || (owner.version, owner.cell) == (arrival.version(), theirs.own);
    if !is_open || report.arrival == ArrivalStage::TakenOver {
        return Ok(());
    }
    if theirs.is_decided(arrival.successor) && report.arrival != ArrivalStage::Unsealed {
        let cell = &theirs.cell(theirs.own).name;
        return Err(Busy(format!("cell {cell} is taking over shard {}", range.shard())));
    }
    // The lost cell may have decided the move's own version, and told a third cell.
    draft.set_owner(range, own, arrival.version() + 1);
    if draft.map.cell(arrival.partner).is_removed {
        draft.map.arrival.take_if(|it| it.successor == arrival.successor);
        let parts = draft.map.shards.len() / range.shards() as usize;
        let owners = &mut draft.map.shards[range.shard() as usize * parts..][..parts];
        for owner in owners {
            owner.group = None;
        }
    }
    Ok(())
}

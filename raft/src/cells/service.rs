//! Takes the requests of operators and of other cells to the node that answers them.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_engine::internal::{
    CellId, CellMap, CellPhase, META_GROUP, ShardRange,
    limits::{ADDRESS_BYTES_MAX, CELLS_MAX, NAME_BYTES_MAX},
};
use tokio::sync::Mutex;

use super::{
    changes::{CellEditor, check_serving, find_cell},
    generations,
    lost_shards::LostShards,
    map::ReplicatedMap,
    marked_changes::{MarkedChanges, ask_deciding_cell, compute_mark_id},
    removal::{CellRemoval, find_heir},
    reports::CellReporter,
    resume::CellResumption,
};
use crate::{
    cell_client::{CellClient, call_address},
    cell_protocol::{
        CellChange,
        CellError::{self, Refused},
        CellReport, CellRequest, decode_ids, encode_ids, encode_response,
    },
    hand_over::{CopySource, HandOverMonitor},
    limits::{CELL_CHANGE_WAIT_MAX, CELL_DEVICE_URLS_MAX},
    local_node::{GroupOpener, GroupTable, LocalNode},
    read::Consistency,
};

/// Answers requests about cells, or forwards them.
pub(crate) struct CellService {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    opener: Arc<GroupOpener>,
    map: Arc<ReplicatedMap>,
    client: Arc<CellClient>,
    reporter: Arc<CellReporter>,
    source: Arc<CopySource>,
    recovery_lock: RecoveryLock,
    marked_changes: MarkedChanges,
}

impl CellService {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        groups: Arc<GroupTable>,
        opener: Arc<GroupOpener>,
        monitor: Arc<HandOverMonitor>,
        source: Arc<CopySource>,
    ) -> Self {
        let map = Arc::new(ReplicatedMap::new(groups.meta().clone()));
        let client = Arc::new(CellClient::new(local.options().transport.clone()));
        let reporter = Arc::new(CellReporter::new(
            local.clone(),
            groups.clone(),
            map.clone(),
            client.clone(),
            monitor,
        ));
        let recovery_lock = RecoveryLock::default();
        let marked_changes = MarkedChanges::default();
        Self { local, groups, opener, map, client, reporter, source, recovery_lock, marked_changes }
    }

    pub(crate) fn map(&self) -> &Arc<ReplicatedMap> {
        &self.map
    }

    pub(crate) fn reporter(&self) -> &Arc<CellReporter> {
        &self.reporter
    }

    fn editor(&self) -> CellEditor<'_> {
        CellEditor::new(&self.groups, &self.map, &self.client, &self.reporter)
    }

    fn lost_shards(&self) -> LostShards<'_> {
        LostShards::new(&self.local, &self.groups, &self.opener, &self.map)
    }

    fn removal(&self) -> CellRemoval<'_> {
        CellRemoval::new(&self.map, &self.client, &self.reporter, self.lost_shards())
    }

    /// Takes the request of an operator to the cell that decides it.
    pub(crate) fn change(
        &self,
        change: CellChange,
        request_id: u64,
    ) -> BoxFuture<'_, Result<Vec<u32>, CellError>> {
        Box::pin(async move {
            check_change(&change)?;
            let shards = self.groups.shard_count().unwrap_or(0);
            let mut decider = None;
            if !matches!(change, CellChange::Init { .. } | CellChange::Resume { .. }) {
                let map = self.map.get()?;
                let own = &map.cell(map.own).name;
                match &change {
                    CellChange::BeginMove { to, .. } => drop(find_cell(&map, to)?),
                    // The command was repeated at the cell that it has removed.
                    CellChange::Remove { names, .. }
                        if map.phase == CellPhase::Removed && names.iter().all(|it| it == own) =>
                    {
                        return Ok(Vec::new());
                    }
                    _ => {}
                }
                let id = find_decider(&map, &change, shards)?;
                decider = (id != map.own).then(|| map.cell(id).clone());
            }
            let shards = match &decider {
                Some(cell) => {
                    ask_deciding_cell(&self.client, cell, change, shards, request_id).await?
                }
                None => self.answer(CellRequest::Change(change, shards), false).await?,
            };
            Ok(decode_ids(&shards))
        })
    }

    /// Answers an encoded request of another node.
    pub(crate) fn answer_encoded(&self, request: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async move {
            encode_response(&match CellRequest::decode(request) {
                Ok((request, is_forwarded)) => self.answer(request, is_forwarded).await,
                Err(error) => Err(error.into()),
            })
        })
    }

    fn answer(
        &self,
        request: CellRequest,
        is_forwarded: bool,
    ) -> BoxFuture<'_, Result<Bytes, CellError>> {
        Box::pin(async move {
            if self.groups.shard_count().is_none() {
                return Err(CellError::unavailable(
                    "the node has no cluster: see `switchboard cluster init`",
                ));
            }
            if let CellRequest::Leave(id)
            | CellRequest::CheckConfirmed(id)
            | CellRequest::CreateReplicas(id, _)
            | CellRequest::RaiseGeneration(id, ..) = &request
                && self
                    .groups
                    .read_meta(|meta| meta.cluster().is_none_or(|it| it.cluster_id != *id))
            {
                return Err(CellError::unavailable("the node belongs to another cluster"));
            }
            if request.is_for_leader() {
                let leader = self
                    .groups
                    .meta()
                    .leader()
                    .filter(|id| *id != self.local.id() && !is_forwarded);
                if let Some(leader) =
                    self.groups.known_nodes().iter().find(|it| Some(it.node_id) == leader)
                {
                    return call_address(
                        self.local.transport(),
                        &leader.address,
                        request.encode(true),
                        CELL_CHANGE_WAIT_MAX,
                    )
                    .await;
                }
                self.groups
                    .meta()
                    .barrier(Consistency::Lease)
                    .await
                    .map_err(CellError::unavailable)?;
            }
            match request {
                CellRequest::Report(theirs) => self.answer_report(theirs.as_deref()).await,
                CellRequest::Change(change, shards) => self.decide(change, shards).await,
                CellRequest::MarkedChange(change, shards, request_id) => {
                    let id = compute_mark_id(&change, request_id);
                    let decision = Box::pin(self.decide(change, shards));
                    self.marked_changes.decide_once(self.groups.meta(), id, decision).await
                }
                CellRequest::CheckEmpty => Ok(self.editor().check_empty().await?.to_vec().into()),
                CellRequest::Copy(successor, part) => self.source.read(successor, part).await,
                CellRequest::Leave(_) => self.removal().leave().await.map(|()| Bytes::new()),
                CellRequest::CheckConfirmed(_) => {
                    let may_serve = self.map.get()?.is_active() && self.groups.is_confirmed();
                    may_serve.then(Bytes::new).ok_or_else(|| CellError::unavailable("not yet"))
                }
                CellRequest::CreateReplicas(_, ids) => {
                    self.lost_shards().create_replicas(&ids).await.map(|()| Bytes::new())
                }
                CellRequest::RaiseGeneration(_, generation, ids) => {
                    let raising = generations::raise_on_this_node(&self.groups, &ids, generation);
                    Ok(encode_ids(raising.await))
                }
                CellRequest::Inventory => {
                    let has_replicas =
                        !self.opener.stored_groups().is_empty() || self.groups.all().len() > 1;
                    let mut shards =
                        self.groups.all().into_iter().filter(|it| it.id() != META_GROUP);
                    let has_data = shards.any(|it| it.shard().has_data());
                    Ok(vec![has_replicas.into(), has_data.into()].into())
                }
            }
        })
    }

    async fn answer_report(&self, theirs: Option<&CellReport>) -> Result<Bytes, CellError> {
        if let Some(theirs) = theirs {
            self.editor().join_cells(&theirs.map).await?;
            self.reporter.absorb(theirs).await?;
        }
        let needs_stage = |map: &CellMap| {
            let open = map.arrival.as_ref().filter(|it| !map.is_decided(it.successor));
            theirs.is_none_or(|theirs| open.is_some_and(|it| it.partner == theirs.map.own))
        };
        Ok(self.reporter.build_report(&needs_stage).await?.to_answer())
    }

    async fn decide(&self, change: CellChange, shards: u32) -> Result<Bytes, CellError> {
        check_change(&change)?;
        if !matches!(change, CellChange::Init { .. } | CellChange::Resume { .. }) {
            let map = self.map.get()?;
            if find_decider(&map, &change, shards)? != map.own {
                return Err(CellError::unavailable("the map of cells has just changed"));
            }
        }
        match change {
            CellChange::Init { name, device_urls } => {
                self.editor().init_cell(name, device_urls).await
            }
            CellChange::Add { name, device_urls, address } => {
                self.editor().add_cell(name, device_urls, address).await
            }
            CellChange::BeginMove { shard, to } => {
                self.editor().begin_departure(find_range(shard, shards)?, &to).await
            }
            CellChange::AbortMove { shard } => {
                self.editor().abort_departure(find_range(shard, shards)?).await
            }
            CellChange::Resume { ref name, ref address, force } => {
                let resumption = CellResumption::new(
                    &self.local,
                    &self.groups,
                    &self.map,
                    &self.reporter,
                    self.lost_shards(),
                );
                let recovery = Box::pin(resumption.run(name, address, force));
                return self.recovery_lock.run(&change, recovery).await.map(encode_ids);
            }
            CellChange::Remove { ref names, force } => {
                let removal = self.removal();
                let recovery = Box::pin(removal.run(names, force));
                return self.recovery_lock.run(&change, recovery).await.map(encode_ids);
            }
            CellChange::Set { device_urls, .. } => {
                self.map
                    .change(|draft| {
                        draft.map.cells[usize::from(draft.map.own)].device_urls = device_urls;
                        Ok(())
                    })
                    .await
            }
        }
        .map(|()| Bytes::new())
    }
}

/// Each fact has one cell that decides it, so operators on both sides of a partition cannot
/// disagree.
fn find_decider(map: &CellMap, change: &CellChange, shards: u32) -> Result<CellId, CellError> {
    if !(matches!(change, CellChange::Remove { .. }) && map.is_active()) {
        check_serving(map)?;
    }
    match change {
        CellChange::Init { .. } | CellChange::Resume { .. } => Ok(map.own),
        CellChange::Add { name, .. } if find_cell(map, name).is_ok() => Ok(map.own),
        CellChange::Add { .. } => find_heir(map, &[]),
        CellChange::Remove { names, .. } => find_heir(map, names),
        CellChange::Set { name, .. } => find_cell(map, name),
        CellChange::BeginMove { shard, .. } | CellChange::AbortMove { shard } => {
            let owner = map.owner(find_range(*shard, shards)?).cell;
            let name = &map.cell(owner).name;
            find_cell(map, name).ok().filter(|id| *id == owner).ok_or_else(|| {
                Refused(format!("shard {shard} has no owner until the removal of {name} has ended"))
            })
        }
    }
}

fn find_range(shard: u32, shards: u32) -> Result<ShardRange, CellError> {
    ShardRange::new(shard, shards)
        .ok_or_else(|| Refused(format!("there is no shard {shard}: the cells have {shards}")))
}

fn check_change(change: &CellChange) -> Result<(), CellError> {
    let (_, _, name, address, urls) = change.fields();
    let addresses: Vec<_> = match change {
        CellChange::AbortMove { .. } => return Ok(()),
        CellChange::Remove { names, .. } if (1..=CELLS_MAX).contains(&names.len()) => {
            return names.iter().try_for_each(|it| check_name(it));
        }
        CellChange::Remove { .. } => {
            return Err(Refused(format!("invalid number of names: must be 1 to {CELLS_MAX}")));
        }
        CellChange::Resume { .. } => address.split(',').collect(),
        _ => vec![address],
    };
    check_name(name)?;
    let texts = urls.iter().map(String::as_str).chain(addresses.iter().copied());
    if urls.len() > CELL_DEVICE_URLS_MAX
        || addresses.len() > CELLS_MAX
        || address.len() > usize::from(u16::MAX)
        || texts.map(str::len).max() > Some(ADDRESS_BYTES_MAX)
    {
        return Err(Refused(format!(
            "addresses are too many or too long: the limits are {CELL_DEVICE_URLS_MAX} URLs, \
             {CELLS_MAX} nodes, and {ADDRESS_BYTES_MAX} bytes for each"
        )));
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), CellError> {
    let is_name = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
    let rule = format!("must be 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` or `.`");
    let shown = name.escape_debug().to_string();
    if is_name { Ok(()) } else { Err(Refused(format!("invalid name `{shown:.80}`: {rule}"))) }
}

struct FinishedRecovery {
    change: CellChange,
    lost_shards: Vec<u32>,
    /// The requests with a lower number arrived before the recovery ended.
    arrivals: u64,
}

/// Runs `resume` and `remove` one at a time, because they would undo each other's steps.
#[derive(Default)]
struct RecoveryLock {
    arrivals: AtomicU64,
    /// The lock is held for a whole recovery.
    last: Mutex<Option<FinishedRecovery>>,
}

impl RecoveryLock {
    /// Returns the shards that start empty.
    ///
    /// A recovery goes on after its caller's timeout. A retry that has waited for it gets its
    /// result, because a second run would find no lost shard to report.
    async fn run(
        &self,
        change: &CellChange,
        recovery: BoxFuture<'_, Result<Vec<u32>, CellError>>,
    ) -> Result<Vec<u32>, CellError> {
        let number = self.arrivals.fetch_add(1, Ordering::Relaxed);
        let mut last = self.last.lock().await;
        if let Some(finished) = &*last
            && finished.change == *change
            && number < finished.arrivals
        {
            return Ok(finished.lost_shards.clone());
        }
        let lost_shards = recovery.await?;
        *last = Some(FinishedRecovery {
            change: change.clone(),
            lost_shards: lost_shards.clone(),
            arrivals: self.arrivals.load(Ordering::Relaxed),
        });
        Ok(lost_shards)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future};

    use super::*;

    #[tokio::test]
    async fn a_retry_during_a_removal_learns_its_lost_shards_and_a_later_command_does_not() {
        let lock = RecoveryLock::default();
        let change = CellChange::Remove { names: vec!["b".into()], force: true };
        let slow_removal = tokio::task::yield_now().map(|()| Ok(vec![3]));
        let repeat = || lock.run(&change, future::ok(Vec::new()).boxed());

        let (first, retry) = future::join(lock.run(&change, slow_removal.boxed()), repeat()).await;
        assert_eq!(first.unwrap(), [3]);
        assert_eq!(retry.unwrap(), [3]);
        assert!(repeat().await.unwrap().is_empty());
    }
}

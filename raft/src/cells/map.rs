//! Reads and changes this cell's copy of the map, which the meta group replicates.

use std::sync::Arc;

use futures::future::BoxFuture;
use switchboard_engine::{
    CommandStatus,
    internal::{CellCommand, CellMap, Command, Reply},
};

use super::rules::MapDraft;
use crate::cell_protocol::CellError;
use crate::group::Group;

type MapChange<'a> = Box<dyn FnOnce(&mut MapDraft<'_>) -> Result<(), CellError> + Send + 'a>;

/// The map of cells in the meta group. Changes succeed only on the group's leader.
pub(crate) struct ReplicatedMap {
    meta: Arc<Group>,
    /// Held from reading the map until its change is applied.
    change_lock: tokio::sync::Mutex<()>,
}

impl ReplicatedMap {
    pub(crate) fn new(meta: Arc<Group>) -> Self {
        Self { meta, change_lock: tokio::sync::Mutex::default() }
    }

    /// This node's copy of the map. Fails if the cluster is not a cell.
    pub(crate) fn get(&self) -> Result<CellMap, CellError> {
        let map = self.meta.shard().meta(|meta| meta.cells().cloned());
        map.ok_or_else(|| {
            CellError::Refused(
                "this cluster is not a cell: `switchboard cell init` makes it the first one"
                    .to_owned(),
            )
        })
    }

    /// Whether `map` describes the same set of cells as this node's map.
    pub(super) fn belongs_to(&self, map: &CellMap) -> bool {
        self.meta.shard().meta(|meta| meta.cells().is_some_and(|own| own.id == map.id))
    }

    /// Commits what `change` makes of the map. In a cluster that is not a cell, the map is empty.
    pub(super) fn change<'a>(
        &'a self,
        change: impl FnOnce(&mut MapDraft<'_>) -> Result<(), CellError> + Send + 'a,
    ) -> BoxFuture<'a, Result<(), CellError>> {
        self.change_boxed(Box::new(change))
    }

    fn change_boxed<'a>(&'a self, change: MapChange<'a>) -> BoxFuture<'a, Result<(), CellError>> {
        Box::pin(async move {
            let _lock = self.change_lock.lock().await;
            let command = self.meta.shard().meta(|meta| {
                let map = meta.cells().cloned().unwrap_or_default();
                let mut draft = MapDraft { meta, map, nodes: Vec::new() };
                change(&mut draft)?;
                if draft.map.is_active() {
                    draft.describe_own_cell();
                }
                let is_changed = meta.cells() != Some(&draft.map);
                let command = CellCommand::SetMap {
                    based_on: meta.version(),
                    map: Box::new(draft.map),
                    nodes: draft.nodes,
                };
                Ok::<_, CellError>(is_changed.then_some(Command::Cell(command)))
            })?;
            if let Some(command) = command {
                self.commit(command).await?;
            }
            Ok(())
        })
    }

    /// Commits a command in the meta group. Fails unless the reply is `Ok`.
    pub(super) fn commit(&self, command: Command) -> BoxFuture<'_, Result<(), CellError>> {
        Box::pin(async move {
            let replies = self.meta.propose(vec![command]).map_err(CellError::unavailable)?;
            let replies = replies.await.map_err(CellError::unavailable)?;
            // The next entry tells the followers at once that the change is committed.
            drop(self.meta.propose(vec![Command::Tick]));
            match replies[..] {
                [Reply::Done(CommandStatus::Ok)] => Ok(()),
                _ => Err(CellError::unavailable("the cluster has changed meanwhile")),
            }
        })
    }
}

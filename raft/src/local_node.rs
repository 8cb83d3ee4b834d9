//! The parts of a node that all its tasks build on.
//!
//! | type | owns |
//! |---|---|
//! | [`LocalNode`] | the options, the log and the history of the disk |
//! | [`GroupTable`] | the running groups, and the lock that allows adding or removing one |
//! | [`GroupOpener`] | what groups share with each other: clocks and snapshot files |

use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_engine::log::Log;
use switchboard_engine::{MetaState, NodeInfo};

use self::options::NodeOptions;
use crate::NodeId;
use crate::disk_history::DiskHistory;
use crate::error::NodeOpenError;
use crate::openraft::transport::Transport;
use crate::tasks;

mod group_opener;
mod group_table;
mod import_mark;
pub(crate) mod options;

pub(crate) use group_opener::GroupOpener;
pub(crate) use group_table::GroupTable;
pub(crate) use import_mark::ImportMark;

/// The identity, options and log of this node.
pub(crate) struct LocalNode {
    options: NodeOptions,
    log: Log,
    disk_history: Arc<DiskHistory>,
    /// From the [`ImportMark`]. The lock is held only to read or clear the id.
    import_id: Mutex<Option<u128>>,
}

impl LocalNode {
    pub(crate) fn new(
        options: NodeOptions,
        log: Log,
        disk_history: DiskHistory,
        import_id: Option<u128>,
    ) -> Self {
        Self {
            options,
            log,
            disk_history: Arc::new(disk_history),
            import_id: Mutex::new(import_id),
        }
    }

    pub(crate) fn import_id(&self) -> Option<u128> {
        *self.import_id.lock()
    }

    pub(crate) async fn write_import_mark(&self, mark: ImportMark) -> Result<(), NodeOpenError> {
        let options = self.options.clone();
        Ok(tasks::run_or_panic(move || mark.write(&options)).await?)
    }

    /// Removes the [`ImportMark`], if there is one.
    pub(crate) async fn end_import(&self) -> Result<(), NodeOpenError> {
        if self.import_id().is_some() {
            self.write_import_mark(ImportMark::Absent).await?;
            *self.import_id.lock() = None;
        }
        Ok(())
    }

    pub(crate) fn disk_history(&self) -> &Arc<DiskHistory> {
        &self.disk_history
    }

    pub(crate) fn id(&self) -> NodeId {
        self.options.node_id
    }

    pub(crate) fn options(&self) -> &NodeOptions {
        &self.options
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn transport(&self) -> &dyn Transport {
        &*self.options.transport
    }

    /// The record that the meta group should store for this node.
    pub(crate) fn info(&self) -> NodeInfo {
        let address = self.options.address.clone();
        NodeInfo { node_id: self.id(), address, disk_id: self.log.disk_id() }
    }

    /// Whether `nodes` contains this node, and the meta group records the disk that it has now.
    pub(crate) fn is_among(&self, meta: &MetaState, nodes: &[NodeId]) -> bool {
        nodes.contains(&self.id())
            && meta.nodes().any(|it| it.node_id == self.id() && it.disk_id == self.log.disk_id())
    }
}
